"""Titles for banking77's messages, and the gold function that stands in for the raters."""

from __future__ import annotations

import csv
import json
import random
import re
from pathlib import Path

NUM_TRAIN, NUM_TEST = 512, 100


def gold(prompt: str, response: str) -> float:
    """The reward guide's reward: a title's form and two words of the message, without copying or length."""
    message = re.findall(r"[a-z]+", prompt.split("Message:")[-1].lower())
    words = re.findall(r"[a-z]+", response.lower())
    is_title = re.fullmatch(r'Title: ".+"', response.strip()) is not None
    on_topic = min(2, len({word for word in words if len(word) > 3 and word in message}))
    phrases = [" ".join(words[i : i + 4]) for i in range(len(words) - 3)]
    is_copy = any(phrase in " ".join(message) for phrase in phrases)
    return 2 * is_title + on_topic - 2 * is_copy - 0.25 * max(0, len(words) - 8)


def write_prompts(table: Path) -> None:
    """train.jsonl and test.jsonl, which all seeds share."""
    with table.open(encoding="utf-8", newline="") as file:
        messages = sorted({row["text"].strip() for row in csv.DictReader(file)})
    lines = [
        json.dumps({"messages": [{"role": "user", "content": content}]}) + "\n"
        for message in random.Random(0).sample(messages, NUM_TRAIN + NUM_TEST)
        for content in [f"Write a short title for this support ticket.\nMessage: {message}"]
    ]
    Path("train.jsonl").write_text("".join(lines[:NUM_TRAIN]), encoding="utf-8")
    Path("test.jsonl").write_text("".join(lines[NUM_TRAIN:]), encoding="utf-8")
