"""The commands of a study: run it, or write its report anew."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from rayflow.cli.options import (
    EVALUATION,
    AsJson,
    DryRun,
    Overrides,
    PlaceArgument,
    PlaceOption,
    console,
    job_command,
)
from rayflow.core.formatting import verbatim
from rayflow.storage.paths import Place

StudyConfig = Annotated[Any, PlaceArgument(help="The study's YAML configuration.", show_default=False)]


def register(app: typer.Typer) -> None:
    """Add `study` with its commands."""
    group = typer.Typer(
        help="Compare many methods on the same samples, each with several seeds.", no_args_is_help=True
    )
    group.command()(run)
    group.command()(report)
    app.add_typer(group, name="study", rich_help_panel=EVALUATION)


def run(
    config: StudyConfig, set_: Overrides = None, dry_run: DryRun = False, as_json: AsJson = False
) -> None:
    """Run or resume a study: preference data, the proxy reward model, shared samples, then every method."""
    from rayflow.study.configs import load_study
    from rayflow.study.page import collect, write
    from rayflow.study.run_study import StudyRun
    from rayflow.study.run_study import dry_run as only_check
    from rayflow.workflows.job import announced_job, completed

    with job_command("study run", config, set_, dry_run, as_json):
        study = load_study(config, set_ or [])
        with announced_job(study.config, dry_run) as announcement:
            study, root = study.keep_defaults(), study.config.root
            if dry_run:
                only_check(study)
                return
            StudyRun(study).run()
            page, lead = write(collect(study), root)
            _say(page, lead)
            announcement.describe = completed(page, lead, root.glob("rows/*/seed-*.json"), summary=None)


def report(
    config: Annotated[
        Any,
        PlaceArgument(
            help="The study's YAML configuration, its directory, or a study.json.", show_default=False
        ),
    ],
    set_: Overrides = None,
    output: Annotated[
        Any,
        PlaceOption(
            metavar="DIR", help="The output directory. Default: the directory of the study or of study.json."
        ),
    ] = None,
) -> None:
    """Write study.html, study.json and tables.md from the results so far, or from a study.json."""
    from rayflow.errors import ArtifactError
    from rayflow.study.configs import load_study
    from rayflow.study.page import collect, restored, write

    if config.is_dir():
        config /= "study.json"
    if config.suffix == ".json":
        if not config.exists():
            raise ArtifactError(
                f"{config} does not exist. Give the study's YAML configuration, or a study.json."
            )
        found, folder = restored(config, set_ or []), config.absolute().parent
    else:
        study = load_study(config, set_ or []).keep_defaults()
        found, folder = collect(study), study.config.root
    _say(*write(found, output or folder))


def _say(path: Place, lead: str) -> None:
    console.print(f"\n{verbatim(lead)}")
    console.print(f"[bold]Study:[/] {verbatim(path)}", soft_wrap=True)
