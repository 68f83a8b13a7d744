"""Labelled pairs out of any source, and what a judge has said of each.

A row with more than 16 pairs gives 16, sampled with the seed.
"""

from __future__ import annotations

import itertools
from collections import Counter
from dataclasses import dataclass, field, replace

import numpy as np

from rayflow.config import PromptSource
from rayflow.core.rows import Example, Failure
from rayflow.core.seeds import rng
from rayflow.errors import DataError
from rayflow.models.chat.reasoning import answer_in
from rayflow.models.chat.template import ChatOptions
from rayflow.sources.read import read

MAX_PAIRS = 16
"""Of one row. A group of 64 scored responses would give 2,016."""
_MAX_UNUSABLE = 10_000
NO_PAIR = "no labelled pair"


@dataclass(frozen=True, kw_only=True)
class PairResult:
    """One labelled pair as it was judged: a line of `pairs.jsonl`. A number is None where it does not apply.

    Attributes:
        id: of the data's row.
        prompt_id: of its prompt, which other rows may share.
        chosen, rejected: indices into the row's responses.
        chosen_length, rejected_length: in characters.
        margin: positive where the judge agrees with the label; None where it gave no verdict.
        chosen_score, rejected_score: a pointwise reward's.
        likeliest_margin: the margin by the likeliest labels, from the same pass.
        shown_first, shown_second: a pairwise judge's preference for the chosen response in each position, in [0, 1].
        reason: why there is no verdict.
        failed: the reward raised an error; the next call tries the row again.
    """

    id: str
    prompt_id: str
    chosen: int
    rejected: int
    chosen_length: int
    rejected_length: int
    margin: float | None = None
    chosen_score: float | None = None
    rejected_score: float | None = None
    likeliest_margin: float | None = None
    shown_first: float | None = None
    shown_second: float | None = None
    reason: str = ""
    failed: bool = False


@dataclass
class LabelledRows:
    """The first rows of a source that have pairs.

    Attributes:
        unusable: the other rows before the last of them, by reason.
        has_more: whether the limit has left rows out.
    """

    rows: list[Example] = field(default_factory=list)
    unusable: Counter[str] = field(default_factory=Counter)
    has_more: bool = False


def labelled_rows(source: PromptSource, limit: int, seed: int) -> LabelledRows:
    """Rows with pairs, or with scores that give pairs; their responses are without thoughts, as a reward gets them.

    Raises:
        DataError: there is none.
    """
    found, example, thoughts = LabelledRows(), "", ChatOptions().thoughts
    for row in read(source, Example):
        if isinstance(row, Example) and (pairs := _pairs_of(row, seed)):
            if len(found.rows) == limit:
                found.has_more = True
                break
            answers = tuple(answer_in(text, thoughts, row.prompt or "") for text in row.responses)
            found.rows.append(
                replace(row, responses=row.responses if row.several_turns else answers, pairs=pairs)
            )
            continue
        found.unusable[row.reason if isinstance(row, Failure) else NO_PAIR] += 1
        example = example or (f" The first: {row.detail.rstrip('.')}." if isinstance(row, Failure) else "")
        if not found.rows and found.unusable.total() >= _MAX_UNUSABLE:
            break
    if not found.rows:
        reasons = ", ".join(f"{number:,} {reason}" for reason, number in found.unusable.most_common())
        raise DataError(
            f"{source.name} holds no labelled pairs ({reasons or 'no rows'}).{example} A row needs a chosen and a "
            "rejected response, a winner, or scores; `rayflow data` shows how its columns are read."
        )
    return found


def _pairs_of(row: Example, seed: int) -> tuple[np.ndarray, ...]:
    pairs = row.pairs or tuple(
        np.array(pair, np.int32)
        for pair in itertools.permutations(range(len(row.rewards)), 2)
        if row.rewards[pair[0]] > row.rewards[pair[1]]
    )
    if len(pairs) <= MAX_PAIRS:
        return pairs
    drawn = rng(seed, "pairs", row.prompt_id).choice(len(pairs), MAX_PAIRS, replace=False)
    return tuple(pairs[index] for index in sorted(drawn))
