"""Spider's questions with a database to query. TRL's `GRPOTrainer` takes `Database` and `right_value` as they are.

TOOLS_DATA names the directory with spider-databases.jsonl.gz.
"""

from __future__ import annotations

import gzip
import json
import math
import os
import sqlite3
from pathlib import Path
from typing import Any

with gzip.open(Path(os.environ["TOOLS_DATA"], "spider-databases.jsonl.gz")) as lines:
    DUMPS = {row["db"]: row["dump"] for row in map(json.loads, lines)}
READING = (sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_FUNCTION)
MAX_STEPS = 20_000_000
"""Of SQLite's virtual machine. A limit in seconds would depend on the machine's load."""


class Database:
    """A copy of the question's database. The target stays out of the tool's reach."""

    def reset(self, db: str, **row: Any) -> None:
        self._connection = sqlite3.connect(":memory:")
        self._connection.executescript(DUMPS[db])
        self._connection.set_authorizer(lambda action, *_: sqlite3.SQLITE_DENY * (action not in READING))
        self._connection.set_progress_handler(lambda: 1, MAX_STEPS)

    def run_sql(self, query: str) -> str:
        """Runs one SQLite query and returns its first rows.

        Args:
            query: The query.
        """
        return str(self._connection.execute(query).fetchmany(5))[:200]


def is_right(answer: str, target: str) -> bool:
    """The answer must be the value alone: a reward for mentioning it would pay for lists of numbers."""
    answer = answer.strip().removesuffix(".").strip("\"'*` ")
    try:
        return math.isclose(float(answer.replace(",", "")), float(target), abs_tol=0.011)
    except ValueError:
        return answer.casefold() == target.casefold()


def right_value(completions: list[list[dict[str, Any]]], target: list[str], **columns: Any) -> list[float]:
    answers = ("" if turns[-1]["role"] != "assistant" else turns[-1]["content"] or "" for turns in completions)
    return [float(is_right(answer, str(value))) for answer, value in zip(answers, target, strict=True)]
