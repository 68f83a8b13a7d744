"""Ten nights with untouched defaults, and the models in service on test prompts. See rayflow/docs/evidence.md.

Call it in an empty directory. It resumes.

It needs the directory of the WebNLG study after its SFT, and a text for the perplexity. The stored results used 4,096
tokens of GSM8K's test questions (Cobbe et al. 2021, MIT). small-days.json and large-days.json have every night's
figures. The two sizes have different test prompts. The stored responses restate facts of WebNLG (CC BY-NC-SA 4.0).
"""

from __future__ import annotations

import argparse
import json
import shutil
from pathlib import Path

import yaml
from tasks import NUM_DAILY, Rows, Task, webnlg

import rayflow
from rayflow.starts.project import write_project

STEPS = ("nights", "compare")


def write_rows(path: Path, rows: Rows) -> None:
    """Only the prompts: no model and no gate sees a reference."""
    path.parent.mkdir(exist_ok=True)
    path.write_text("".join(json.dumps({"prompt": row["prompt"]}) + "\n" for row in rows), encoding="utf-8")


def write_task(task: Task) -> None:
    """The project of `rayflow init` with the task's prompts and reward. The nights begin at the task's model."""
    write_project(Path())
    run, night = (
        yaml.safe_load(Path(name).read_text(encoding="utf-8")) for name in ("run.yaml", "night.yaml")
    )
    run["sample"]["max_tokens"] = 96
    run["compute"]["runner"] = "local"
    for source in (*run["prompts"].values(), night["prompts"]["train"]):
        source["chat"] = False
    Path("run.yaml").write_text(yaml.safe_dump(run | task.settings))
    Path("night.yaml").write_text(
        yaml.safe_dump(night | {"name": "nightly", "model": task.settings["model"]})
    )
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
    parser.add_argument("days", choices=NUM_DAILY)
    parser.add_argument("data", type=Path, help="the WebNLG study's directory")
    parser.add_argument("text", type=Path, help="ordinary text, for the perplexity")
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=STEPS)
    arguments = parser.parse_args()
    task = webnlg(arguments.data.absolute(), arguments.days)
    if not Path("run.yaml").exists():
        write_task(task)
    if "nights" in arguments.steps:
        run_nights(task)
    if "compare" in arguments.steps:
        from compare import compare

        compare(task, arguments.text)


if __name__ == "__main__":
    main()
