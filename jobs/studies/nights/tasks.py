"""The study's two tasks: their prompts, and what a user changes in the project of `rayflow init`."""

from __future__ import annotations

import json
import random
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow.csv
import yaml

Rows = list[dict[str, Any]]
NUM_NIGHTS, NUM_HELD_OUT, NUM_TEST = 10, 64, 192


@dataclass(frozen=True)
class Task:
    """The gate sees `held_out`. Only the final comparison sees `test`."""

    days: list[Rows]
    held_out: Rows
    test: Rows
    settings: dict[str, Any]
    max_tokens: int
    is_chat: bool


def titles(table: Path) -> Task:
    """From banking77's training table: 16 messages of nine words or more a day."""
    texts = {
        " ".join(text.split())
        for text in pyarrow.csv.read_csv(
            table, parse_options=pyarrow.csv.ParseOptions(newlines_in_values=True)
        )["text"].to_pylist()
    }
    prompts = [
        f"Write a short title for this support ticket.\nMessage: {text}"
        for text in sorted(texts)
        if len(text.split()) >= 9
    ]
    rows = _shuffled([{"messages": [{"role": "user", "content": each}]} for each in prompts])
    days = [_take(rows, 16) for _ in range(NUM_NIGHTS)]
    settings = {"reward": {"kind": "function", "function": "titles:title"}}
    return Task(days, _take(rows, NUM_HELD_OUT), _take(rows, NUM_TEST), settings, 20, True)


def webnlg(study: Path) -> Task:
    """From the WebNLG study's directory: 9 inputs of three facts a day, of new categories from night 6."""

    def read(name: str, seen: str | None) -> Rows:
        rows = map(json.loads, (study / "data" / name).read_text(encoding="utf-8").splitlines())
        # The smallest inputs are taken first. They run out, so some test prompts have four facts.
        return sorted(
            _shuffled([row for row in rows if row.get("seen") == seen]), key=lambda row: -row["size"]
        )

    old, new = read("study-rso.jsonl", None), read("study-test.jsonl", "new category")
    days = [_take(old if night < 5 else new, 9) for night in range(NUM_NIGHTS)]
    held_out, test = (_take(old, size // 2) + _take(new, size // 2) for size in (NUM_HELD_OUT, NUM_TEST))
    recipe = yaml.safe_load((Path(__file__).parents[1] / "webnlg" / "rso.yaml").read_text(encoding="utf-8"))
    reward = recipe["reward"] | {"model": str(study / recipe["reward"]["model"])}
    return Task(days, held_out, test, {"model": str(study / recipe["model"]), "reward": reward}, 64, False)


def _shuffled(rows: Rows) -> Rows:
    return random.Random(0).sample(rows, len(rows))


def _take(rows: Rows, number: int) -> Rows:
    return [rows.pop() for _ in range(number)]


TASKS = {"titles": titles, "webnlg": webnlg}
