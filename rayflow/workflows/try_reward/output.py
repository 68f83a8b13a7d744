"""A trial as a table with examples, or as JSON values."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from rayflow.core.events import Finding, Notice, Table
from rayflow.core.formatting import count, duration, number
from rayflow.workflows.try_reward.probes import GOLD
from rayflow.workflows.try_reward.trial import Outcomes, Trial

_SHOWN_CHARACTERS = 120


def as_dict(trial: Trial, tolerance: float) -> dict[str, Any]:
    """What `--json` prints."""
    return {
        "reward": trial.reward,
        "source": trial.source,
        "num_rows": trial.num_rows,
        "problems": trial.problems(tolerance),
        "notes": trial.notes,
        "unreadable": dict(trial.unreadable),
        "unscorable": _outcomes(trial.unscorable),
        "responses": {name: _outcomes(each) for name, each in trial.outcomes.items()},
        "cost": {
            "setup_seconds": trial.setup_seconds,
            "num_candidates": trial.num_candidates,
            "seconds_per_prompt": trial.seconds_per_prompt,
        },
    }


def _outcomes(outcomes: Outcomes) -> dict[str, Any]:
    return {
        "tried": outcomes.num_tried,
        "passed": outcomes.num_passed,
        "failed": outcomes.num_judged - outcomes.num_passed,
        "errors": outcomes.num_errors,
        "mean_reward": outcomes.mean_reward,
        "reasons": dict(outcomes.reasons.most_common()),
        "examples": [each._asdict() for each in outcomes.examples],
    }


def trial_findings(trial: Trial, tolerance: float) -> Iterator[Finding]:
    """The counts, the examples, the cost, and last the problems."""
    name = trial.function or trial.reward
    yield Notice(f"Reward '{name}' on {count(trial.num_rows, 'row')} of {trial.source}", "heading")
    yield _table(trial)
    for reason, rows in trial.unreadable.most_common():
        yield Notice(f"Not read: {count(rows, 'row')} ({reason}).")
    for name, outcomes in {"cannot be scored": trial.unscorable, **trial.outcomes}.items():
        for each in outcomes.examples:
            verdict = "no reward" if each.reward is None else f"reward {number(each.reward)}"
            yield Notice(
                f"\nRow {each.row}, {name}: {verdict}" + (f" ({each.reason})" if each.reason else "")
            )
            yield Notice(f"  prompt    {_short(each.prompt)}")
            if outcomes is not trial.unscorable:
                yield Notice(f"  response  {_short(each.response)}")
    yield Notice("")
    if (seconds := trial.seconds_per_prompt) is not None:
        yield Notice(
            f"A prompt of {count(trial.num_candidates, 'candidate')} takes {number(1000 * seconds)} ms, so 10,000 "
            f"prompts take {duration(10000 * seconds)} on one worker. Setup took {duration(trial.setup_seconds)}."
        )
    for note in trial.notes:
        yield Notice(note)
    problems = trial.problems(tolerance)
    for problem in problems:
        yield Notice(problem, "error")
    if not problems:
        verdict = f"No problem in more than {100 * tolerance:g}% of the rows"
        if trial.outcomes[GOLD].num_tried:
            yield Notice(f"{verdict}.", "success")
        else:
            yield Notice(f"{verdict}, but no gold answer was tested.", "warning")


def _table(trial: Trial) -> Table:
    rows = [
        (
            name,
            "pass" if name == GOLD else "fail",
            f"{each.num_tried:,}",
            f"{each.num_passed:,}" if each.num_judged else "-",
            f"{each.num_errors:,}",
            number(each.mean_reward),
            ", ".join(f"{reason} ({rows:,})" for reason, rows in each.reasons.most_common(3)),
        )
        for name, each in trial.outcomes.items()
    ]
    numeric = ("tried", "passed", "errors", "mean")
    return Table(("response", "should", *numeric, "reasons"), rows, numeric, ("should", *numeric))


def _short(text: str) -> str:
    half = _SHOWN_CHARACTERS // 2
    return repr(text if len(text) <= _SHOWN_CHARACTERS else f"{text[:half]} … {text[-half:]}")
