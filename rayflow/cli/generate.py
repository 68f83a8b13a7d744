"""The command `generate`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from rayflow.cli.options import DryRun, Force, Overrides, RetryFailed, console


def generate(
    source: Annotated[
        str,
        typer.Argument(
            help="A run directory, a nightly table, a model, or a generation's YAML.", show_default=False
        ),
    ],
    data: Annotated[str | None, typer.Option(metavar="DATASET", help="The table of new rows.")] = None,
    output: Annotated[
        str | None, typer.Option(metavar="FILE", help="A .csv, .jsonl, .parquet or .xlsx file.")
    ] = None,
    set_: Overrides = None,
    save_config: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Only write the job's YAML, for `rayflow submit`.")
    ] = None,
    force_stage: Force = None,
    dry_run: DryRun = False,
    retry_failed: RetryFailed = False,
) -> None:
    """Add a model's response to every row of a table.

    It uses the training's template and system message, and greedy decoding. Run it again to resume.
    """
    from rayflow.storage.files import replacing
    from rayflow.workflows.generation.run import run_generation
    from rayflow.workflows.generation.settings import generation_config

    config = generation_config(source, data, output, set_ or [])
    if save_config is None:
        run_generation(config, force_stage or (), dry_run, retry_failed)
        return
    with replacing(save_config) as pending:
        pending.write_text(config.to_yaml(), encoding="utf-8")
    console.print(f"Next: rayflow submit {save_config}", markup=False, soft_wrap=True)
