"""Ten nights with untouched defaults, one run on the same prompts, and their comparison. See README.md.

Call it in an empty directory. It resumes.
"""

from __future__ import annotations

import argparse
import json
import shutil
from pathlib import Path

import yaml
from tasks import TASKS, Rows, Task

import rayflow
from rayflow.starts.project import write_project

STEPS = ("nights", "one-run", "compare")


def write_rows(path: Path, rows: Rows) -> None:
    """Only the prompts: no model and no gate sees a reference."""
    path.parent.mkdir(exist_ok=True)
    prompts = ({key: row[key] for key in ("prompt", "messages") if key in row} for row in rows)
    path.write_text("".join(json.dumps(each) + "\n" for each in prompts), encoding="utf-8")


def write_task(task: Task) -> None:
    """The project of `rayflow init` with the task's prompts and reward, and the README's night.yaml."""
    write_project(Path())
    shutil.copy(Path(__file__).with_name("titles.py"), ".")
    run = yaml.safe_load(Path("run.yaml").read_text(encoding="utf-8")) | task.settings | {"name": "one-run"}
    run["sample"]["max_tokens"] = task.max_tokens
    run["compute"]["runner"] = "local"
    for source in run["prompts"].values():
        source["chat"] = task.is_chat
    night = {"extends": "run.yaml", "name": "nightly", "prompts": {"train": {"path": "days/{date}.jsonl"}}}
    Path("run.yaml").write_text(yaml.safe_dump(run))
    Path("night.yaml").write_text(yaml.safe_dump(night | {"refresh": {"missing": "keep", "promote": {}}}))
    write_rows(Path("prompts.jsonl"), [row for day in task.days for row in day])
    write_rows(Path("evaluation.jsonl"), task.held_out)


def run_nights(task: Task) -> None:
    for number, rows in enumerate(task.days, start=1):
        day = f"2026-11-{number:02d}"
        if (done := Path("days", f"{day}.done")).exists():
            continue
        write_rows(Path("days", f"{day}.jsonl"), rows)
        served = str(rayflow.refresh("night.yaml", date=day).model_in_service)
        if number == 3 and Path(served).is_dir():  # retention may remove it
            served = shutil.copytree(served, "night-3", dirs_exist_ok=True)
        done.write_text(served)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("task", choices=TASKS)
    parser.add_argument("data", type=Path, help="banking77's train.csv, or the WebNLG study's directory")
    parser.add_argument("text", type=Path, help="ordinary text, for the perplexity")
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=STEPS)
    arguments = parser.parse_args()
    task = TASKS[arguments.task](arguments.data.absolute())
    if not Path("run.yaml").exists():
        write_task(task)
    if "nights" in arguments.steps:
        run_nights(task)
    if "one-run" in arguments.steps:
        rayflow.run("run.yaml", until="train")
    if "compare" in arguments.steps:
        from compare import compare

        compare(task, arguments.text)


if __name__ == "__main__":
    main()
