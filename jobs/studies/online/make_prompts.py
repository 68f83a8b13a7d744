"""Writes the study's prompts into a directory: python make_prompts.py DIR

A prompt asks for a sentence about a topic, with one of six constraints. Two of them oppose each other. Held-out prompts
share no topic, request, word or wording with the training prompts. All texts are model-written.
"""

from __future__ import annotations

import json
import runpy
import sys
from pathlib import Path
from random import Random
from typing import Any

DEMO = runpy.run_path(str(Path(__file__).parents[2] / "prompts/make_instructions.py"))
SPLITS = DEMO["TRAIN"], DEMO["HELD_OUT"]
KEYWORDS = (
    "ancient gentle secret golden quiet journey morning wonder strong dream bright home",
    "silver famous patient winter memory simple heavy friend curious story shadow",
)
LENGTH = "length_constraints:number_words"
# The instruction's id and arguments, then its training and held-out wordings.
KINDS: dict[str, tuple[str, dict[str, Any], tuple[tuple[str, ...], ...]]] = {
    "title": (DEMO["TITLE"], {}, tuple(each.wordings[DEMO["TITLE"]] for each in SPLITS)),
    "first word": (
        DEMO["FIRST_WORD"],
        {"num_paragraphs": 1, "nth_paragraph": 1},
        tuple(each.wordings[DEMO["FIRST_WORD"]] for each in SPLITS),
    ),
    "keyword": (
        "keywords:existence",
        {},
        (
            (
                'Include the word "{word}".',
                'Your answer must contain "{word}".',
                'Use the word "{word}" in it.',
            ),
            ('Make sure that "{word}" appears.', 'Work in the word "{word}".', 'It has to mention "{word}".'),
        ),
    ),
    "no commas": (
        "punctuation:no_comma",
        {},
        (
            ("Do not use any commas.", "Your answer must have no commas.", "Write it without commas."),
            ("Avoid commas entirely.", "Commas are not allowed.", "Leave out all commas."),
        ),
    ),
    "short": (
        LENGTH,
        {"relation": "less than", "num_words": 17},
        (
            (
                "Use at most 16 words.",
                "Your answer must be under 17 words.",
                "Keep it short: 16 words or fewer.",
            ),
            ("Do not exceed 16 words.", "The limit is 16 words.", "Be brief, with no more than 16 words."),
        ),
    ),
    "long": (
        LENGTH,
        {"relation": "at least", "num_words": 28},
        (
            (
                "Use at least 28 words.",
                "Your answer must be over 27 words.",
                "Make it long: 28 words or more.",
            ),
            (
                "It must be longer than 27 words.",
                "The minimum is 28 words.",
                "Be detailed, with at least 28 words.",
            ),
        ),
    ),
}


def rows(num_prompts: int, side: int, topics: slice = slice(None)) -> list[dict[str, Any]]:
    """Distinct prompts in which the kinds take turns. `side` is 0 for training prompts and 1 for held-out ones."""
    split, draw, found = SPLITS[side], Random(0), dict[str, dict[str, Any]]()
    names = " ".join(split.topics.split()).split(", ")[topics]
    while len(found) < num_prompts:
        kind = list(KINDS)[len(found) % len(KINDS)]
        instruction, arguments, wordings = KINDS[kind]
        topic = draw.choice(names)
        noun, word = (
            topic.partition(" ")[2],
            draw.choice(KEYWORDS[side].split() if kind == "keyword" else split.first_words),
        )
        constraint = draw.choice(wordings[side]).format(word=word, title=f"the {noun}".title())
        text = f"{draw.choice(split.requests).format(topic)} {constraint}"
        own = {"keyword": {"keywords": [word]}, "first word": {"first_word": word}}.get(kind, {})
        found[text] = {
            "messages": [{"role": "user", "content": text}],
            "topic": noun,
            "instruction_id_list": [instruction],
            "kwargs": [arguments | own],
        }
    return list(found.values())


def write(directory: Path) -> None:
    """Validation and test prompts have different topics."""
    files = {
        "train": rows(1200, 0),
        "validation": rows(192, 1, slice(16)),
        "test": rows(402, 1, slice(16, None)),
    }
    directory.mkdir(parents=True, exist_ok=True)
    for name, content in files.items():
        (directory / f"{name}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in content))


if __name__ == "__main__":
    write(Path(sys.argv[1]))
