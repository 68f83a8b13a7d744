"""What `night.yaml` takes from a project's `run.yaml`."""

from __future__ import annotations

from pathlib import PurePath
from typing import Any

from rayflow.sources.files.suffixes import FORMS, PACKED


def night_values(run: dict[str, Any], is_table: bool) -> dict[str, Any]:
    """The variables of the template. `is_table`: the run has the user's data, and not sample prompts."""
    prompts, reward = run["prompts"], run.get("reward")
    train, is_split = prompts["train"], "evaluation_fraction" in prompts
    suffix = "".join(each for each in PurePath(train["path"]).suffixes if each.lower() in (*FORMS, *PACKED))
    # They describe the first dataset, and would skip rows of a daily file. A workbook keeps its sheet.
    unset = [key for key in ("hash_range", "limit", *(() if suffix else ("split",))) if key in train]
    return {
        "name": run["name"],
        "daily_path": "days/{date}" + (suffix or ".jsonl"),
        "unset": unset,
        "has_rounds": "rounds" in run,
        "has_warm_up": "warm_up" in run.get("rounds", {}),
        "can_compare": reward is not None,
        "initial_data": train["path"] if is_table and not unset else None,
        "held_out": "the held-out rows of all days" if is_split else "the evaluation prompts of run.yaml",
    }
