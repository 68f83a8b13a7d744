"""The `evaluation_fraction` that holds out the intended number of a table's prompts."""

from __future__ import annotations

import heapq
import math

from rayflow.config import PromptSource
from rayflow.core.rows import Prompt
from rayflow.sources.read import read, split_keys

_FEWEST, _MOST, _PER_LABEL = 30, 500, 4
_MAX_COUNTED = 50_000
"""Rows. In a larger table, chance changes the 500 held-out prompts by about 5%."""


def evaluation_fraction(source: PromptSource, num_rows: int, num_labels: int) -> float:
    """For a tenth of the prompts, within bounds on their number; at most a fifth.

    The split is by hash, so a tenth of 300 can be 22. The border is put between the hashes of this table.
    """
    if num_rows > _MAX_COUNTED:
        return float(f"{_MOST / num_rows:.2g}")
    keys = split_keys(source)
    fractions = [1 - keys.position(row) for row in read(source, Prompt) if isinstance(row, Prompt)]
    total = len(fractions)
    wanted = max(1, round(min(max(total / 10, _FEWEST, _PER_LABEL * num_labels), _MOST, total / 5)))
    if source.partly_labelled:  # only rows without an answer are held out, and the rounds need some too
        wanted = max(1, min(wanted, sum(each < 1 for each in fractions) // 3))
    last = max(heapq.nsmallest(wanted, fractions), default=1.0)
    following = min((each for each in fractions if each > last), default=last)
    rounded = (math.ceil(last * 10**digits) / 10**digits for digits in range(2, 12))
    return next((each for each in rounded if each < following), 0.2)
