"""Everything that a reward model learns from, in one stream: pairs, rankings, and ratings of single responses.

The loss of a single rating is the binary cross-entropy of the score. The evaluation pairs a good response with a bad
response to another prompt, so chance is 50% however rare the bad ones are.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

from rayflow.core.rows import SOURCE_COLUMN, Example, Failure, GivenPrompt, Prompt
from rayflow.models.chat.episode import episodes_of
from rayflow.sources.columns.resolution import Resolutions
from rayflow.sources.logs.pairs import rated_pairs
from rayflow.sources.logs.reader import LogReader
from rayflow.sources.options import PromptSource
from rayflow.sources.read import datasets_of, is_rated_log, read
from rayflow.sources.row_reader import Look, ignore

EVALUATION_COLUMN = "from_evaluation"
"""True in a row that `human import` made from a run's evaluation prompts."""
_FIRST_ROWS = 10_000


def read_preferences(
    source: PromptSource,
    look: Look = ignore,
    taken: Counter[str] | None = None,
    takes_single: bool = False,
    resolutions: Resolutions | None = None,
) -> Iterator[Any]:
    """An `Example` or a `Failure` for each row. Each dataset of a mix is read as pairs, or as a rated log.

    With `takes_single`, rated responses without a pair are kept (see `rated_pairs`).
    """

    logs = [part for part in datasets_of(source) if is_rated_log(part)]
    middles = _middles(log for log in logs if takes_single)

    def of_log(log: PromptSource, taken: Counter[str] | None = None) -> Iterator[Example | Failure]:
        return rated_pairs(
            read(log, GivenPrompt, look, taken, resolutions=resolutions),
            lambda row: middles.get(row.columns.get(SOURCE_COLUMN) if log.mix else log.task),
        )

    if logs == datasets_of(source):  # together, since a prompt's responses may be in several files
        return of_log(source, taken)
    return read(
        source,
        Example,
        look,
        taken,
        own_reader=lambda part: of_log(part) if part in logs else None,
        resolutions=resolutions,
    )


def is_evaluation_prompt(row: Prompt) -> bool:
    """See `EVALUATION_COLUMN`."""
    return EVALUATION_COLUMN in row.metadata and str(row.columns.get(EVALUATION_COLUMN)).lower() == "true"


def has_training_prompts(source: PromptSource) -> bool:
    """Whether any dataset has rows beside ratings of evaluation prompts."""
    for part in datasets_of(source):
        rows = (row for row in islice(read(part, Prompt), _FIRST_ROWS) if isinstance(row, Prompt))
        if is_rated_log(part) or not all(map(is_evaluation_prompt, rows)):
            return True
    return False


def _middles(logs: Iterable[PromptSource]) -> dict[str | None, float]:
    """By task, the middle between the lowest and the highest rating: thumbs and stars have different scales."""
    ratings = defaultdict[str | None, set[float]](set)
    for log in logs:
        rows = (row for _, row in LogReader(log, ignore) if isinstance(row, Prompt))
        episodes = (each for row in rows for each in episodes_of(row.metadata))
        ratings[log.task].update(each.reward for each in episodes if each.reward is not None)
    return {task: (min(each) + max(each)) / 2 for task, each in ratings.items() if len(each) > 1}
