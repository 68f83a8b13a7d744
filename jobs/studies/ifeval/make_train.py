"""Writes train.jsonl: python -m jobs.studies.ifeval.make_train

The texts are those of jobs/prompts/constraints.toml. A prompt has up to three constraints that edits.py can meet, or
one that the policy has to meet by itself.
"""

from __future__ import annotations

import json
from pathlib import Path
from random import Random
from typing import Any

from jobs.prompts.make_constraints import TEXTS, _constraint, _fits
from jobs.studies.ifeval.edits import EDITS

NUM_PROMPTS = 864
WEIGHTS = {"no_comma": 4, "english_lowercase": 3, "quotation": 3, "nth_paragraph_first_word": 0}
WEIGHTS |= dict.fromkeys(("english_capital", "end_checker", "repeat_prompt", "two_responses"), 2)
WEIGHTS |= dict.fromkeys(("number_highlighted_sections", "number_bullet_lists", "json_format"), 2)
"""Each kind's share of the prompts; 1 for the others."""


def rows() -> list[dict[str, Any]]:
    """The kinds take turns to be drawn first."""
    rng, own, made = Random(0), TEXTS["train"], []
    names = [name for name in TEXTS["constraints"] for _ in range(WEIGHTS.get(name.partition(":")[2], 1))]
    editable = [name for name in names if name.partition(":")[2] in EDITS]
    for index in range(NUM_PROMPTS):
        topic = rng.choice(" ".join(own["topics"].split()).split(", "))
        request, chosen = rng.choice(own["requests"]).format(topic), [names[index % len(names)]]
        if rng.random() < 0.3:
            request = " ".join(rng.sample([request, rng.choice(own["contexts"])], 2))
        for name in rng.sample(editable, rng.choice((0, 1, 1, 2)) if chosen[0] in editable else 0):
            chosen += [name] * _fits(name, chosen)
        wordings, arguments = zip(*(_constraint(name, request, "train", rng) for name in chosen), strict=True)
        parts = [request, " ".join(wordings)]
        if "combination:repeat_prompt" not in chosen and rng.random() < 0.15:
            parts.reverse()
        made.append(
            {
                "messages": [{"role": "user", "content": rng.choice((" ", " ", "\n", "\n\n")).join(parts)}],
                "draft_prompt": request,
                "topic": topic,
                "instruction_id_list": chosen,
                "kwargs": list(arguments),
            }
        )
    return made


if __name__ == "__main__":
    lines = "".join(json.dumps(row) + "\n" for row in rows())
    Path(__file__).with_name("train.jsonl").write_text(lines, encoding="utf-8")
