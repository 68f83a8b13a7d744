"""What `grpo` leaves in its study: every run's figures, the test responses, and the validation curves."""

from __future__ import annotations

import gzip
import json
from pathlib import Path
from typing import Any

import numpy as np

from jobs.studies.plot import Panel, plot

Run = dict[str, Any]
_LINES = {
    "rayflow": ("the recipe, two seeds", "#2a6fbb"),
    "grpo": ("TRL's GRPO with its best trial's settings, two seeds", "#d9622b"),
}
_AXES = {"seconds": ("minutes on one core", 60), "responses": ("sampled responses, in thousands", 1000)}


def write_results(task: str, sides: dict[str, list[Run]], directory: Path) -> None:
    """Replace one task's results, and draw those of all tasks."""
    responses = {}
    for run in (each for runs in sides.values() for each in runs):
        for point in run["points"]:
            model = Path(point.pop("model")).name
            if "rows" in point:
                responses[f"{run['name']}/{model}"] = point.pop("rows")
    (directory / f"{task}-responses.json.gz").write_bytes(
        gzip.compress(json.dumps(responses).encode(), mtime=0)
    )
    path = directory / "results.json"
    results = (json.loads(path.read_text()) if path.exists() else {}) | {task: sides}
    path.write_text(json.dumps(results, indent=1) + "\n")
    panels = [_panel(name, own, axis) for name, own in results.items() for axis in _AXES]
    (directory / "curves.svg").write_text(plot(dict(_LINES.values()), panels))


def _panel(task: str, sides: dict[str, list[Run]], axis: str) -> Panel:
    (label, unit), start = _AXES[axis], sides["start"][0]["points"]
    curves = [
        (color, np.array([(each[axis] / unit, each["validation"]) for each in start + run["points"]]))
        for side, (_, color) in _LINES.items()
        for run in sides[side]
    ]
    return Panel(f"{task}: validation score", label, curves)
