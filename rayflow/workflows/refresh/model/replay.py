"""The rows that a night trains on: those that the starting model has not learned, and a bounded replay of the others.

A row belongs to the table version that computed it, and a model's record lists the versions that it has learned.
Source: TiC-LM (arXiv:2504.02107), where training on new data with a fixed fraction of replay matches retraining.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain

import numpy as np
import pyarrow.compute as pc

from rayflow.core.seeds import derive
from rayflow.workflows.refresh.table.delta import PreferenceTable

_MIN_REPLAY = 0.25
"""The fraction of the replay that the rows of held-back nights cannot displace."""


@dataclass(frozen=True)
class TrainingRows:
    """The rows of one training.

    Attributes:
        ids: their prompts; None for the entire table.
        versions: the table versions whose rows are new to the starting model.
    """

    ids: frozenset[str] | None
    versions: tuple[int, ...]
    num_new: int
    num_replayed: int = 0

    @property
    def total(self) -> int:
        return self.num_new + self.num_replayed


def ids_by_version(
    table: PreferenceTable,
    version: int,
    needs_pairs: bool,
    first_day: str | None = None,
    has_warm_up: bool = False,
) -> dict[int, list[str]]:
    """The prompts that a loss or the warm-up can learn from, by the version that computed them."""
    usable = pc.list_value_length(pc.field("pairs" if needs_pairs else "accepted")) > 0
    if has_warm_up:
        usable |= _has_target()
    if first_day is not None:
        usable &= pc.field("date") >= first_day
    versions, ids = table.versions_by_attempt(), defaultdict[int, list[str]](list)
    for batch in table.batches(version, ["prompt_id", "attempt"], usable):
        for attempt in batch["attempt"].unique():
            own = batch["prompt_id"].filter(pc.equal(batch["attempt"], attempt))
            ids[versions[attempt.as_py()]] += own.to_pylist()
    return dict(ids)


def has_targets(table: PreferenceTable, version: int, ids: Collection[str]) -> bool:
    """Whether any of these prompts has a target."""
    return any(batch.num_rows for batch in table.batches(version, ["prompt_id"], _has_target(), ids))


def _has_target() -> pc.Expression:
    return pc.field("target").is_valid() & (pc.field("target") != "")


def new_and_replayed(
    ids: Mapping[int, Sequence[str]],
    learned: Collection[int],
    last_trained: int,
    *,
    backlog: int,
    replay: float,
    seed: int,
) -> TrainingRows:
    """Choose a night's rows.

    Args:
        ids: see `ids_by_version`.
        learned: the versions that the starting model has learned.
        last_trained: the version of the last training. All later rows are taken.
        backlog: how many of the earlier unlearned versions are taken, newest first. The others wait.
        replay: replayed rows for each row of an average new version. The backlog counts against them.
        seed: of the replay's sample.
    """
    unlearned = sorted((version for version in ids if version not in learned), reverse=True)
    waiting = [version for version in unlearned if version <= last_trained][:backlog]
    versions = sorted([*waiting, *(version for version in unlearned if version > last_trained)])
    new = [key for version in versions for key in ids[version]]
    budget = replay * len(new) / max(1, len(versions))
    number = math.ceil(max(_MIN_REPLAY * budget, budget - sum(len(ids[version]) for version in waiting)))
    # A row's weight is 1 / age: newer rows come from better models, and old topics must still recur.
    by_age = [sorted(ids[version]) for version in sorted(ids.keys() & learned, reverse=True)]
    old, ages = [*chain(*by_age)], np.repeat(np.arange(len(by_age)) + 1, [*map(len, by_age)] or 0)
    draws = ages * np.random.default_rng(derive(seed, "replay")).exponential(size=len(old))
    replayed = [old[place] for place in np.argsort(draws)[:number]]
    return TrainingRows(frozenset([*new, *replayed]), tuple(versions), len(new), len(replayed))
