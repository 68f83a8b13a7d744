"""The limits that a trained model breaks, whatever its reward: drift, guards and signs of collapse."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from rayflow.core.formatting import percent
from rayflow.core.rows import Responses
from rayflow.core.text import split_words
from rayflow.errors import RewardError
from rayflow.evaluation.collapse import MAX_PROMPTS, PHRASE_MIN_PROMPTS, collapse, echo
from rayflow.evaluation.drift import Drift
from rayflow.rewards.base import RewardNeeds, guard_faults, reward_needs
from rayflow.rewards.verifiers.base import ConclusiveOptions
from rayflow.training.options import LimitOptions

_ONE_ANSWER = 0.95
Pairs = Sequence[tuple[Responses, Responses]]
"""The policy's and the baseline's responses to each prompt."""


def broken_limits(
    limits: LimitOptions, pairs: Pairs, drift: Drift | None, rewards: Sequence[Any]
) -> dict[str, str]:
    """What breaks each limit, by the limit's name.

    Args:
        limits: None in a field disables it.
        pairs: on the task's held-out prompts; may be empty.
        drift: None where it was not measured.
        rewards: the run's, built but not set up.
    """
    pairs = pairs[:: math.ceil(len(pairs) / MAX_PROMPTS) or 1]
    parts = [part for reward in rewards for part in reward_parts(reward)]
    guarded = [needs for needs in map(reward_needs, parts) if needs.guards is not None]
    found = [*(_of_drift(limits, drift) if drift else ()), *_of_guards(limits, pairs, guarded)]
    # With a gold answer, a model that replies with one word or in a fixed format has learned its task.
    if any(isinstance(getattr(part, "options", None), ConclusiveOptions) for part in parts):
        found += _of_one_answer(limits, pairs)
    elif pairs:
        topic_column = next((each.guards.topic_column for each in guarded if each.guards), None)
        found += _of_collapse(limits, pairs, topic_column)
    return {name: "; ".join(text for key, text in found if key == name) for name, _ in found}


def reward_parts(reward: Any) -> Iterator[Any]:
    """A reward and its members, at any depth."""
    yield reward
    for member in reward_needs(reward).members:
        yield from reward_parts(member)


def _of_drift(limits: LimitOptions, drift: Drift) -> Iterator[tuple[str, str]]:
    if limits.max_drift is not None and drift.kl > limits.max_drift:
        yield "max_drift", f"a drift of {drift.kl:.3f} nats per token, above {limits.max_drift:g}"
    if drift.policy_tokens < (limits.min_length_ratio or 0) * drift.start_tokens:
        lengths = f"from {drift.start_tokens:.0f} to {drift.policy_tokens:.0f} tokens"
        yield "min_length_ratio", f"responses to ordinary prompts shrank {lengths}"
    rise = drift.policy_repetition - drift.start_repetition
    if limits.max_fault_rise is not None and rise > limits.max_fault_rise:
        yield (
            "max_fault_rise",
            f"repetition on ordinary prompts rose to {percent(drift.policy_repetition, 0)}",
        )


def _of_guards(limits: LimitOptions, pairs: Pairs, guarded: list[RewardNeeds]) -> Iterator[tuple[str, str]]:
    if pairs and guarded:
        after, before = (guard_rates(guarded, side) for side in zip(*pairs, strict=True))
        for name, rate in sorted(after.items()):
            if _has_risen(before.get(name, 0.0), rate, limits.max_guard_rise, pairs):
                yield "max_guard_rise", _rise(f"fail '{name}'", before.get(name, 0.0), rate)


def _of_one_answer(limits: LimitOptions, pairs: Pairs) -> Iterator[tuple[str, str]]:
    """A model that always gives the commonest label beats one that rambles, and has not learned its task."""
    texts = [" ".join(split_words(text)) for row, _ in pairs for text in row.responses]
    if limits.max_fault_rise is not None and len(pairs) >= PHRASE_MIN_PROMPTS:
        ((text, number),) = Counter(texts).most_common(1)
        if number >= _ONE_ANSWER * len(texts):
            yield "max_fault_rise", f'{percent(number / len(texts), 0)} of responses are "{text[:40]}"'


def _of_collapse(limits: LimitOptions, pairs: Pairs, topic_column: str | None) -> Iterator[tuple[str, str]]:
    # A small run has fewer validation prompts than a phrase needs elsewhere.
    min_prompts = min(PHRASE_MIN_PROMPTS, max(4, len(pairs) // 3))
    found = collapse(pairs, topic_column, limits.max_phrase_rise or 1.0, min_prompts)
    if text := found.shrinkage(limits.min_length_ratio or 0):
        yield "min_length_ratio", text
    for fault, before, after in found.faults:
        if _has_risen(before, after, limits.max_fault_rise, pairs):
            yield "max_fault_rise", _rise(fault, before, after)
    if phrase := found.shared_phrase:
        yield "max_phrase_rise", _rise(f'contain "{phrase.text}"', phrase.baseline, phrase.policy)
    elif limits.max_fault_rise is not None and (phrase := echo(pairs, limits.max_fault_rise, min_prompts)):
        yield "max_fault_rise", _rise(f'echo the prompt with "{phrase.text}"', phrase.baseline, phrase.policy)


def _rise(fault: str, before: float, after: float) -> str:
    return f"{percent(after, 0)} of responses {fault} (before: {percent(before, 0)})"


def _has_risen(before: float, after: float, limit: float | None, pairs: Pairs) -> bool:
    """By more than the limit, and by more than sampling noise at 95%, one-sided."""
    variance = (before * (1 - before) + after * (1 - after)) / sum(len(row.responses) for row, _ in pairs)
    return limit is not None and after - before > max(limit + 1e-9, 1.645 * math.sqrt(variance))


def guard_rates(guarded: Sequence[RewardNeeds], rows: Sequence[Responses]) -> dict[str, float]:
    """The fraction of these rows' responses that fail each guard."""
    failed: Counter[str] = Counter()
    for row in rows:
        faults = set()
        for needs in guarded:
            try:
                found = guard_faults(needs, row, row.responses)
            except RewardError:  # a row of another task, without this member's columns
                continue
            faults |= {(place, name) for place, names in enumerate(found) for name in names}
        failed.update(name for _, name in faults)
    total = sum(len(row.responses) for row in rows)
    return {name: number / total for name, number in failed.items()}
