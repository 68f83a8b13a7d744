"""The panel "Evaluation": evaluate, which measures a trained policy, and `human`, for ratings by people."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any, Literal

import typer

from rayflow.cli.options import (
    EVALUATION,
    AsJson,
    DryRun,
    Force,
    Overrides,
    PlaceArgument,
    PlaceOption,
    RetryFailed,
    console,
    job_command,
)
from rayflow.core.events import inform
from rayflow.core.formatting import verbatim

Subject = Annotated[
    Any,
    PlaceArgument(
        help="An evaluation's YAML configuration, a run directory, or a run's YAML.", show_default=False
    ),
]


def register(app: typer.Typer) -> None:
    """Add the command."""
    app.command(rich_help_panel=EVALUATION)(evaluate)
    group = typer.Typer(
        help="Human evaluation: export tasks for raters, and import their ratings.", no_args_is_help=True
    )
    group.command("export")(export)
    group.command("import")(import_)
    app.add_typer(group, name="human", rich_help_panel=EVALUATION)


def evaluate(
    config_or_run: Subject,
    set_: Overrides = None,
    force_stage: Force = None,
    dry_run: DryRun = False,
    retry_failed: RetryFailed = False,
    as_json: AsJson = False,
) -> None:
    """Compare a policy with a baseline: win rates, length-controlled win rates, diversity, KL, benchmarks.

    For a run directory, responses are scored by the reward that the policy was trained on. Add an independent reward
    with --set rewards.NAME=..., or an LLM judge with --set side_by_side.judge=...

    For a run's YAML configuration, this is `rayflow run --only evaluate`. Run it again to resume.
    """
    from rayflow.config import RunConfig, load_config, schema_of
    from rayflow.plans.evaluation import evaluation_config
    from rayflow.results.result import result_note
    from rayflow.workflows import job

    with job_command("evaluate", config_or_run, set_, dry_run, as_json):
        if not config_or_run.is_dir() and schema_of(config_or_run) is RunConfig:
            run = load_config(config_or_run, set_)
            job.run(run, force_stage or (), dry_run, only="evaluate", retry_failed=retry_failed)
            return
        config = evaluation_config(config_or_run, set_ or [])
        inform(result_note(config_or_run))
        job.run_other(config, force=force_stage or [], dry_run=dry_run, retry_failed=retry_failed)


def export(
    runs: Annotated[
        list[Any],
        PlaceArgument(
            metavar="RUN_DIR",
            help="Directories of runs, nightly tables or evaluations with the same prompts.",
            show_default=False,
        ),
    ],
    output: Annotated[Any, PlaceOption(metavar="DIR", help="A new directory.")],
    num: Annotated[int, typer.Option(min=1, metavar="N", help="The maximum number of tasks.")] = 50,
    seed: Annotated[
        int, typer.Option(min=0, metavar="N", help="The seed for sampling tasks and shuffling responses.")
    ] = 0,
    instructions: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="A text file that replaces the default instructions for raters."),
    ] = None,
    prompts: Annotated[
        Literal["evaluation", "training"],
        typer.Option(
            metavar="KIND",
            help="evaluation compares the models, and training two candidates of a training prompt.",
        ),
    ] = "evaluation",
) -> None:
    """Write a rating page for the browser, a CSV for crowdsourcing platforms, and the key that unblinds them."""
    from rayflow.errors import DataError
    from rayflow.human.tasks import KEY, RATERS, export_human
    from rayflow.report.human import INSTRUCTIONS
    from rayflow.storage.encoding import read_text

    try:
        text = read_text(instructions).strip() if instructions else INSTRUCTIONS
    except (OSError, UnicodeDecodeError) as error:
        raise DataError(f"The instructions {instructions} cannot be read: {error}") from error
    total = export_human(runs, num, output, text, seed, prompts)
    console.print(
        f"{total} tasks -> {verbatim(output / RATERS)}: send rating.html to raters, or tasks.csv to a platform."
    )
    console.print(
        f"Keep {verbatim(output / KEY)}: it maps each response to its model. "
        f"Then: rayflow human import {verbatim(output)}"
    )


def import_(
    folder: Annotated[
        Any,
        PlaceArgument(
            metavar="DIR", help="The directory that `rayflow human export` wrote.", show_default=False
        ),
    ],
    answers: Annotated[
        list[Any] | None,
        PlaceArgument(
            metavar="FILE",
            help="All raters' files, or exports of Label Studio or Argilla. Default: answers* in DIR.",
        ),
    ] = None,
) -> None:
    """Aggregate the ratings, compare the reward with them, and write them as preference pairs."""
    from rayflow.human.answers import import_human

    import_human(folder, answers or [])
