"""The time left that a real job shows, against the time that each stage then took.

It runs `rayflow run` with the given arguments, and reads the job's progress as `rayflow status` does.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

import numpy as np

from rayflow.pipeline.status_file import PROGRESS, WRITE_S, StageStatus, read_progress

_LAST_S = 15.0
"""These last seconds of a stage are not judged: a reading is some seconds old."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """The job."""
    parser.add_argument("config")
    parser.add_argument("options", nargs=argparse.REMAINDER, help="further arguments of `rayflow run`")


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """For each stage that ran for half a minute or more, the ratios of shown to true time left."""
    readings: dict[str, dict[float, StageStatus]] = defaultdict(dict)
    with tempfile.TemporaryDirectory() as scratch:
        command = [sys.executable, "-m", "rayflow", "run", arguments.config, *arguments.options]
        with subprocess.Popen([*command, "--set", f"runs_dir={scratch}"], stdout=sys.stderr) as process:
            while process.poll() is None:
                for path in (*Path(scratch).glob(f"*/{PROGRESS}"), *Path(scratch).glob(f"*/*/{PROGRESS}")):
                    stages, updated = read_progress(path.parent)
                    for name, status in stages.items():
                        if status.state == "running":
                            readings[f"{path.parent.name}/{name}"][updated] = status
                time.sleep(1)
    if process.returncode:
        raise SystemExit(f"rayflow failed with exit code {process.returncode}")
    return {name: _accuracy(own) for name, own in readings.items() if max(own) - min(own) >= 2 * _LAST_S}


def _accuracy(readings: dict[float, StageStatus]) -> dict[str, Any]:
    """From a tenth of the stage's time on. A reading without a time counts as a miss."""
    begin, end = min(readings) - WRITE_S / 2, max(readings) + WRITE_S / 2
    judged = {at: each for at, each in readings.items() if begin + (end - begin) / 10 <= at <= end - _LAST_S}
    truth = end - np.array(list(judged))
    ratios = np.array([each.seconds_left or 0 for each in judged.values()]) / truth
    lower = np.where([each.is_upper_bound for each in judged.values()], 0, ratios)
    upper = np.maximum(ratios, np.array([each.max_seconds_left or 0 for each in judged.values()]) / truth)
    return {
        "seconds": round(end - begin),
        "within_a_third": round(float(np.mean(abs(ratios - 1) <= 1 / 3)), 2),
        "within_a_third_of_the_range": round(float(np.mean((lower <= 4 / 3) & (upper >= 2 / 3))), 2),
        "least_and_greatest_ratio": np.round([ratios.min(), ratios.max()], 2).tolist(),
        "ratios_over_time": ratios[np.linspace(0, len(ratios) - 1, 10).astype(int)].round(2).tolist(),
    }
