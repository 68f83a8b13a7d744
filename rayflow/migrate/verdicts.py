"""The steps that take verdicts out of the reports, where they were kept before 0.8.0."""

from __future__ import annotations

import math
from typing import Any

from rayflow.migrate.directory import Directory

_FIGURES = (
    *("win_rate", "low", "high", "tie_rate", "num_prompts", "confidence", "num_resamples"),
    *("policy_reward", "baseline_reward", "policy_tokens", "baseline_tokens"),
)
_Z = 1.96


def write_verdict(run: Directory) -> None:
    """Format 4 has `verdict.json`. It gets no stamp, so the next report decides again, by today's rules."""
    summary = run.json("summary.json")
    if not summary.get("training") or "method" not in summary or "rounds" in summary:
        return
    choice, evaluation = summary.get("choice") or {}, summary.get("evaluation") or {}
    training = _opinion("", evaluation)
    is_compared = run.settings().get("evaluate", {}).get("baseline", "sft") == "sft"
    second = [_opinion(name, each) for name, each in (summary.get("second_opinions") or {}).items()]
    outcome, reasons = _decision(choice, evaluation if is_compared else {})
    verdict = {
        "format": 1,
        "outcome": outcome,
        "reasons": reasons,
        "broken": choice.get("broken") or {},
        "training" if is_compared else "against_targets": training,
        "second": list(filter(None, second)),
        "decided_by": choice.get("decided_by"),
        "benchmarks": [
            _benchmark(name, each) for name, each in (summary.get("benchmarks") or {}).items() if each
        ],
        "learning_rate": choice.get("learning_rate"),
        "scale": choice.get("scale", 1.0),
    }
    run.write_json("verdict.json", verdict)


def _decision(choice: dict[str, Any], evaluation: dict[str, Any]) -> tuple[str, dict[str, str]]:
    """Before 0.5.0 a run had only its win rate, and from 0.4.0 on its limits."""
    if "verdict" in choice:
        return choice["verdict"], choice["reasons"]
    if choice.get("candidates") and choice.get("learning_rate") is None:
        return "no clear difference", {"untrained": "The search kept the starting model."}
    if not evaluation:
        reason = "The model was not compared with another one on held-out prompts."
        return "could not be measured", {"not_compared": reason}
    wins = f"The model wins {evaluation['win_rate']:.1%} of comparisons."
    if evaluation["excludes_half"] and evaluation["win_rate"] < 0.5:
        return "worse", {"win_rate_loss": wins}
    if choice.get("broken"):
        return "worse", {}
    is_better = choice.get("better", evaluation["excludes_half"])
    return ("better", {}) if is_better else ("no clear difference", {"no_gain": wins})


def _opinion(name: str, result: dict[str, Any]) -> dict[str, Any] | None:
    figures = {key: result.get(key) for key in _FIGURES}
    return None if None in figures.values() else figures | {"name": name}


def _benchmark(name: str, result: dict[str, Any]) -> dict[str, Any]:
    change = result["difference"]
    return {
        "name": name,
        **{side: result[side]["accuracy"] for side in ("baseline", "policy")},
        **{end: change[end] for end in ("low", "high")},
        "has_fallen": change["significant"] and change["mean"] < 0,
    }


def compare_with_start(job: Directory) -> None:
    """Format 3 of a job of rounds says whether each round clearly beat the start.

    The stored means have no pairing, so this test is stricter than that of a new round.
    """
    history = job.json("rounds.json")
    start = history.get("start") or {}
    for result in filter(None, (each["result"] for each in history.get("rounds", ()))):
        before, after = (each.get("rewards", {}).get("") for each in (start, result["scores"]))
        error = math.hypot(*(each.get("errors", {}).get("", 0.0) for each in (start, result["scores"])))
        result["beats_start"] = before is None or after is None or after - before > _Z * error
    job.write_json("rounds.json", history)
