"""The command `check-judge`, in the panel "Inspect"."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from rayflow.cli.options import AsJson, Flag, Overrides, PlaceOption, json_stdout


def check_judge(
    pairs: Annotated[
        str, typer.Argument(metavar="FILE", help="Labelled pairs, in any layout.", show_default=False)
    ],
    judge: Annotated[
        str | None,
        typer.Option(metavar="YAML", help="A judge's block in YAML, such as '{kind: engine, model: MODEL}'."),
    ] = None,
    reward: Annotated[
        str | None,
        typer.Option(
            metavar="REWARD",
            help="A reward: a kind, module:function, a block in YAML, or its name in --config.",
        ),
    ] = None,
    config: Annotated[
        Any,
        PlaceOption(
            metavar="CONFIG", help="Check the reward or judge of this run or evaluation: YAML or directory."
        ),
    ] = None,
    pairwise: Annotated[
        bool, Flag("--pairwise", help="The judge compares two responses, as in side_by_side.")
    ] = False,
    set_: Overrides = None,
    limit: Annotated[int, typer.Option(min=1, metavar="N", help="Rows to judge.")] = 500,
    by: Annotated[
        str | None,
        typer.Option(metavar="COLUMN", help="Also report the accuracy for each value of this column."),
    ] = None,
    output: Annotated[
        Any, PlaceOption(metavar="DIR", help="The output directory. Default: under runs/check-judge.")
    ] = None,
    force: Annotated[bool, Flag("--force", help="Judge stored rows again.")] = False,
    dry_run: Annotated[bool, Flag("--dry-run", help="Only estimate requests, tokens and cost.")] = False,
    as_json: AsJson = False,
) -> None:
    """Measure a judge or a reward on labelled pairs: accuracy, ties, length bias and position bias.

    --set takes reward.NAME, side_by_side.NAME, data.NAME and budget.NAME. Run it again to resume. Exits with 1 if no
    pair gets a verdict.
    """
    from rayflow.workflows.check_judge import command
    from rayflow.workflows.check_judge.settings import load_settings

    with json_stdout(as_json) as emit:
        settings = load_settings(
            pairs, judge=judge, reward=reward, config=config, pairwise=pairwise, overrides=set_ or []
        )
        found = command.check_judge(settings, limit=limit, by=by, output=output, force=force, dry_run=dry_run)
        emit(found)
    if not dry_run and found["accuracy"] is None:
        raise typer.Exit(1)
