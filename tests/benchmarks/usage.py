"""Every command and Python function at a usual size and at ten times that, with a plain script as the floor.

The figures are CPU seconds, including those of child processes. Each case first runs on a few rows, so that imports
count as `startup`. The ratio compares the seconds that the larger size adds, so it omits fixed costs. A round and a
night have no ratio, since they should add none. Models are replaced by the fake engine and a tiny Llama, and all runs
in one process: `job` and `rounds` time real models and Ray. Jobs sample 8 candidates of 32 tokens. The settings that
concern speed keep their defaults, or the values that `init` writes.
"""

from __future__ import annotations

import argparse
import contextlib
import cProfile
import gc
import os
import pstats
import resource
import sys
import tempfile
from collections.abc import Callable
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

from tests.benchmarks.usage_cases import CASES, NOT_TIMED, Case
from tests.benchmarks.usage_projects import Project

_WARM_UP_ROWS = 40


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"names or patterns, of: {', '.join(CASES)}")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies all sizes")
    parser.add_argument("--profile", action="store_true", help="list the larger size's slowest functions")


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """The chosen cases, the worst ratio first."""
    os.environ["HF_HUB_OFFLINE"] = "1"  # or the model `fake` is looked up on the Hub
    patterns, found = arguments.cases or ["*"], {}
    if unknown := [each for each in patterns if not any(fnmatch(name, each) for name in CASES)]:
        raise SystemExit(f"No case is named {unknown[0]}. The cases are {', '.join(CASES)}.")
    with tempfile.TemporaryDirectory() as scratch:
        for name, case in CASES.items():
            if any(fnmatch(name, each) for each in patterns):
                found[name] = measure(case, Path(scratch), arguments.scale, arguments.profile)
                print(name, found[name], file=sys.stderr, flush=True)
    ranked = sorted(found.items(), key=lambda item: -(item[1]["ratio"] or 0))
    return {"cases": dict(ranked), "not_timed": NOT_TIMED}


def measure(case: Case, scratch: Path, scale: float = 1.0, profile: bool = False) -> dict[str, Any]:
    """A case without a size reads no data, and has no floor."""
    usual = max(_WARM_UP_ROWS + 1, round(scale * case.size))
    sizes = [_WARM_UP_ROWS, usual, 10 * usual] if case.size else [_WARM_UP_ROWS] * 2
    seconds, floors, profiler = [], [], cProfile.Profile()
    for size in sizes:
        project = Project(scratch / str(size), size)
        with (
            contextlib.chdir(project.directory),
            open(os.devnull, "w") as sink,
            contextlib.redirect_stdout(sink),
        ):
            ours, floor = case.prepare(project)
            with profiler if profile and size == sizes[-1] else contextlib.nullcontext():
                seconds.append(_cpu_seconds(ours))
            floors.append(_cpu_seconds(floor) if floor else 0.0)
    if profile:
        pstats.Stats(profiler, stream=sys.stderr).sort_stats("cumulative").print_stats("rayflow", 60)
    growth, floor_growth = seconds[-1] - seconds[-2], max(floors[-1] - floors[-2], 1e-3)
    return {
        "rows": sizes[1:] if case.size else [],
        "startup": round(seconds[0], 2),
        "seconds": [round(each, 2) for each in seconds[1:]],
        "floor": [round(each, 3) for each in floors[1:]] if case.size else [],
        "ratio": round(growth / floor_growth, 1) if case.size and not case.is_constant else None,
    }


def _cpu_seconds(work: Callable[[], Any]) -> float:
    def spent() -> float:
        usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
        return sum(each.ru_utime + each.ru_stime for each in usages)

    gc.collect()
    gc.freeze()  # or each collection would visit all that earlier cases have imported
    before = spent()
    work()
    return spent() - before
