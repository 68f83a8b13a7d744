"""The rows that are furthest on the wrong side of a check that a version failed, for its page."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from statistics import fmean
from typing import Any

from rayflow.environments.episode import read_episode
from rayflow.environments.transcript import whole_texts
from rayflow.models.chat.episode import Episode
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.gate import Findings, Verdict

NUM_ROWS = 5
_MAX_CHARACTERS = 4000
_COLUMNS = (
    *("prompt_id", "prompt", "messages", "responses", "episodes", "rewards", "num_tokens"),
    *("acceptance_rate", "pairs", "attempt", "date"),
)

Row = dict[str, Any]


@dataclass(frozen=True)
class ExampleRow:
    """A prompt with its responses of the highest and of the lowest reward."""

    prompt_id: str
    prompt: str
    best: str
    best_reward: float
    worst: str
    worst_reward: float


@dataclass(frozen=True)
class FailingRows:
    """The examples for one or more checks.

    Attributes:
        title: how they were chosen.
        checks: the settings whose limits were passed.
    """

    title: str
    checks: tuple[str, ...]
    rows: tuple[ExampleRow, ...]


def failing_rows(table: PreferenceTable, version: int, found: Findings) -> tuple[FailingRows, ...]:
    """One pass over the new rows for each kind of failed check, holding `NUM_ROWS` rows. Nothing where it passed."""
    failed = [each for each in found.verdicts if not each.passed]
    baseline = found.evidence.version
    orders: dict[tuple[str, str | None], tuple[Callable[[Row], float], list[str]]] = {}
    for verdict in failed:
        if order := _order(verdict, found):
            day = None if verdict.scope in ("whole", "fresh") else verdict.scope
            orders.setdefault((order[0], day), (order[1], []))[1].append(verdict.check)
    groups = []
    for (what, day), (key, checks) in orders.items():
        new = (row for row in _new_rows(table, version, baseline or 0) if day in (None, row["date"]))
        rows, title = (
            heapq.nsmallest(NUM_ROWS, new, key),
            f"New rows{f' of {day}' if day else ''} with {what}",
        )
        if not rows:
            rows, title = heapq.nsmallest(NUM_ROWS, _rows(table, version), key), f"Rows with {what}"
        groups.append(FailingRows(title, tuple(dict.fromkeys(checks)), tuple(map(_example, rows))))
    if baseline is not None and any(each.check == "max_lost" for each in failed):
        gone = _rows(table, baseline, ids=table.lost_ids(baseline, version))
        rows = heapq.nsmallest(NUM_ROWS, gone, lambda row: row["prompt_id"])
        groups.append(
            FailingRows(
                f"Rows of version {baseline} that are gone", ("max_lost",), tuple(map(_example, rows))
            )
        )
    return tuple(each for each in groups if each.rows)


def _order(verdict: Verdict, found: Findings) -> tuple[str, Callable[[Row], float]] | None:
    """Which rows show what a check saw, and a key by which they come first."""
    before = found.evidence.before
    after = found.evidence.scopes.get(verdict.scope) or found.evidence.fresh or found.evidence.whole
    if verdict.check in ("max_reward_shift", "max_reward_distance", "max_rescore_drift"):
        if before is not None and after.reward.value > before.reward.value:
            return "the highest rewards", lambda row: -fmean(row["rewards"])
        return "the lowest rewards", lambda row: fmean(row["rewards"])
    if verdict.check == "max_length_drift":
        if before is not None and after.tokens.value > before.tokens.value:
            return "the longest responses", lambda row: -fmean(row["num_tokens"])
        return "the shortest responses", lambda row: fmean(row["num_tokens"])
    levels: dict[str, tuple[str, Callable[[Row], float]]] = {
        "min_distinct": (
            "the fewest distinct responses",
            lambda row: len(set(whole_texts(row["responses"], row["episodes"] or ()))),
        ),
        "min_paired": ("the fewest pairs", lambda row: len(row["pairs"])),
        "min_acceptance_rate": ("the lowest acceptance rates", lambda row: row["acceptance_rate"]),
        "max_acceptance_rate": ("the highest acceptance rates", lambda row: -row["acceptance_rate"]),
    }
    return levels.get(verdict.check)


def _rows(table: PreferenceTable, version: int, **which: Any) -> Iterator[Row]:
    batches = table.batches(version, _COLUMNS, **which)
    return (row for batch in batches for row in batch.to_pylist() if row["rewards"])


def _new_rows(table: PreferenceTable, version: int, baseline: int) -> Iterator[Row]:
    """The rows of the files that the baseline lacks, except those that were copied from its own."""
    gone, added = table.changed_files(baseline, version)
    copied = table.batches(baseline, ["attempt"], files=gone)
    known = {each for batch in copied for each in batch[0].unique().to_pylist()}
    return (row for row in _rows(table, version, files=added) if row["attempt"] not in known)


def _example(row: Row) -> ExampleRow:
    order = sorted(range(len(row["rewards"])), key=row["rewards"].__getitem__)
    turns = "\n".join(f"{turn['role']}: {turn['content']}" for turn in row["messages"] or ())
    texts = [Episode(read_episode(each).turns).text for each in row["episodes"] or ()] or row["responses"]
    return ExampleRow(
        prompt_id=row["prompt_id"],
        prompt=_truncated(turns if row["prompt"] is None else row["prompt"]),
        best=_truncated(texts[order[-1]]),
        best_reward=row["rewards"][order[-1]],
        worst=_truncated(texts[order[0]]),
        worst_reward=row["rewards"][order[0]],
    )


def _truncated(text: str) -> str:
    return text if len(text) <= _MAX_CHARACTERS else text[:_MAX_CHARACTERS] + "…"
