"""`init`'s recipe beside TRL's GRPOTrainer: the task's reward against seconds and sampled responses.

GRPO runs with the settings of its best trial. rayflow runs `init`'s project until the job ends. A finished run is kept.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from jobs.studies.grpo import tasks
from tests.benchmarks.grpo_evaluator import Evaluator, read_prompts
from tests.benchmarks.grpo_results import Run, write_results
from tests.benchmarks.grpo_sides import Point, grpo_points, rayflow_points

SIDES = ("grpo", "rayflow")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Which runs."""
    parser.add_argument("data", type=Path, help="the directory with rewards/, tools/ and benchmarks/")
    parser.add_argument("task", choices=tasks.TASKS)
    parser.add_argument("--output", type=Path, default=Path("runs/grpo"))
    parser.add_argument("--engine", choices=("vllm", "transformers"), default="vllm")
    parser.add_argument("--sides", nargs="+", choices=SIDES, default=SIDES)
    parser.add_argument("--hours", type=float, help="the budget of each of rayflow's jobs")
    parser.add_argument("--seeds", nargs="+", type=int, default=[1, 2])
    parser.add_argument(
        "--results", type=Path, help="score the test rows, and add the task to the results there"
    )


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Every run that is not stored yet."""
    task = replace(tasks.TASKS[arguments.task], engine=arguments.engine)
    target = arguments.results and arguments.results.absolute()
    if "grpo" in arguments.sides and not task.grpo:
        raise SystemExit(f"GRPO has had no trials on {task.name}: see `recipe`.")
    tasks.write(arguments.data, arguments.output)
    os.environ.setdefault("PYTHONPATH", str(Path(__file__).parents[2]))
    os.chdir(arguments.output)
    trainers = {
        "grpo": partial(grpo_points, grpo=task.grpo),
        "rayflow": partial(rayflow_points, hours=arguments.hours),
    }
    start = [{"model": task.model, "seconds": 0, "responses": 0}]
    runs = {"start": [_stored(Path(task.name, "start"), lambda _: start)]}
    for side in arguments.sides:
        runs[side] = [
            _stored(Path(task.name, f"{side}-{seed}"), partial(trainers[side], task, seed=seed))
            for seed in arguments.seeds
        ]
    # Its engine starts only now, since it would take memory from a timed run.
    with closing(Evaluator(task)) as evaluator:
        for side, own in runs.items():
            for each in own:
                _measure(evaluator, each, "validation", each["points"])
                if target:
                    _measure(evaluator, each, "test", tested(each, runs["grpo"] if side == "rayflow" else []))
    if target:
        write_results(task.name, runs, target)
    return runs


def tested(run: Run, rivals: list[Run]) -> list[Point]:
    """The last point, and those that a user would have had in a third of the rivals' time, and from their responses."""
    points = run["points"]
    found = points[-1:]
    for axis, share in (("seconds", 1 / 3), ("responses", 1)) if rivals else ():
        limit = share * statistics.fmean(each["points"][-1][axis] for each in rivals)
        found += [each for each in points if each[axis] <= limit][-1:]
    return found


def _stored(directory: Path, train: Callable[[Path], list[Point]]) -> Run:
    if not (directory / "result.json").exists():
        if directory.exists():
            raise SystemExit(f"{directory} is unfinished, and a resumed run cannot be timed: delete it.")
        directory.mkdir()
        _write({"name": str(directory), "points": train(directory)})
    return json.loads((directory / "result.json").read_text())


def _write(run: Run) -> None:
    Path(run["name"], "result.json").write_text(json.dumps(run, indent=1))


def _measure(evaluator: Evaluator, run: Run, split: str, points: list[Point]) -> None:
    """Add the mean reward on a split. The test rows' responses are kept, with the drift."""
    prompts = read_prompts(Path(run["name"]).with_name(f"{split}.jsonl"))
    for point in points:
        if split not in point:
            rows = evaluator.rows(point["model"], prompts)
            found = {split: round(statistics.fmean(row["score"] for row in rows), 4)}
            if split == "test":
                found |= {"rows": rows, "drift": evaluator.drift(point["model"])}
            for each in run["points"]:  # a job's result is also an earlier point
                each.update(found if each["model"] == point["model"] else {})
            _write(run)
