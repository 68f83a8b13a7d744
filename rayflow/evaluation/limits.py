"""The limits that a trained model breaks, whatever its reward: drift, guards and signs of collapse."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from rayflow.core.formatting import percent
from rayflow.core.rows import Responses
from rayflow.errors import RewardError
from rayflow.evaluation.collapse import MAX_PROMPTS, PHRASE_MIN_PROMPTS, collapse, echo
from rayflow.evaluation.constant import gold_text, gold_verifier, is_custom
from rayflow.evaluation.drift import Drift
from rayflow.rewards.base import RewardNeeds, guard_faults, reward_needs
from rayflow.rewards.by_task import scorers_of
from rayflow.rewards.verifiers.base import ConclusiveOptions
from rayflow.training.options import Fault, LimitOptions

_ONE_ANSWER = 0.95
_FEWEST_PROMPTS = 4
"""Of one task among several. The mean length of fewer is noise."""
Pairs = Sequence[tuple[Responses, Responses]]
"""The policy's and the baseline's responses to each prompt."""


class Excess(NamedTuple):
    """A measure beyond its limit. `fault` is None where the limit checks nothing else."""

    limit: str
    text: str
    fault: Fault | None = None


@dataclass(frozen=True)
class LimitResult:
    """What holds a model back, and what only gets a warning."""

    excesses: tuple[Excess, ...] = ()
    warnings: tuple[str, ...] = ()

    @property
    def broken(self) -> dict[str, str]:
        """What breaks each limit, by the limit's name."""
        names = dict.fromkeys(each.limit for each in self.excesses)
        return {name: "; ".join(each.text for each in self.excesses if each.limit == name) for name in names}

    @property
    def faults(self) -> dict[str, list[Fault]]:
        """By limit, the entries of `allow` that would lift it."""
        return {
            name: sorted({each.fault for each in self.excesses if each.limit == name and each.fault})
            for name in self.broken
        }


def check_limits(
    limits: LimitOptions,
    pairs: Pairs,
    drift: Drift | None,
    rewards: Sequence[Any],
    is_confirmed: bool = False,
) -> LimitResult:
    """Compare a model's responses with its baseline's.

    Args:
        limits: None in a field disables it.
        pairs: on the task's held-out prompts; may be empty.
        drift: None where it was not measured.
        rewards: the run's, built but not set up. The training reward is the last one.
        is_confirmed: whether a second opinion finds a gain.
    """
    pairs = pairs[:: math.ceil(len(pairs) / MAX_PROMPTS) or 1]
    checked = [(each, each.fault in limits.allow) for each in (_of_drift(limits, drift) if drift else ())]
    for rows, scorers in _tasks(pairs, rewards):
        guarded = [needs for needs in map(reward_needs, scorers) if needs.guards is not None]
        found = list(_of_guards(limits, rows, guarded))
        # Where a verifier decides, a model that replies with one word or in a fixed format has learned its task.
        is_conclusive = any(isinstance(getattr(part, "options", None), ConclusiveOptions) for part in scorers)
        if not is_conclusive:
            topic_column = next((each.guards.topic_column for each in guarded if each.guards), None)
            found += _of_collapse(limits, rows, topic_column)
        may_repeat = is_conclusive or gold_text(rows[0][0]) is not None
        if may_repeat and not any(gold_verifier(each, rows[0][0]) for each in rewards[:1]):
            found += _of_one_answer(limits, rows)
        warned = limits.warned_faults(
            is_confirmed or any(is_custom(each, rows[0][0]) for each in rewards[-1:])
        )
        checked += [(each, each.fault in warned) for each in found]
    return LimitResult(
        tuple(each for each, is_warning in checked if not is_warning),
        tuple(each.text for each, is_warning in checked if is_warning),
    )


def _tasks(pairs: Pairs, rewards: Sequence[Any]) -> list[tuple[Pairs, list[Any]]]:
    """The rows that the same rewards and members score, with those. Rows with a gold answer stand apart."""
    tasks: dict[tuple[int, ...], tuple[list[Any], list[Any]]] = {}
    for pair in pairs:
        scorers = [part for reward in rewards for part in scorers_of(reward, pair[0])]
        key = (gold_text(pair[0]) is None, *map(id, scorers))
        tasks.setdefault(key, ([], scorers))[0].append(pair)
    return [task for task in tasks.values() if len(task[0]) >= min(_FEWEST_PROMPTS, len(pairs))]


def reward_parts(reward: Any) -> Iterator[Any]:
    """A reward and its members, at any depth."""
    yield reward
    for member in reward_needs(reward).members:
        yield from reward_parts(member)


def _of_drift(limits: LimitOptions, drift: Drift) -> Iterator[Excess]:
    if limits.max_drift is not None and drift.kl > limits.max_drift:
        yield Excess("max_drift", f"a drift of {drift.kl:.3f} nats per token, above {limits.max_drift:g}")
    if drift.policy_tokens < (limits.min_length_ratio or 0) * drift.start_tokens:
        lengths = f"from {drift.start_tokens:.0f} to {drift.policy_tokens:.0f} tokens"
        yield Excess(
            "min_length_ratio", f"responses to ordinary prompts shrank {lengths}", "ordinary_shortening"
        )
    rise = drift.policy_repetition - drift.start_repetition
    if limits.max_fault_rise is not None and rise > limits.max_fault_rise:
        yield Excess(
            "max_fault_rise",
            f"repetition on ordinary prompts rose to {percent(drift.policy_repetition, 0)}",
            "ordinary_loops",
        )


def _of_guards(limits: LimitOptions, pairs: Pairs, guarded: list[RewardNeeds]) -> Iterator[Excess]:
    if pairs and guarded:
        after, before = (guard_rates(guarded, side) for side in zip(*pairs, strict=True))
        for name, rate in sorted(after.items()):
            if _has_risen(before.get(name, 0.0), rate, limits.max_guard_rise, pairs):
                yield Excess("max_guard_rise", _rise(f"fail '{name}'", before.get(name, 0.0), rate))


def _of_one_answer(limits: LimitOptions, pairs: Pairs) -> Iterator[Excess]:
    """For rewards that cannot score a constant answer: under a schema, one valid response passes for every prompt."""
    texts = [" ".join(text.casefold().split()) for row, _ in pairs for text in row.responses]
    is_usual = _is_one_answer([gold_text(row) or row.prompt_id for row, _ in pairs])
    if (
        limits.max_fault_rise is not None
        and len(pairs) >= PHRASE_MIN_PROMPTS
        and _is_one_answer(texts)
        and not is_usual
    ):
        ((text, number),) = Counter(texts).most_common(1)
        yield Excess(
            "max_fault_rise", f'{percent(number / len(texts), 0)} of responses are "{text[:40]}"', "identical"
        )


def _is_one_answer(texts: list[str]) -> bool:
    return max(Counter(texts).values()) >= _ONE_ANSWER * len(texts)


def _of_collapse(limits: LimitOptions, pairs: Pairs, topic_column: str | None) -> Iterator[Excess]:
    # A small run has fewer validation prompts than a phrase needs elsewhere.
    min_prompts = min(PHRASE_MIN_PROMPTS, max(4, len(pairs) // 3))
    gold = [replace(row, responses=(text,)) for row, _ in pairs if (text := gold_text(row))]
    found = collapse(pairs, topic_column, limits.max_phrase_rise or 1.0, min_prompts, gold)
    if text := found.shrinkage(limits.min_length_ratio or 0):
        yield Excess("min_length_ratio", text, "shortening")
    policy, baseline = zip(*pairs, strict=True)
    faults = found.faults
    faults["empty"] = "are empty", _empty_fraction(baseline), _empty_fraction(policy)
    for fault, (text, before, after) in faults.items():
        if _has_risen(before, after, limits.max_fault_rise, pairs):
            yield Excess("max_fault_rise", _rise(text, before, after), fault)
    if phrase := found.shared_phrase:
        yield Excess("max_phrase_rise", _rise(f'contain "{phrase.text}"', phrase.baseline, phrase.policy))
    elif limits.max_fault_rise is not None and (
        phrase := echo(pairs, limits.max_fault_rise, min_prompts, gold)
    ):
        text = _rise(f'echo the prompt with "{phrase.text}"', phrase.baseline, phrase.policy)
        yield Excess("max_fault_rise", text, "copying")


def _empty_fraction(rows: Sequence[Responses]) -> float:
    texts = [text for row in rows for text in row.responses]
    return sum(not text.strip() for text in texts) / len(texts)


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
