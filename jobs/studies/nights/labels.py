"""Five nights of a classifier from `rayflow init --data`, and one training on all their rows.

Call it in an empty directory. It resumes. See rayflow/docs/evidence.md.

The rows are from banking77 (Casanueva et al. 2020, CC BY 4.0). The first model learns 100 rows with ten labels. From
day 3 the rows have five more labels, which the template does not list.
"""

from __future__ import annotations

import argparse
import csv
import json
import random
from contextlib import chdir
from pathlib import Path
from typing import Any

from compare import difference

import rayflow
from rayflow.config import PromptSource
from rayflow.sources.files.locate import read_rows
from rayflow.starts.project import write_project
from rayflow.starts.table import Table

Rows = list[dict[str, Any]]
NUM_FIRST, NUM_DAILY, NUM_OLD, NUM_NEW = 100, 75, 10, 5
DAYS = [f"2026-11-{day:02d}" for day in range(1, 6)]
PROJECTS = {"nights": "first.csv", "one-run": "all.csv"}
MODELS = {
    "nights": "nights/runs/nights-nightly",
    "last-night": f"nights/runs/nights-nightly/trained/version-{len(DAYS)}",
    "one-run": "one-run/runs/one-run",
}
LOCAL = {"compute.runner": "local"}


def rows_of(path: str | Path) -> Rows:
    return [row.values for row in read_rows(PromptSource(path=str(path)))]


def write_csv(path: Path, rows: Rows) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([rows[0], *(row.values() for row in rows)])


def write_projects(train: Rows, test: Rows) -> None:
    """The first table and two days have ten labels. Three more days have fifteen."""
    generator = random.Random(0)
    labels = generator.sample(sorted({row["category"] for row in train}), NUM_OLD + NUM_NEW)
    left, tables = generator.sample(train, len(train)), []
    for number, size in enumerate([NUM_FIRST, *[NUM_DAILY] * len(DAYS)]):
        known = labels[:NUM_OLD] if number < 3 else labels
        tables.append(generator.sample([row for row in left if row["category"] in known], size))
        left = [row for row in left if row not in tables[-1]]
    write_csv(Path("first.csv"), tables[0])
    write_csv(Path("all.csv"), [row for table in tables for row in table])
    for day, table in zip(DAYS, tables[1:], strict=True):
        write_csv(Path("nights", "days", f"{day}.csv"), table)
    for name, table_name in PROJECTS.items():
        write_project(Path(name), None, Table(table_name, "What does the customer want? {text}", "category"))
    ages = {label: "old" if place < NUM_OLD else "new" for place, label in enumerate(labels)}
    write_csv(
        Path("test.csv"), [row | {"age": ages[row["category"]]} for row in test if row["category"] in ages]
    )


def run_nights() -> None:
    with chdir("nights"):
        rayflow.run("run.yaml", LOCAL, until="train")
        for day in DAYS:
            rayflow.refresh("night.yaml", LOCAL, date=day)


def compare() -> None:
    right: dict[str, dict[str, list[float]]] = {}
    for name, source in MODELS.items():
        for row in rows_of(str(rayflow.generate(source, "test.csv", f"{name}.csv"))):
            for age in (row["age"], "all"):
                right.setdefault(age, {}).setdefault(name, []).append(
                    float(row["response"] == row["category"])
                )
    results = {
        age: {
            name: {"accuracy": sum(each) / len(each), "minus one run": difference(each, own["one-run"])}
            for name, each in own.items()
        }
        for age, own in right.items()
    }
    print(json.dumps(results, indent=1))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("train", type=Path, help="banking77's train.csv")
    parser.add_argument("test", type=Path, help="banking77's test.csv")
    steps = (*PROJECTS, "compare")
    parser.add_argument("--steps", nargs="+", choices=steps, default=steps)
    arguments = parser.parse_args()
    if not Path("test.csv").exists():
        write_projects(rows_of(arguments.train), rows_of(arguments.test))
    if "nights" in arguments.steps:
        run_nights()
    if "one-run" in arguments.steps:
        with chdir("one-run"):
            rayflow.run("run.yaml", LOCAL, until="train")
    if "compare" in arguments.steps:
        compare()


if __name__ == "__main__":
    main()
