"""Both sides of `grpo`, each in a process of its own. A point has a model, its seconds and its sampled responses."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from jobs.studies.grpo.tasks import Task
from rayflow.rounds.history import START, History, read_history, round_name
from rayflow.starts.project import PROJECT, write_project
from tests.benchmarks.grpo_evaluator import SEQUENCES

Point = dict[str, Any]


def grpo_points(
    task: Task, directory: Path, seed: int, grpo: dict[str, Any], limit: int | None = None
) -> list[Point]:
    """`grpo` has the arguments of the trainer, which sees only the first `limit` prompts."""
    command = _command("tests.benchmarks.grpo_trainer", task, directory, seed)
    command += [f"--grpo={json.dumps(grpo)}", f"--set=prompts.train.limit={json.dumps(limit)}"]
    subprocess.run(command, stdout=sys.stderr, check=True)
    return json.loads((directory / "run/points.json").read_text())


def rayflow_points(task: Task, directory: Path, seed: int, hours: float | None = None) -> list[Point]:
    """Each model that became the job's best, as a copy: the job deletes those that are overtaken.

    The last point is the job's result, when the job has ended by itself or by its budget of `hours`.
    """
    job, points, begin = directory / "run", {}, time.monotonic()

    def point(history: History, model: Any) -> Point:
        seconds = round(time.monotonic() - begin)
        return {"model": str(model), "seconds": seconds, "responses": sampled_responses(history)}

    command = _command("rayflow run", task, directory, seed) + (
        [f"--set=budget.hours={hours}"] if hours else []
    )
    with subprocess.Popen(command, stdout=sys.stderr) as process:
        while process.poll() is None:
            time.sleep(2)
            history = read_history(job) if (job / "rounds.json").exists() else None
            if history and history.best != START and history.best not in points:
                (model,) = (job / round_name(history.best)).glob("*-train/model")
                copy = shutil.copytree(model, directory / f"model-{history.best}", copy_function=os.link)
                points[history.best] = point(history, copy)
    if process.returncode:
        raise SystemExit(f"The job in {job} has failed.")
    result = json.loads((job / "summary.json").read_text())["result_round"]
    return [*points.values(), point(history, task.model if result == START else points[result]["model"])]


def sampled_responses(history: History) -> int:
    """The finished rounds' candidates, and the greedy responses to the validation prompts, also the start's."""
    results = history.results.values()
    candidates = sum(each.sampled.num_prompts * each.num_candidates for each in results if each.sampled)
    measured = history.start.num_prompts + sum(each.scores.num_prompts for each in results)
    return round(candidates + measured)


def _command(module: str, task: Task, directory: Path, seed: int) -> list[str]:
    """`init`'s project, with only the task's own settings."""
    write_project(directory, task.reward["kind"])
    settings = {
        **{"name": "run", "runs_dir": str(directory), "seed": seed, "model": task.model},
        **{"prompts.train": {"path": f"{task.name}/train.jsonl"}},
        **{"prompts.evaluation": {"path": f"{task.name}/validation.jsonl"}},
        **{"sample.max_tokens": task.max_tokens, "reward": task.reward},
    }
    if task.engine != "vllm":
        settings["sample.engine"] = {"kind": task.engine, "max_batch_rows": SEQUENCES}
        settings["compute"] = {"runner": "local", "shard_size": 16, "sample": {"in_flight": SEQUENCES // 128}}
    given = (f"--set={key}={json.dumps(value)}" for key, value in settings.items())
    return [sys.executable, "-m", *module.split(), str(directory / PROJECT), *given]
