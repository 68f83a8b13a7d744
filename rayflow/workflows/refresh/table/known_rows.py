"""What a table's rows were made from, and whether today's recipe would make them again."""

from __future__ import annotations

import heapq
import math
import sys
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import cache
from typing import NamedTuple

from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.recipe import PARTS, Recipe, columns_digest

PROMPT, COLUMNS = "prompt", "columns"


class KnownRow(NamedTuple):
    """What decides whether a row of the table is computed again.

    Attributes:
        content: see `content_of`.
        changed_part: the part of the recipe that has changed since; None if none has.
        columns: see `columns_digest`; None for a row from before there was metadata, whose reward saw no column.
        attempt, date: that computed it.
        is_off_policy: a model that was in service earlier sampled it, which does not outdate it.
    """

    content: str
    changed_part: str | None
    columns: str | None
    attempt: str = ""
    date: str = ""
    is_off_policy: bool = False

    def outdated_by(self, content: str, columns: str) -> str | None:
        """Why the row is not what a prompt with these hashes would give today; None if it is."""
        if content != self.content:
            return PROMPT
        return self.changed_part or (None if self.columns in (None, columns) else COLUMNS)


Known = dict[str, KnownRow]
"""By prompt id."""


def known_rows(
    table: PreferenceTable,
    version: int | None,
    recipe: Recipe,
    columns: Sequence[str] | None = (),
    earlier_policies: Collection[str] = (),
    ids: Collection[str] | None = None,
) -> Known:
    """The rows of a version, or those with these `ids`; none of no version.

    `columns` are those that the reward reads; None for all. A row of `earlier_policies` counts as today's policy's.
    """
    known: Known = {}
    if version is None:
        return known
    names, compared = ["prompt_id", "content", "attempt", "date", *PARTS], _comparer(recipe, earlier_policies)
    metadata = ["metadata"] if columns is None or columns else []
    for batch in table.batches(version, [*names, *metadata], ids=ids):
        keys, contents, attempts, dates, *parts = (batch[name].to_pylist() for name in names)
        texts = batch["metadata"].to_pylist() if metadata else [None] * len(keys)
        rows = zip(keys, contents, texts, attempts, dates, map(compared, *parts), strict=True)
        for key, content, text, attempt, date, (changed, is_off_policy) in rows:
            digest = None if text is None else columns_digest(text, columns)
            known[key] = KnownRow(
                content, changed, digest, sys.intern(attempt), sys.intern(date), is_off_policy
            )
    return known


def is_outdated(made_by: Recipe, recipe: Recipe, earlier_policies: Collection[str]) -> bool:
    """Whether a row of that recipe has a `KnownRow.changed_part`."""
    return _comparer(recipe, earlier_policies)(*made_by.to_dict().values())[0] is not None


def oldest_off_policy(
    table: PreferenceTable,
    version: int | None,
    recipe: Recipe,
    earlier_policies: Collection[str],
    fraction: float,
) -> set[str]:
    """Up to this fraction of all rows: the oldest of those that an earlier model sampled."""
    rows = known_rows(table, version, recipe, (), earlier_policies) if fraction else {}
    dated = ((row.date, key) for key, row in rows.items() if row.is_off_policy)
    return {key for _, key in heapq.nsmallest(math.ceil(fraction * len(rows)), dated)}


def _comparer(recipe: Recipe, earlier_policies: Collection[str]) -> Callable[..., tuple[str | None, bool]]:
    """From a row's `PARTS` to its `changed_part` and `is_off_policy`."""

    @cache  # a table has many rows, and few recipes
    def compared(*parts: str) -> tuple[str | None, bool]:
        made_by = Recipe(**dict(zip(PARTS, parts, strict=True)))
        changed = recipe.changed_part(made_by)
        if changed == "policy" and made_by.identity()["policy"] in earlier_policies:
            return recipe.changed_part(replace(made_by, policy=recipe.policy)), True
        return changed, False

    return compared
