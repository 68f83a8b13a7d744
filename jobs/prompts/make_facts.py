"""Writes the quickstart's prompts: python jobs/prompts/make_facts.py

A prompt states four facts about a made-up place, in four sentences. The held-out prompts share no name, town or value
with the training prompts, and half of them are about other kinds of place. All texts are model-written.
"""

from __future__ import annotations

import json
import random
from pathlib import Path
from typing import Any

NAMES = """Copper Silver Maple Harbor Willow Amber Granite Falcon Cedar Meadow Lantern Orchard Thistle Marble Juniper
Heron Birch Otter Raven Clover Saffron Ivory Bramble Linden"""
BUILDINGS = "Gate Corner House Bridge Hall Court Mill Yard"
TOWNS = """Ashford Bexley Corby Dunmore Elgin Fenwick Galway Hexham Ingleton Jarrow Kendal Ludlow Malton Newark Oakham
Penrith Ripon Selby Thirsk Whitby"""
YEARS = "1874 1899 1921 1936 1952 1964 1978 1987 1995 2003"
COUNTS = "24 38 45 56 72 90 112 180 240 320"
KINDS = {
    "restaurant": {"It serves {} food.": "Thai Greek Mexican Polish Korean Cuban", "It opened in {}.": YEARS},
    "hotel": {"It has {} rooms.": COUNTS, "It has a {}.": "sauna garden gym library terrace pool"},
    "museum": {"It opened in {}.": YEARS, "It shows {}.": "clocks fossils maps toys coins masks"},
    "shop": {"It sells {}.": "bicycles cheese books hats lamps carpets", "It was founded in {}.": YEARS},
    "school": {"It has {} pupils.": COUNTS, "It teaches {}.": "music sailing pottery Latin chess drama"},
    "farm": {"It grows {}.": "apples barley onions cherries beans oats", "It has {} sheep.": COUNTS},
    "theater": {"It has {} seats.": COUNTS, "It was built in {}.": YEARS},
    "factory": {"It makes {}.": "shoes pianos candles soap rope bricks", "It employs {} people.": COUNTS},
}


def rows(num_prompts: int, num_kinds: int, half: int) -> list[dict[str, Any]]:
    """Prompts about the first kinds of place, from the even or the odd entries of each list."""
    draw, found = random.Random(half), dict[str, dict[str, Any]]()
    while len(found) < num_prompts:
        kind = list(KINDS)[len(found) % num_kinds]
        name = f"{draw.choice(NAMES.split()[half::2])} {draw.choice(BUILDINGS.split())}"
        facts = {"It is in {}.": draw.choice(TOWNS.split()[half::2])}
        facts |= {sentence: draw.choice(values.split()[half::2]) for sentence, values in KINDS[kind].items()}
        text = " ".join([f"{name} is a {kind}.", *(each.format(value) for each, value in facts.items())])
        found[text] = {
            "messages": [{"role": "user", "content": text}],
            "instruction_id_list": ["keywords:existence"],
            "kwargs": [{"keywords": [name, *facts.values()]}],
        }
    return list(found.values())


# Only the held-out rows have the columns of the check.
FILES = {
    "facts-train.jsonl": [{"messages": row["messages"]} for row in rows(24, 4, 0)],
    "facts-eval.jsonl": rows(96, 8, 1),
}

if __name__ == "__main__":
    for file, content in FILES.items():
        Path(__file__).with_name(file).write_text("".join(json.dumps(row) + "\n" for row in content))
