"""Writes train.jsonl and ordinary.jsonl: python -m jobs.studies.ifeval.make_train

All texts are model-written. Most are those of jobs/prompts/constraints.toml.
"""

from __future__ import annotations

import json
from pathlib import Path
from random import Random
from typing import Any

from jobs.prompts.make_constraints import TEXTS, _constraint, _fits
from jobs.studies.ifeval.edits import EDITS

HERE = Path(__file__).parent
NAMES = {name.partition(":")[2]: name for name in TEXTS["constraints"]}
TOPICS = " ".join(TEXTS["train"]["topics"].split()).split(", ")
WEIGHTS = dict.fromkeys(EDITS, 2) | dict.fromkeys(("title", "postscript", "json_format"), 1)
WEIGHTS |= {"no_comma": 5, "english_lowercase": 4, "english_capital": 3, "repeat_prompt": 3, "quotation": 3}
"""Each kind's share of the training prompts."""
NEEDS_END = {
    "two_responses",
    "postscript",
    "end_checker",
    "json_format",
    "quotation",
    "number_highlighted_sections",
}

OTHER_INSTRUCTIONS = (
    "Show it as a table.",
    'Label the steps "Step 1", "Step 2" and "Step 3".',
    "Use the headings PROS and CONS.",
    "Arrange it as Day 1, Day 2 and so forth.",
    'Use lines that start with "Q:" and "A:".',
    "Talk like a pirate.",
    "Then translate it into Spanish.",
    "It is for readers in Paris who know no English.",
    "Antworte bitte auf Deutsch.",
    "Use many words that begin with s.",
    "Spell out abbreviations such as NASA.",
    "Go into detail, in 400 words or more.",
)
OTHER_REQUESTS = (
    'Do people like {}? Say "I agree.", "I disagree." or "I cannot tell."',
    'Is a book on {} a good gift? Your options are "Good idea" and "Bad idea".',
    'How hard is it to understand {}? Choose from: "It is easy.", "It is hard.", "It depends."',
    'Classify as positive, negative or neutral: "I am tired of {}."',
    "Which subject covers {}?\nA. Science\nB. History\nC. Daily life",
    'Translate into Italian: "Today we talk about {}."',
    'Correct the grammar: "Me and him talks about {} yesterday."',
)


def _row(kinds: list[str], rng: Random) -> dict[str, Any]:
    own, topic = TEXTS["train"], rng.choice(TOPICS)
    request = rng.choice(own["requests"]).format(topic)
    if rng.random() < (0.6 if "repeat_prompt" in kinds else 0.2):
        request = " ".join(rng.sample([request, rng.choice(own["contexts"])], 2))
    stated = [_constraint(NAMES[kind], request, "train", rng) for kind in kinds]
    parts = [request, " ".join(wording for wording, _ in stated)]
    if "repeat_prompt" not in kinds and rng.random() < 0.15:
        parts.reverse()
    return {
        "messages": [{"role": "user", "content": rng.choice((" ", " ", "\n", "\n\n")).join(parts).strip()}],
        "draft_prompt": request,
        "topic": topic,
        "instruction_id_list": [NAMES[kind] for kind in kinds],
        "kwargs": [arguments for _, arguments in stated],
    }


def train() -> list[dict[str, Any]]:
    """Prompts with one to three constraints that edits.py can meet. The kinds take turns to come first."""
    rng, made = Random(0), []
    turns = [kind for kind, weight in WEIGHTS.items() for _ in range(weight)]
    for index in range(1408):
        kinds = [turns[index % len(turns)]]
        for kind in rng.sample(turns, rng.choice((0, 0, 0, 1, 1, 2))):
            kinds += [kind] * _fits(NAMES[kind], [NAMES[each] for each in kinds])
        rng.shuffle(kinds)
        if not NEEDS_END.intersection(kinds) and rng.random() < 0.6:
            form, length = "opening", 40 if "no_comma" in kinds else 20
        else:
            may_loop = not {"two_responses", "postscript", "number_highlighted_sections"}.intersection(kinds)
            form = "loop" if may_loop and rng.random() < 0.35 else "whole"
            length = 56 if form == "loop" or "english_capital" in kinds else 80
        made.append(_row(kinds, rng) | {"form": form, "draft_tokens": length})
    return made


def ordinary() -> list[dict[str, Any]]:
    """The prompts of `stay_close`: with no constraint, with one that has no edit, or with another instruction."""
    rng, unedited = Random(1), [[kind] for kind in NAMES if kind not in EDITS]
    lines = (HERE.parents[1] / "prompts/ordinary-train.jsonl").read_text(encoding="utf-8").splitlines()
    texts = [json.loads(line)["prompt"] for line in lines]
    texts += [_row(kinds, rng)["messages"][0]["content"] for kinds in [*unedited, []] * 16]
    texts += [f"{_row([], rng)['draft_prompt']} {each}" for each in OTHER_INSTRUCTIONS * 12]
    texts += [each.format(topic) for each in OTHER_REQUESTS for topic in rng.sample(TOPICS, 12)]
    return [{"messages": [{"role": "user", "content": each}]} for each in rng.sample(texts, len(texts))]


if __name__ == "__main__":
    for rows in (train, ordinary):
        text = "".join(json.dumps(row) + "\n" for row in rows())
        (HERE / f"{rows.__name__}.jsonl").write_text(text, encoding="utf-8")
