"""A job's progress as its output tells it, for a run whose directory cannot be read from this machine."""

from __future__ import annotations

import re
from dataclasses import replace

from rayflow.pipeline.progress.events import StageStatus

_FINISHED = re.compile(r"✓ (?:[a-z ]+: )?(\S+) +(?:([\d,]+) rows)?")
_RUNNING = re.compile(r"(?:  |; )(?:[a-z ]+: )?([\w.-]+) (\d+)/(\d+)( steps)?(?: \(([^)]*)\))?")
_LOST_NODE = re.compile(r"Warning: (Node \w+ \(.*)")
_SECONDS = {"s": 1, "min": 60, "h": 3600}


def read_log(text: str, is_running: bool) -> tuple[list[StageStatus], list[str]]:
    """The stages of the latest run in a job's output (see `rayflow.terminal`), and the sentences about lost nodes."""
    stages: dict[str, StageStatus] = {}
    notes = []
    for line in text.splitlines():
        if found := _FINISHED.match(line):
            if found[1] in stages and stages[found[1]].state == "finished":  # the next round, or the next run
                stages = {}
            stages[found[1]] = StageStatus(found[1], "finished", int((found[2] or "0").replace(",", "")))
        elif _RUNNING.match(line):
            # A line names every stage that is at work, so the times of earlier lines no longer hold.
            stages = {name: each for name, each in stages.items() if each.state == "finished"}
            stages |= {each[1]: _running(each) for each in _RUNNING.finditer(line)}
        elif found := _LOST_NODE.match(line):
            notes.append(found[1])
    return [each if is_running else _ended(each) for each in stages.values()], notes


def _running(found: re.Match[str]) -> StageStatus:
    pace = found[5] or ""
    left = re.search(r"((?:[\d.]+ (?:h|min|s) )+)left", pace)
    parts = re.findall(r"([\d.]+) (\w+)", left[1]) if left else []
    return StageStatus(
        found[1],
        "starting" if pace == "starting" else "running",
        int(found[2]),
        int(found[3]),
        "steps" if found[4] else "prompts",
        rate=_rate(pace, "prompts"),
        tokens_per_second=_rate(pace, "tokens"),
        seconds_left=sum(float(amount) * _SECONDS[unit] for amount, unit in parts) if parts else None,
        is_upper_bound="at most" in pace,
    )


def _rate(pace: str, unit: str) -> float | None:
    found = re.search(rf"(\d[\d,.]*(?:e-\d+)?) {unit}/s", pace)
    return float(found[1].replace(",", "")) if found else None


def _ended(stage: StageStatus) -> StageStatus:
    if stage.state == "finished":
        return stage
    return replace(stage, state="unfinished", rate=None, tokens_per_second=None, seconds_left=None)
