"""Public datasets that some tests compare with. They are not here: fetch_public_data.py has their sources."""

import os
from pathlib import Path

import pytest

DIRECTORY = Path(named).absolute() if (named := os.environ.get("RAYFLOW_TEST_DATA")) else None


def missing(reason: str):
    """Skip the test, or fail it where everything was to be fetched."""
    (pytest.fail if os.environ.get("RAYFLOW_TEST_FETCHED") else pytest.skip)(
        f"{reason}: see rayflow/docs/contribute.md"
    )


def public_file(name: str) -> Path:
    """NAME.jsonl.gz in the directory, or in its `benchmarks`. The test is skipped without it."""
    for directory in (DIRECTORY, DIRECTORY / "benchmarks") if DIRECTORY else ():
        if (path := directory / f"{name}.jsonl.gz").is_file():
            return path
    return missing(f"{name}.jsonl.gz is not in RAYFLOW_TEST_DATA ({DIRECTORY or 'unset'})")
