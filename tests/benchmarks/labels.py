"""The list of labels before each message, as `init` writes it, and after it. On 16 of banking77's labels."""

from __future__ import annotations

import argparse
import json
import os
from pathlib import Path
from typing import Any

import numpy as np

from rayflow.evaluation.confidence import confidence_curve
from tests.benchmarks.tables import NUM_ROWS, _config, _rayflow, _rows


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("data", type=Path, help="has banking77-train and banking77-test, as CSV")
    parser.add_argument("--output", type=Path, default=Path("runs/labels"), help="finished sides are kept")


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Each side's CPU seconds, which include the start of each command, and its accuracy on all test rows."""
    directory = arguments.output.absolute()
    if not (directory / "run.yaml").exists():
        _prepare(arguments.data, directory)
    parts = _config(directory)["prompts"]["train"]["prompt_template"].split("\n\n")
    return {
        side: _side(directory, side, "\n\n".join(parts[::step]))
        for side, step in (("before", 1), ("after", -1))
    }


def _prepare(data: Path, directory: Path) -> None:
    import pandas as pd

    directory.mkdir(parents=True, exist_ok=True)
    train, test = (pd.read_csv(next(data.glob(f"banking77-{split}.*"))) for split in ("train", "test"))
    labels = train["category"].drop_duplicates().sample(16, random_state=0)
    train, test = (table[table["category"].isin(labels)] for table in (train, test))
    train.sample(NUM_ROWS, random_state=0).to_csv(directory / "train.csv", index=False)
    test.to_csv(directory / "test.csv", index=False)
    _rayflow(directory, "init", "--data=train.csv", "--template=Which intent? {text}", "--answer=category")


def _side(directory: Path, side: str, template: str) -> dict[str, Any]:
    if not (stored := directory / f"{side}.json").exists():
        settings = (
            f"name={side}",
            "compute.runner=local",
            f"prompts.train.prompt_template={json.dumps(template)}",
        )
        commands = {
            "train": ("run", "run.yaml", "--until=train", *(f"--set={each}" for each in settings)),
            "generate": (
                "generate",
                f"runs/{side}",
                "--data=test.csv",
                f"--output={side}.jsonl",
                "--set=confidence=true",
            ),
        }
        stored.write_text(
            json.dumps({name: _cpu_seconds(directory, each) for name, each in commands.items()})
        )
    rows = _rows(directory / f"{side}.jsonl")
    right = np.array([row["response"] == row["category"] for row in rows])
    curve = confidence_curve(np.array([row["response_confidence"] for row in rows]), right)
    return {
        "cpu_seconds": json.loads(stored.read_text()),
        "accuracy_by_fraction_kept": {f"{each.fraction:.1f}": round(each.accuracy, 3) for each in curve},
        "marked": sum(bool(row["response_error"]) for row in rows),
    }


def _cpu_seconds(directory: Path, command: tuple[str, ...]) -> int:
    before = os.times()
    _rayflow(directory, *command)
    after = os.times()
    return round(after.children_user + after.children_system - before.children_user - before.children_system)
