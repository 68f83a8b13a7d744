"""The panel "Inspect": data, report, view, diagnose, show, doctor, lineage, verify. These commands compute no stage."""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from rayflow.cli.lineage import lineage
from rayflow.cli.options import LOOK, AsJson, Flag, Overrides, PlaceArgument, PlaceOption, RunFolder, console
from rayflow.cli.view import view
from rayflow.core.events import emit_all
from rayflow.core.formatting import verbatim

if TYPE_CHECKING:
    from rayflow.results.verify import StageFinding
    from rayflow.runtime.doctor import Finding


_MARKS = {"ok": "[green]ok     [/]", "warning": "[yellow]warning[/]", "error": "[bold red]error  [/]"}

Subject = Annotated[
    Any,
    PlaceArgument(
        metavar="CONFIG", help="The YAML configuration or the directory of any job.", show_default=False
    ),
]


def register(app: typer.Typer) -> None:
    """Add these commands."""
    for command in (data, report, view, diagnose, show, doctor, lineage, verify):
        app.command(rich_help_panel=LOOK)(command)


def data(
    path: Annotated[
        str,
        typer.Argument(
            metavar="DATASET",
            help="A data file, a directory, a dataset id on the Hub, or a bucket URL.",
            show_default=False,
        ),
    ],
    set_: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="A dataset setting, such as split=test or layout=trl. Repeatable.",
        ),
    ] = None,
    model: Annotated[
        str | None, typer.Option(metavar="MODEL", help="Render the rows with this model's chat template.")
    ] = None,
) -> None:
    """Show how a dataset is read: the detected layout, the role of each column, and two rows."""
    from rayflow.config import PromptSource
    from rayflow.config.load import load_options
    from rayflow.pipeline.checks.data import explain
    from rayflow.results.run_models import model_named

    source = load_options({"path": path}, set_, PromptSource, f"The settings of {path}")
    emit_all(explain(source, model and model_named(model)))


def report(run_folder: RunFolder) -> None:
    """Regenerate report.html and summary.json from the run's outputs so far."""
    from rayflow.workflows import job

    job.write_report(run_folder)


def diagnose(
    run_folder: RunFolder,
    beta: Annotated[
        list[float] | None,
        typer.Option(
            metavar="FLOAT", help="A beta to show. Repeatable. Default: a grid that fits the rewards."
        ),
    ] = None,
    num_accepted: Annotated[
        int | None,
        typer.Option(min=1, metavar="N", help="Responses to accept per prompt. Default: the run's."),
    ] = None,
    kl_budget: Annotated[
        float | None,
        typer.Option(
            metavar="NATS",
            help="The maximum KL divergence of the target policy from the starting model. Default: half of log(n/k).",
        ),
    ] = None,
    output: Annotated[
        Any, PlaceOption(metavar="DIR", help="The output directory. Default: the run directory.")
    ] = None,
) -> None:
    """Choose select.beta from stored scores: the reward, KL divergence and acceptance rate of each beta.

    Loads no model. For a verifier, it shows pass@k and the gain from more candidates. With `by_task`, it shows each
    task separately. For a run without a beta, it prints the reward of the best of N candidates, and the betas are
    in diagnose.html.
    """
    from rayflow.report.diagnose.command import diagnose

    with console.status("Reading the scores"):
        findings = diagnose(run_folder, beta or (), num_accepted, kl_budget, output)
    emit_all(findings)


def show(config: Subject, set_: Overrides = None) -> None:
    """Print the resolved configuration as YAML, with `extends`, --set and all defaults applied.

    For a study, the configurations of its parts follow as separate YAML documents.
    """
    from rayflow.config import load_config, schema_of
    from rayflow.config.study import StudyConfig
    from rayflow.results.stored_config import job_of, stored_config

    overrides = set_ or []
    if config.is_dir():
        typer.echo(stored_config(config, job_of(config).schema, overrides).to_yaml(), nl=False)
    elif schema_of(config) is StudyConfig:
        _show_study(config, overrides)
    else:
        typer.echo(load_config(config, overrides, schema_of(config)).to_yaml(), nl=False)


def _show_study(config: Path, overrides: list[str]) -> None:
    from rayflow.study.configs import load_study

    study = load_study(config, overrides)
    typer.echo(study.config.to_yaml(), nl=False)
    for name, part in study.parts().items():
        typer.echo(f"---\n# parts.{name}\n{part.to_yaml()}", nl=False)


def doctor(
    address: Annotated[
        str | None, typer.Option(metavar="URL", help="Also check the job server of this cluster.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Check this machine and the installed packages for known problems.

    Exits with 1 if it finds an error.
    """
    from rayflow.runtime.doctor import Installed, check_machine, check_packages

    found = [*check_machine(), *check_packages(Installed.here())]
    if address:
        found += _cluster(address)
    if as_json:
        typer.echo(json.dumps([asdict(each) for each in found], indent=2))
    else:
        for each in found:
            console.print(f"{_MARKS[each.level]} {each.subject:<14}", end="")
            console.print(each.seen, markup=False, soft_wrap=True)
            if each.remedy:
                console.print(f"        {'':<14}-> {each.remedy}", markup=False, soft_wrap=True)
    if any(each.level == "error" for each in found):
        raise typer.Exit(1)


def _cluster(address: str) -> list[Finding]:
    from rayflow.cluster.job_server import JobServer
    from rayflow.errors import JobError
    from rayflow.pipeline.runners.ray.auth import warnings_for
    from rayflow.runtime.doctor import Finding

    try:
        server = JobServer(address)
        server.jobs()
    except JobError as error:
        return [Finding("error", "cluster", str(error), "Fix this, then run `rayflow doctor` again.")]
    warnings = [Finding("error", "cluster", text) for text in warnings_for(server.address)]
    return warnings or [Finding("ok", "cluster", f"{server.address} answers")]


def verify(
    run_folder: RunFolder,
    repair: Annotated[
        bool,
        Flag(
            "--repair",
            help="Invalidate corrupt outputs and everything downstream, so that the next run recomputes them.",
        ),
    ] = False,
) -> None:
    """Verify the checksums of a run's shards and models.

    Exits with 1 if an output is corrupt or missing, unless --repair is given.
    """
    from rayflow.plans.stored import open_any
    from rayflow.results.stored_config import job_of
    from rayflow.results.verify import repair as repair_
    from rayflow.results.verify import verify
    from rayflow.rounds.history import read_history, round_folders

    rounds = [run for run in round_folders(run_folder) if (run / "config.yaml").exists()]
    read_history(run_folder)  # raises if that is corrupt
    by_plan = [(plan, verify(plan)) for plan in map(open_any, rounds or [run_folder])]
    findings = [finding for _, own in by_plan for finding in own]
    if not findings:
        console.print(f"Nothing is stored yet in {verbatim(run_folder)}.", soft_wrap=True)
        return
    by_name = [(each.stage, [each]) for each in findings]
    for name, own in [(plan.config.name, own) for plan, own in by_plan] if rounds else by_name:
        mark = "[green]✓[/]" if all(each.whole for each in own) else "[red]✗[/]"
        console.print(f"{mark} {name:<20} {_checked(own)}")
        for detail in (detail for each in own for detail in each.details):
            console.print(f"  {detail}", soft_wrap=True, markup=False)
    damaged = sum(len(finding.details) for finding in findings)
    console.print(
        f"{_checked(findings)} checked, {f'{damaged} corrupt or missing' if damaged else 'all intact'}."
    )
    if not damaged:
        return
    if not repair:
        raise typer.Exit(1)
    for plan, own in by_plan:
        for stage, what in repair_(plan, own).items():
            console.print(f"invalidated: {f'{plan.config.name}/' if rounds else ''}{stage}, {what}")
    console.print(
        f"Now run it again: rayflow {job_of(run_folder).command} {verbatim(run_folder)}", soft_wrap=True
    )


def _checked(findings: list[StageFinding]) -> str:
    """What was looked at, with its unit."""
    from rayflow.core import formatting as words

    found = {"shard": sum(each.shards for each in findings), "model": sum(each.models for each in findings)}
    return " and ".join(words.count(amount, noun) for noun, amount in found.items() if amount) or "no shards"
