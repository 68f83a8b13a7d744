"""The tables, configurations and stored jobs of the `usage` benchmark. Making them is not timed."""

from __future__ import annotations

import csv
import json
import random
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

import rayflow
from rayflow.cli.app import main

WORDS = [a + b + c for a in "bdfgklmnprst" for b in "aeiou" for c in "bdgkmnpt"]
TEMPLATE = "Which team? {message}"
REWARD = {"kind": "function", "function": "rayflow.rewards.length:num_words", "in_process": True}
NUM_CANDIDATES, MAX_TOKENS = 8, 32


def command(*arguments: Any) -> None:
    """Run `rayflow` in this process."""
    try:
        main([str(each) for each in arguments])
    except SystemExit as end:
        if end.code:
            raise RuntimeError(f"rayflow {arguments[0]} ended with status {end.code}.") from None


class Project:
    """A directory for the cases of one size. Each file is written when the first case asks for it."""

    def __init__(self, directory: Path, size: int) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory, self.size = directory, size

    def rows(self, seed: str = "", size: int | None = None) -> list[dict[str, str]]:
        """Messages of 30 words, each with one of eight teams."""
        rng = random.Random(f"{seed} {self.size}")
        return [
            {"message": " ".join(rng.choices(WORDS, k=30)), "team": rng.choice(WORDS[:8])}
            for _ in range(size or self.size)
        ]

    def table(self, name: str, rows: list[dict[str, Any]] | None = None) -> str:
        """A file in the format of its extension."""
        path = self.directory / name
        if path.exists():
            return str(path)
        rows = rows or self.rows(name)
        if path.suffix == ".csv":
            with path.open("w", newline="") as file:
                csv.writer(file).writerows([rows[0], *(row.values() for row in rows)])
        elif path.suffix == ".xlsx":
            from xlsxwriter import Workbook

            with Workbook(path) as book:
                sheet = book.add_worksheet()
                for number, cells in enumerate([rows[0], *(row.values() for row in rows)]):
                    sheet.write_row(number, 0, list(cells))
        elif path.suffix == ".parquet":
            pq.write_table(pa.Table.from_pylist(rows), path)
        else:
            path.write_text("".join(json.dumps(row) + "\n" for row in rows))
        return str(path)

    def questions(self, name: str = "questions.jsonl", size: int | None = None, before: str = "") -> str:
        """A table that needs no template."""
        rows = self.rows(name, size)
        return self.table(
            name, [{"question": before + row["message"], "answer": row["team"]} for row in rows]
        )

    def pairs(self) -> str:
        rows = [(row["message"], row["team"]) for row in self.rows("pairs")]
        return self.table(
            "pairs.jsonl", [{"prompt": a, "chosen": f"{b} {b}", "rejected": b} for a, b in rows]
        )

    @property
    def model(self) -> str:
        from tests.conftest import build_tiny_model

        if not (path := self.directory.parent / "model").exists():
            build_tiny_model(path)
        return str(path)

    def settings(self, name: str, **changes: Any) -> dict[str, Any]:
        """Those of a run that samples, and needs no model before training."""
        return {
            "name": name,
            "model": "fake",
            "prompts": {"train": {"path": self.questions()}},
            "sample": {"engine": "fake", "num_candidates": NUM_CANDIDATES, "max_tokens": MAX_TOKENS},
            "reward": REWARD,
            "select": {"num_accepted": 4},
            "compute": {"runner": "local"},
        } | changes

    def file(self, settings: dict[str, Any]) -> Path:
        path = self.directory / f"{settings['name']}.yaml"
        path.write_text(json.dumps(settings))
        return path

    def sampled_run(self) -> str:
        """The directory of a run with samples, scores and pairs."""
        return str(rayflow.run(self.settings("sampled"), until="select", quiet=True).folder)

    def night(self, name: str) -> dict[str, Any]:
        """The settings of a nightly table, which has `size` rows and a file of 50 new rows for January 2."""
        self.questions(f"{name}-2026-01-01.jsonl")
        self.questions(f"{name}-2026-01-02.jsonl", 50)
        prompts = {"train": {"path": str(self.directory / f"{name}-{{date}}.jsonl")}}
        settings = self.settings(name, prompts=prompts, refresh={"missing": "keep"})
        rayflow.refresh(settings, date="2026-01-01", quiet=True)
        return settings
