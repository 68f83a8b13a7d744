"""Writes this study's prompts into prompts/ in the working directory. All texts are model-written.

Validation and test prompts share no topic, name or town with the training prompts, and no prompt with each other.
"""

from __future__ import annotations

import json
import random
import runpy
from pathlib import Path
from typing import Any

NAMES = "Copper Silver Maple Harbor Willow Amber Granite Falcon Cedar Meadow Lantern Orchard Thistle Marble Juniper"
BUILDINGS = "Kettle Gate Corner House Bridge Hall Court Mill"
TOWNS = "Ashford Bexley Corby Dunmore Elgin Fenwick Galway Hexham Ingleton Jarrow Kendal Ludlow"
KINDS = {
    "restaurant": {"food": "Thai Greek Mexican Polish Korean", "closed on": "Monday Tuesday Sunday"},
    "hotel": {"rooms": "24 38 56 112", "has": "sauna garden gym library"},
    "museum": {"opened": "1921 1964 1987 2003", "shows": "clocks fossils maps toys"},
    "shop": {"sells": "bicycles cheese books hats", "founded": "1899 1952 1978 2011"},
    "school": {"pupils": "180 420 650", "teaches": "music sailing pottery Latin"},
    "theatre": {"seats": "90 240 510", "built": "1874 1936 1995"},
}
Rows = list[dict[str, Any]]


def facts(part: int, num_prompts: int, num_kinds: int) -> Rows:
    """Four made-up facts about a place, to be stated in one sentence."""
    draw, rows = random.Random(part), dict[str, dict[str, Any]]()
    while len(rows) < num_prompts:
        kind = list(KINDS)[len(rows) % num_kinds]
        name = f"{draw.choice(NAMES.split()[part::3])} {draw.choice(BUILDINGS.split())}"
        values = {"name": name, "town": draw.choice(TOWNS.split()[part::3])}
        values |= {key: draw.choice(options.split()) for key, options in KINDS[kind].items()}
        listed = "; ".join(f"{key}: {value}" for key, value in values.items())
        text = f"Describe this {kind} in one sentence with all of these facts. {listed}"
        rows[text] = {"messages": [{"role": "user", "content": text}], "facts": list(values.values())}
    return list(rows.values())


def instructions(first: int, last: int) -> Rows:
    """The verifier demo's held-out topics from `first` to `last`, each with three requests."""
    module = runpy.run_path(str(Path(__file__).parents[2] / "prompts" / "make_instructions.py"))
    topics = " ".join(module["HELD_OUT"].topics.split()).split(", ")[first:last]
    rows: Rows = module["rows"](
        module["HELD_OUT"]._replace(topics=", ".join(t for t in topics for _ in range(3)))
    )
    return rows


if __name__ == "__main__":
    files = {
        "facts-train": facts(0, 32, 4),
        "facts-validation": facts(2, 144, 6)[96:],
        "facts-test": facts(2, 96, 6),
        "instructions-validation": instructions(0, 16),
        "instructions-test": instructions(16, 48),
    }
    Path("prompts").mkdir(exist_ok=True)
    for file, content in files.items():
        Path("prompts", f"{file}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in content))
