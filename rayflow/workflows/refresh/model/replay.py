"""The rows that a night trains on: those that the starting model has not learned, and a bounded replay of the others.

A row belongs to the table version that computed it, and a model's record lists the versions that it has learned.
Source: TiC-LM (arXiv:2504.02107), where training on new data with a fixed fraction of replay matches retraining.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass

import numpy as np

from rayflow.core.seeds import derive
from rayflow.workflows.refresh.model.usable_rows import VersionIds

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


def new_and_replayed(
    ids: Mapping[int, VersionIds],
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
    by_age = [ids[version] for version in sorted(ids.keys() & learned, reverse=True)]
    rng, draws = np.random.default_rng(derive(seed, "replay")), []
    for age, old in enumerate(by_age, start=1):
        # Each row waits an exponential time, and the earliest ones win. The gaps between a version's earliest times are
        # exponential too, so its other rows need no draw.
        places = rng.choice(len(old), min(number, len(old)), replace=False)
        times = np.cumsum(age * rng.exponential(size=len(places)) / (len(old) - np.arange(len(places))))
        draws.append(np.column_stack([times, np.full(len(places), age), places]))
    drawn = np.concatenate(draws or [np.empty((0, 3))])
    replayed = [by_age[int(age) - 1][int(place)] for _, age, place in drawn[np.argsort(drawn[:, 0])[:number]]]
    return TrainingRows(frozenset([*new, *replayed]), tuple(versions), len(new), len(replayed))
