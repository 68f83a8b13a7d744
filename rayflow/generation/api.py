"""`rayflow.generate`."""

from __future__ import annotations

import os

from rayflow.api import Overrides, Run, _working
from rayflow.storage.paths import Place
from rayflow.storage.variables import typed_place


def generate(
    source: str | os.PathLike[str] | Place,
    data: str | os.PathLike[str],
    output: str | os.PathLike[str],
    overrides: Overrides = (),
    *,
    retry_failed: bool = False,
    quiet: bool = False,
) -> Place:
    """Add a model's response to every row of a table. Call it again to resume.

    Args:
        source: a run directory (or a `Run`), a nightly table, or any model.
        data: the table, in any format that a run reads.
        output: a .csv, .jsonl, .parquet or .xlsx file.
        overrides: settings to change, such as {"sample.max_tokens": 64}.
        retry_failed, quiet: as for `rayflow.run`.

    Returns:
        The file.

    Raises:
        RayflowError: as `rayflow.run`.
    """
    from rayflow.config.load import as_overrides
    from rayflow.generation.run import run_generation
    from rayflow.generation.settings import generation_config

    name = os.fspath(source) if isinstance(source, Run) else str(source)
    with _working(quiet):
        config = generation_config(name, str(data), str(output), as_overrides(overrides))
        run_generation(config, retry_failed=retry_failed)
        return typed_place(config.output)
