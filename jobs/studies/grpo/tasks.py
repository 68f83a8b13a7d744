"""The tasks: their prompt files and rewards. python -m jobs.studies.grpo.tasks DATA DIRECTORY"""

from __future__ import annotations

import gzip
import itertools
import json
import math
import random
import re
import sqlite3
import sys
from collections import Counter
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
SPLITS = ("train", "validation", "test")
NUM_SFT_ROWS = 150
_SQL_STEPS = 10**7
_BUYERS = ("A school", "A club", "A hotel", "An office", "A library", "A hospital", "A museum", "A farm")
_GOODS = ("pens", "cups", "books", "hats", "lamps", "chairs", "towels", "plants", "clocks", "brushes", "maps")


def word_f1(response: str, gold: str) -> float:
    """Against the crowd workers' answer, without articles."""
    ours, theirs = (
        Counter(word for word in re.findall(r"[a-z0-9]+", text.lower()) if word not in ("a", "an", "the"))
        for text in (response, gold)
    )
    shared = (ours & theirs).total()
    return 2 * shared / (ours.total() + theirs.total()) if shared else 0.0


def executes_to_gold(response: str, database: str, gold: str) -> float:
    """1 if the query returns one value, and that is the gold query's."""
    with closing(sqlite3.connect(f"file:{database}?mode=ro", uri=True)) as connection:
        connection.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)
        connection.set_progress_handler(lambda: 1, _SQL_STEPS)
        try:
            ((value,),) = connection.execute(response).fetchmany(2)
        except (sqlite3.Error, ValueError):
            return 0.0
    try:
        return float(math.isclose(float(value), float(gold), abs_tol=0.006))
    except (TypeError, ValueError):
        return float(str(value).strip() == gold.strip())


def ends_in_gold(response: str, gold: str) -> float:
    """1 if the last number is the gold answer."""
    numbers = re.findall(r"\d+(?:\.\d+)?", response.replace(",", ""))
    return float(bool(numbers) and float(numbers[-1]) == float(gold))


def _function(name: str) -> dict[str, Any]:
    return {"kind": "function", "function": f"jobs.studies.grpo.tasks:{name}"}


@dataclass(frozen=True)
class Task:
    """What a user would tell either trainer. Paths are relative to the study's directory.

    Attributes:
        engine: the kind that both sides sample with.
        grpo: GRPO's best trial, with the length of its runs. Empty until it has had its trials.
    """

    name: str
    reward: dict[str, Any]
    max_tokens: int
    model: str = MODEL
    engine: str = "vllm"
    grpo: dict[str, Any] = field(default_factory=dict)


_QAMR_GRPO = {
    "num_prompts": 576,
    "num_points": 6,
    "timed_every": 24,
    "prompts_per_step": 4,
    "learning_rate": 3e-5,
    "lr_scheduler_type": "constant",
    "loss_type": "grpo",
    "mask_truncated_completions": True,
}
_SPIDER_GRPO = _QAMR_GRPO | {"num_prompts": 512, "num_points": 4, "learning_rate": 1e-5}
_BILLS_GRPO = _SPIDER_GRPO | {"num_prompts": 256, "timed_every": 16}
TASKS = {
    task.name: task
    for task in (
        Task("qamr", _function("word_f1"), 20, grpo=_QAMR_GRPO),
        Task(
            "spider", _function("executes_to_gold"), 64, "spider/runs/sft/03-train/model", grpo=_SPIDER_GRPO
        ),
        Task("bills", _function("ends_in_gold"), 256, grpo=_BILLS_GRPO),
    )
}


def _read(path: Path) -> list[dict[str, Any]]:
    with gzip.open(f"{path}.jsonl.gz", "rt", encoding="utf-8") as lines:
        return [json.loads(line) for line in lines]


def _asked(question: str, **columns: str) -> dict[str, Any]:
    return {"messages": [{"role": "user", "content": question}], **columns}


def _spider(data: Path, directory: Path) -> dict[str, list[dict[str, Any]]]:
    """Plain text-to-SQL. The first training rows have their queries, for SFT, and the reward never sees them."""
    databases = directory.absolute() / "databases"
    databases.mkdir(exist_ok=True)
    for row in _read(data / "tools/spider-databases"):
        if not (path := databases / row["db"]).exists():
            with closing(sqlite3.connect(":memory:")) as memory, closing(sqlite3.connect(path)) as file:
                memory.executescript(row["dump"])
                memory.backup(file)

    def question(row: dict[str, Any]) -> str:
        return row["prompt"].rpartition("\n")[0] + "\nWrite one SQLite query."

    rows = {split: _read(data / f"tools/spider-{split}") for split in SPLITS}
    answered, rows["train"] = rows["train"][:NUM_SFT_ROWS], rows["train"][NUM_SFT_ROWS:]
    return {"sft": [_asked(question(row), target=row["gold_sql"]) for row in answered]} | {
        split: [_asked(question(row), gold=row["target"], database=str(databases / row["db"])) for row in own]
        for split, own in rows.items()
    }


def _bills() -> dict[str, list[dict[str, Any]]]:
    """Word problems with two products and a sum. No two have the same counts and prices.

    They stand for GSM8K, where this model is right in only 2% of its samples even for problems of two steps.
    """
    rng, rows = random.Random(0), []
    purchases = itertools.product(range(2, 10), repeat=2)
    for pair in itertools.combinations(purchases, 2):
        parts = zip(rng.sample(pair, 2), rng.sample(_GOODS, 2), strict=True)
        bought = " and ".join(f"{count} {goods} for ${price} each" for (count, price), goods in parts)
        question = f"{rng.choice(_BUYERS)} buys {bought}. How much does it pay in total? Think step by step."
        rows.append(_asked(question, gold=str(sum(map(math.prod, pair)))))
    rng.shuffle(rows)
    return {"test": rows[:300], "validation": rows[300:400], "train": rows[400:]}


def _splits(data: Path, task: str, directory: Path) -> dict[str, list[dict[str, Any]]]:
    if task == "spider":
        return _spider(data, directory)
    if task == "bills":
        return _bills()
    rows = {split: _read(data / f"rewards/{task}-{split}") for split in SPLITS}
    return {split: [_asked(row["prompt"], gold=row["target"]) for row in own] for split, own in rows.items()}


def write(data: Path, directory: Path) -> None:
    """Each task's splits, as `TASK/SPLIT.jsonl`. Written tasks stay, since other trials may be reading them."""
    for task in TASKS:
        if (directory / task / "test.jsonl").exists():
            continue
        (directory / task).mkdir(parents=True, exist_ok=True)
        for split, rows in _splits(data, task, directory / task).items():
            text = "".join(json.dumps(row) + "\n" for row in rows)
            (directory / task / f"{split}.jsonl").write_text(text, encoding="utf-8")


if __name__ == "__main__":
    write(*map(Path, sys.argv[1:]))
