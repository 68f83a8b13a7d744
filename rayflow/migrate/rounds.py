"""The steps of a job of rounds. Each of its rounds is a run, and has been migrated before."""

from __future__ import annotations

import math
import re
from typing import Any

from rayflow.core.formatting import count
from rayflow.migrate.corrections import correct_config
from rayflow.migrate.directory import Directory

_HISTORY = "rounds.json"
_REWARD = ""


def lacks_history(job: Directory) -> bool:
    """Before 0.7.0 a job kept no record."""
    return bool(_begun(job)) and job.text(_HISTORY) is None


def _begun(job: Directory) -> list[str]:
    matches = (re.fullmatch(r"round-(\d+)/run.json", path) for path in job.glob("round-*/run.json"))
    return [f"round-{number}" for number in sorted(int(each[1]) for each in matches if each)]


def write_history(job: Directory) -> None:
    """Format 1, from the rounds' summaries. Such a job compared each round only with the starting model."""
    rounds: list[dict[str, Any]] = []
    start, highest = {}, -math.inf
    for number, name in enumerate(_begun(job), start=1):
        summary, result = job.json(f"{name}/summary.json"), None
        if all(each["result"] for each in rounds) and summary.get("training") and not summary.get("running"):
            scores, start = _scores(summary, "policy"), _scores(summary, "baseline")
            choice, drift = summary.get("choice") or {}, (summary.get("drift") or {}).get("kl")
            harm = "Its verdict is 'worse'." if choice.get("verdict") == "worse" else ""
            mean = scores.get("rewards", {}).get(_REWARD, -math.inf)
            result = {
                "scores": scores,
                "is_best": not harm and mean >= highest,
                "harm": harm,
                "learning_rate": choice.get("learning_rate") or 0.0,
                "drift": drift,
                "kept_drift": drift,
                "seconds": summary["total_seconds"],
            }
            highest = mean if result["is_best"] else highest
        rounds.append({"number": number, "start": number - 1, "train_range": None, "result": result})
    flags = {"is_auto": False, "is_legacy": True, "continues_harm": True}
    # The job's own summary was written at its end.
    has_ended = all(each["result"] for each in rounds) and job.text("summary.json") is not None
    stop = {"reason": "num", "text": f"All {count(len(rounds), 'round')} are done."} if has_ended else None
    unknown: dict[str, Any] = {"validation": None, "max_drift": None, "delivered": []}
    job.write_json(_HISTORY, {**flags, **unknown, "start": start, "rounds": rounds, "stop": stop})


def _scores(summary: dict[str, Any], side: str) -> dict[str, Any]:
    evaluation = summary.get("evaluation")
    if not evaluation:
        return {}
    results = {_REWARD: evaluation, **summary.get("second_opinions", {})}
    return {
        "rewards": {name: each[f"{side}_reward"] for name, each in results.items()},
        "tokens": evaluation[f"{side}_tokens"],
        "num_prompts": evaluation["num_prompts"],
    }


def correct_settings(job: Directory) -> None:
    """Format 2 has the settings of a run's format 3, and says how its rounds were run instead of when."""
    correct_config(job)
    history = job.json(_HISTORY)
    history["is_sequence"] = history.pop("is_legacy", False)
    history.setdefault("is_rejudging", False)
    for each in history.get(
        "rounds", ()
    ):  # a fixed number of rounds took the next rows, and did not record them
        prompts = job.settings(f"round-{each['number']}/config.yaml").get("prompts", {})
        each["train_range"] = each["train_range"] or prompts.get("train_range")
    job.write_json(_HISTORY, history)


def note_warm_up(job: Directory) -> None:
    """Format 4 records whether round 1 is a warm-up."""
    job.write_json(_HISTORY, {"has_warm_up": False} | job.json(_HISTORY))
