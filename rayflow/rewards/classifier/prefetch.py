"""Scores a shard's prompts together, so that forward passes are full. A thread tokenizes the next prompts meanwhile.

Which prompts share a pass follows from the shard alone, so a resumed run computes the same numbers.

An evaluation, and a reward with a judge, score each prompt by itself.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from rayflow.core.rows import Responses
from rayflow.errors import DataError, RewardError
from rayflow.rewards.by_task import ByTaskReward
from rayflow.rewards.chain import ChainReward
from rayflow.rewards.classifier.reward import ClassifierReward
from rayflow.rewards.ensemble import EnsembleReward
from rayflow.runtime.threads import ahead

_CHARACTERS_PER_TOKEN = 4
_PASSES = 4
"""In a window of prompts. The first window of a shard is tokenized while the GPU waits."""


def prefetched(reward: Any, rows: Sequence[Responses]) -> Iterator[Responses]:
    """Each row, once the reward's classifiers have its scores at hand.

    A prompt that fails here is scored by itself later, which reports the error for that row alone.
    """
    readers = {row.prompt_id: list(_classifiers(reward, row)) for row in rows}
    classifiers = list(dict.fromkeys(each for own in readers.values() for each in own))
    if not classifiers:
        yield from rows
        return

    def tokenize(window: list[Responses]) -> dict[ClassifierReward, list[Any]]:
        groups: dict[ClassifierReward, list[Any]] = {each: [] for each in classifiers}
        for row in window:
            responses = zip(row.responses, row.cut, row.unfinished, strict=True)
            answers = [(text, not cut) for text, cut, unfinished in responses if not unfinished]
            for classifier in readers[row.prompt_id] if answers else ():
                with suppress(RewardError, DataError):
                    groups[classifier].append(classifier.tokenize(row, answers))
        return groups

    tokens = _PASSES * max(each.options.batch_tokens for each in classifiers)
    windows = list(_windows(rows, tokens * _CHARACTERS_PER_TOKEN))
    try:
        for window, groups in zip(windows, ahead(tokenize, windows, 2), strict=True):
            for classifier, own in groups.items():
                with suppress(RewardError):
                    classifier.prefetched = classifier.score_groups(own) if own else {}
            yield from window
    finally:
        for classifier in classifiers:
            classifier.prefetched = {}


def _classifiers(reward: Any, row: Responses) -> Iterator[ClassifierReward]:
    """Those that read all responses of a row. A plugin's subclass may score in its own way."""
    members: Sequence[Any] = ()
    if type(reward) is ClassifierReward:
        yield reward
    elif type(reward) is EnsembleReward:
        members = reward.members
    elif type(reward) is ChainReward:
        members = reward.members[:1]
    elif type(reward) is ByTaskReward:
        with suppress(RewardError):
            members = [reward.reward_of(row)]
    for member in members:
        yield from _classifiers(member, row)


def _windows(rows: Sequence[Responses], characters: int) -> Iterator[list[Responses]]:
    window, size = [], 0
    for row in rows:
        window.append(row)
        size += len(row.text) + sum(map(len, row.responses))
        if size >= characters:
            yield window
            window, size = [], 0
    if window:
        yield window
