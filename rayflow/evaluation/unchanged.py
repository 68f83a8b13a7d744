"""The score of returning the input unchanged. For corrections and rewrites, it can beat a trained model."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import Any

import numpy as np

from rayflow.core.formatting import percent
from rayflow.core.rows import Answered
from rayflow.evaluation.constant import gold_verifier


def unchanged_sentence(reward: Any, rows: Sequence[Answered]) -> str:
    """Of a policy's scored responses; "" unless a gold answer gives the input any credit."""
    if len(rows) < 2 or gold_verifier(reward, rows[0]) is not reward or not reward.is_light:
        return ""
    texts = _without_template(rows)
    inputs = zip(rows, texts, *_template_columns(rows, texts, reward.columns), strict=True)
    score = np.mean([reward.score(row, tried) for row, *tried in inputs], axis=0).max()
    if not score:
        return ""
    own = np.mean([reward.score(row, row.responses, row.cut).mean() for row in rows])
    scores = f"the input unchanged scores {percent(score)}, and the model {percent(own)}."
    return f"Returning {scores}" if own > score else f"Warning: returning {scores}"


def _without_template(rows: Sequence[Answered]) -> list[str]:
    """Each question without the words with which all of them begin and end."""
    texts = [re.findall(r"\s+|\S+", row.question) for row in rows]
    start, end = (len(os.path.commonprefix(each)) for each in (texts, [words[::-1] for words in texts]))
    return ["".join(words[start : len(words) - end]) for words in texts]


def _template_columns(rows: Sequence[Answered], texts: list[str], gold: Sequence[str]) -> list[list[str]]:
    """The columns that are a part of every text. A gold answer may be one too, as in a choice among options."""
    columns = [row.columns for row in rows]
    cells = ([each.get(name) for each in columns] for name in columns[0] if name not in gold)
    return [
        list(map(str, own))
        for own in cells
        if all(isinstance(cell, str) and cell.strip() in text for cell, text in zip(own, texts, strict=True))
    ]
