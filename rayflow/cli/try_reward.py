"""The command `try-reward`, in the panel "Inspect"."""

from __future__ import annotations

from typing import Annotated

import typer

from rayflow.cli.check_judge import check_judge
from rayflow.cli.options import LOOK, AsJson, Overrides, json_stdout
from rayflow.core.events import emit_all


def register(app: typer.Typer) -> None:
    """Add this command and `check-judge`."""
    app.command("try-reward", rich_help_panel=LOOK)(try_reward)
    app.command("check-judge", rich_help_panel=LOOK)(check_judge)


def try_reward(
    path: Annotated[
        str,
        typer.Argument(
            metavar="FILE", help="A data file, or a run's configuration or directory.", show_default=False
        ),
    ],
    reward: Annotated[
        str | None,
        typer.Option(
            metavar="REWARD",
            help="A kind such as math, module:function, or a block in YAML. Default: the run's reward.",
        ),
    ] = None,
    set_: Overrides = None,
    limit: Annotated[int, typer.Option(min=1, metavar="N", help="Rows to test.")] = 200,
    candidates: Annotated[
        int | None,
        typer.Option(
            min=1, metavar="N", help="Responses per prompt in the timing. Default: the run's, or 64."
        ),
    ] = None,
    tolerance: Annotated[
        float,
        typer.Option(
            min=0, max=1, metavar="FRACTION", help="The fraction of rows that may get a wrong verdict."
        ),
    ] = 0.05,
    as_json: AsJson = False,
) -> None:
    """Test a reward before sampling: gold answers should pass, and reward hacks should fail.

    Also measures the time per prompt. With a data file, --set takes reward.NAME and data.NAME, such as
    data.split=test. Exits with 1 if it finds a problem.
    """
    from rayflow.workflows.try_reward.output import as_dict, trial_findings
    from rayflow.workflows.try_reward.subject import load_subject
    from rayflow.workflows.try_reward.trial import run_trial

    with json_stdout(as_json) as print_json:
        subject = load_subject(path, reward, set_ or [])
        trial = run_trial(subject, limit, candidates or subject.num_candidates)
        print_json(as_dict(trial, tolerance))
    if not as_json:
        emit_all(trial_findings(trial, tolerance))
    if trial.problems(tolerance):
        raise typer.Exit(1)
