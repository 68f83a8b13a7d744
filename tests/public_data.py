"""Public datasets that some tests compare with. They are not in the repository: public_data.md has their sources."""

import os
from pathlib import Path

import pytest

DIRECTORY = Path(
    os.environ.get("RAYFLOW_TEST_DATA") or Path(__file__).parents[2] / "shared" / "data"
).absolute()


def public_file(name: str) -> Path:
    """NAME.jsonl.gz in the directory, or in its `benchmarks`. The test is skipped without it."""
    for directory in (DIRECTORY, DIRECTORY / "benchmarks"):
        if (path := directory / f"{name}.jsonl.gz").is_file():
            return path
    pytest.skip(f"{name}.jsonl.gz is not in RAYFLOW_TEST_DATA ({DIRECTORY}): see tests/public_data.md")
