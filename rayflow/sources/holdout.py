"""Which rows stay together when a dataset is split for evaluation or validation.

The first user message decides a row's side, ignoring case and spacing. Greetings and few-shot turns that are common
in a file's first 2,000 rows are skipped. `split_by` lets a column decide instead, also for validation.
With `partly_labelled`, a key that any row with a target has is on the training side.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from functools import cached_property, partial
from itertools import islice, pairwise

from rayflow.core.ids import prompt_id
from rayflow.core.rows import Failure, Prompt
from rayflow.models.chat.episode import EPISODES_COLUMN, episodes_of
from rayflow.sources.base import OTHER_SPLIT
from rayflow.sources.dedup import IdSet, normalized
from rayflow.sources.files.shared_rows import notes
from rayflow.sources.options import SplitRule

UNIT_COLUMN = "__unit__"
"""The key of `Prompt.columns` that holds the row's value of `split_by`."""
IN_OTHER_UNIT = "duplicate of a prompt in another split"
SAMPLE_ROWS = 2000
"""The first prompts of a dataset, which show its common messages. Appended rows then move no prompt."""
_LABELLED = "\0labelled"
"""The key of all rows that `partly_labelled` keeps for training. Its hash is 0."""
_MAX_KNOWN = 500_000
"""Hashes that the checks keep: about 50 MB."""
_COMMON_FRACTION, _FEWEST, _MOST = 0.05, 4, 20
"""A message is common if this fraction of the conversations continues after it, within these bounds on their number."""


class SplitKeys:
    """The text by which a row is assigned to a split: its unit, or its first user message that is not common.

    Args:
        rule: with "exact", the first user message counts as it is written.
        samples: gives the rows of each dataset. It is called once a conversation has several user messages.
    """

    def __init__(self, rule: SplitRule, samples: Callable[[], Iterable[Iterable[Prompt | Failure]]]) -> None:
        self._rule, self._samples = rule, samples
        self._labelled: IdSet | None = None

    def keep_labelled(self) -> None:
        """Read all rows, and put those with a target on the training side, each with the other rows of its key."""
        self._labelled = IdSet()
        for rows in self._samples():
            for row in rows:
                if isinstance(row, Prompt) and row.target:
                    self._labelled.add(_digest(self._own_key(row)))

    def key(self, row: Prompt) -> str:
        """Rows with one key stay together."""
        key = self._own_key(row)
        return _LABELLED if self._labelled is not None and _digest(key) in self._labelled else key

    def position(self, row: Prompt) -> float:
        """The hash of the row's key."""
        turns, metadata = row.messages, row.metadata or ""
        if UNIT_COLUMN not in metadata and EPISODES_COLUMN not in metadata:
            if not turns and row.prompt is not None:
                return self.position_of_question(row.prompt)
            if len(turns) == 1 and turns[0]["role"] == "user":
                return self.position_of_question(turns[0]["content"])
        return position_of(self.key(row))

    def position_of_question(self, text: str) -> float:
        """`position` of a row that has only this message. The checks ask for each row once for every split."""
        known = notes((SplitKeys, self._rule, self._labelled))
        if (position := known.get(hash(text))) is None:
            key = text if self._rule == "exact" else normalized(text)
            is_labelled = self._labelled is not None and _digest(key) in self._labelled
            position = position_of(_LABELLED if is_labelled else key)
            if len(known) < _MAX_KNOWN:
                known[hash(text)] = position
        return position

    def _own_key(self, row: Prompt) -> str:
        unit = unit_of(row)
        if unit is not None:
            return unit
        if self._rule == "exact":
            return next((turn["content"] for turn in row.messages if turn["role"] == "user"), row.text)
        *earlier, last = user_messages(row)
        return (
            next((text for text in earlier if _digest(text) not in self._common), last) if earlier else last
        )

    @cached_property
    def _common(self) -> set[str]:
        common: set[str] = set()
        for rows in self._samples():
            common |= _common_messages(islice((row for row in rows if isinstance(row, Prompt)), SAMPLE_ROWS))
        return common


class Split:
    """One side of a split, for one pass over a dataset.

    Args:
        keys: of the dataset.
        has_key: whether a key belongs to this side.
    """

    def __init__(self, keys: SplitKeys, has_key: Callable[[str], bool]) -> None:
        self._keys, self._has_key = keys, has_key
        self._seen = {True: IdSet(), False: IdSet()}

    def side(self, row: Prompt) -> tuple[bool, bool]:
        """Whether a row is on this side, and whether an earlier row has put its prompt on the opposite side."""
        is_inside = self._is_inside(row)
        if unit_of(row) is None:
            return is_inside, False
        # Two customers may ask the same question.
        name = _digest(normalized(row.text))
        if name in self._seen[not is_inside]:
            return is_inside, True
        self._seen[is_inside].add(name)
        return is_inside, False

    def _is_inside(self, row: Prompt) -> bool:
        return self._has_key(self._keys.key(row))

    def check(self, row: Prompt) -> Failure | None:
        """Why a row is not on this side; None keeps it."""
        is_inside, is_copy = self.side(row)
        if not is_inside:
            return outside_range(row.prompt_id)
        if is_copy:
            return Failure(prompt_id=row.prompt_id, reason=IN_OTHER_UNIT, detail=row.question[:200])
        return None


class HashRange(Split):
    """The rows whose key hashes into [low, high)."""

    def __init__(self, keys: SplitKeys, hash_range: tuple[float, float]) -> None:
        super().__init__(keys, partial(in_range, hash_range))
        self._low, self._high = hash_range

    def has_question(self, text: str) -> bool:
        """Whether a row that has only this message is on this side."""
        return self._low <= self._keys.position_of_question(text) < self._high

    def _is_inside(self, row: Prompt) -> bool:
        return self._low <= self._keys.position(row) < self._high


def outside_range(name: str) -> Failure:
    """What stands for a row of another split."""
    return Failure(prompt_id=name, reason=OTHER_SPLIT, detail="outside hash_range")


def in_range(hash_range: tuple[float, float], key: str) -> bool:
    """Whether a key hashes into [low, high)."""
    return hash_range[0] <= position_of(key) < hash_range[1]


def position_of(key: str) -> float:
    """A key's hash, in [0, 1)."""
    return 0.0 if key == _LABELLED else int(_digest(key)[:12], 16) / 16**12


def unit_of(row: Prompt) -> str | None:
    """A row's value of `split_by`; None without that setting."""
    return row.columns.get(UNIT_COLUMN) if UNIT_COLUMN in (row.metadata or "") else None


def units_of(rows: Iterable[Prompt]) -> list[str] | None:
    """The unit of each row; None if no two rows share one."""
    units = [unit_of(row) or row.prompt_id for row in rows]
    return units if len(set(units)) < len(units) else None


def user_messages(row: Prompt) -> list[str]:
    """Normalized. An episode's messages count too: the evaluation reads them as a part of the prompt."""
    texts = [turn["content"] for turn in row.messages if turn["role"] == "user"] or [row.text]
    for episode in episodes_of(row.metadata)[:1]:
        texts += [turn["content"] for turn in episode.turns if turn["role"] == "user"]
    return [normalized(text) for text in texts]


def _common_messages(rows: Iterable[Prompt]) -> set[str]:
    """The digests of greetings and few-shot questions."""
    ordered = sorted({tuple(map(_digest, user_messages(row))) for row in rows})
    # A log may have a row for each turn. Such a row sorts right before its continuation, and is the same conversation.
    conversations = [each for each, after in pairwise([*ordered, ()]) if after[: len(each)] != each]
    counts = Counter(message for each in conversations for message in set(each[:-1]))
    threshold = min(_MOST, max(_FEWEST, _COMMON_FRACTION * len(conversations)))
    return {message for message, count in counts.items() if count >= threshold}


def _digest(text: str) -> str:
    return prompt_id(text, ())
