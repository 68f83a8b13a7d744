"""The commands to start with: quickstart, init."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Annotated, Literal, get_args

import typer

from rayflow.cli.options import START, DryRun, Flag, Force, Only, Overrides, Until, console
from rayflow.core.formatting import verbatim
from rayflow.terminal.listener import printing_to

Start = Literal[
    "sentiment",
    "function",
    "rule",
    "constraints",
    "math",
    "code",
    "exact",
    "chrf",
    "json_fields",
    "choice",
    "json_schema",
    "tool_call",
    "judge",
    "rubric",
    "classifier",
    "ranker",
    "http",
    "ensemble",
    "by_task",
    "chain",
]
_STARTS = [
    each for each in get_args(Start) if each not in ("rule", "rubric")
]  # also called function and judge


def register(app: typer.Typer) -> None:
    """Add these commands."""
    for command in (quickstart, init):
        app.command(rich_help_panel=START)(command)


def quickstart(
    set_: Overrides = None,
    force_stage: Force = None,
    dry_run: DryRun = False,
    only: Only = None,
    until: Until = None,
    verifier: Annotated[
        bool,
        Flag(
            "--verifier",
            help="Run the other demo: instruction following with a verifier and RAFT, in runs/quickstart-verifier.",
        ),
    ] = False,
) -> None:
    """Run the demo end to end on this machine: a small model learns from a reward model to keep a text's facts.

    Downloads both models from the Hub (360 MB), and writes to runs/quickstart. Run it again to resume.
    """
    from rayflow.quickstart import quickstart_config
    from rayflow.workflows import job

    config = quickstart_config(set_ or (), verifier)
    with printing_to(console, by_part=True):
        job.run(config, force_stage or (), dry_run, only, until)


def init(
    folder: Annotated[
        Path, typer.Argument(metavar="DIR", help="The directory to write to. It is created if needed.")
    ] = Path(),
    reward: Annotated[
        str,
        typer.Option(
            metavar="KIND",
            help=f"Your function as MODULE:FUNCTION, or the reward to start from: {', '.join(_STARTS)}.",
        ),
    ] = "sentiment",
    model: Annotated[
        str | None,
        typer.Option(
            "--model",
            metavar="MODEL",
            help="The model to fine-tune: a Hub id, or a model's or a run's directory.",
        ),
    ] = None,
    data: Annotated[
        str | None,
        typer.Option(
            metavar="DATASET",
            help="Your own table of prompts, answers, preference pairs or rated responses.",
        ),
    ] = None,
    template: Annotated[
        str | None,
        typer.Option(
            metavar="TEXT", help="Builds each prompt from the table's columns: 'Which team? {Subject}'."
        ),
    ] = None,
    answer: Annotated[
        str | None,
        typer.Option(metavar="COLUMN", help="The table's column of right answers. Cells may be empty."),
    ] = None,
    test: Annotated[
        str | None,
        typer.Option(
            metavar="DATASET", help="Test prompts with the table's columns, for the final comparison."
        ),
    ] = None,
    tools: Annotated[
        bool, Flag("--tools", help="Write an agent's project: a tool, a reward and sample questions.")
    ] = False,
    set_: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="A setting of the table, such as split=SHEET or split_by=COLUMN.",
        ),
    ] = None,
    *,
    context: typer.Context,
) -> None:
    """Create a project: run.yaml, night.yaml and a JSON Schema for editors, with sample prompts or for your table.

    With --data and --answer, up to 30 labels are listed at the start of the prompt. Several labels in a cell, joined
    by a comma, a semicolon or a bar, match in any order. For a list of other texts, the first item is trained and any
    item is right. A column `system` that holds sentences is the system message.

    With --answer and a reward such as your function, the run imitates the answers and then learns from the reward.

    Without --test, a tenth of the prompts is held out: at least 30 and four for each label, and at most 500 and a
    fifth. The dry run warns if the trained text does not get full marks, and stops if it is also in the prompt.
    """
    from rayflow.errors import ConfigError
    from rayflow.starts.project import PROJECT, write_project
    from rayflow.starts.table import Table

    if ":" not in reward and reward not in get_args(Start):
        kinds = ", ".join(_STARTS)
        raise typer.BadParameter(
            f"'{reward}' is not MODULE:FUNCTION, or one of {kinds}.", param_hint="--reward"
        )
    if data is None and (template or answer or test or set_):
        raise ConfigError("--template, --answer, --test and --set describe a table: name it with --data.")
    has_reward = getattr(context.get_parameter_source("reward"), "name", "") != "DEFAULT"
    if tools and (data is not None or (has_reward and ":" not in reward)):
        raise ConfigError(
            "--tools writes a sample task, whose prompts and tools.py you then replace. It takes only --model and "
            "--reward MODULE:FUNCTION."
        )
    is_open = (data is not None or tools) and not has_reward
    table = None if data is None else Table(data, template, answer, tuple(set_ or ()), test)
    files, told = write_project(folder, None if is_open else reward, table, model, tools)
    console.print(
        f"[bold]{verbatim(folder.absolute() if folder == Path() else folder)}[/] contains {', '.join(sorted(files))}.",
        soft_wrap=True,
    )
    if reward == "sentiment" and not is_open:
        told.append(f"For another reward: --reward {', '.join(_STARTS[1:])}.")
    enter = "" if folder == Path() else f"cd {shlex.quote(str(folder))} && "
    for line in (*told, f"Next: {enter}rayflow run {PROJECT} --dry-run"):
        console.print(verbatim(line), soft_wrap=True, highlight=False)
