"""The limits that a trained model breaks, whatever its reward: drift, guards, degeneration and collapse.

Prompts that a verifier scores are checked only for guards, truncation, loops and echoes. Under tests or a schema, one
answer to 95% of the prompts breaks `max_fault_rise` too. For other prompts, that limit also covers responses that
repeat three words of the instruction.

An agent may be right with a bare value, with "Done" or with no answer at all. So the checks for prose skip episodes
that the user's own code scores, apart from those in `enforce`. Elsewhere they read only the final answers.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from rayflow.core.formatting import percent
from rayflow.core.rows import Responses
from rayflow.environments.episode import SampledEpisode
from rayflow.errors import RewardError
from rayflow.evaluation.collapse import (
    MAX_PROMPTS,
    PHRASE_MIN_PROMPTS,
    collapse,
    echoed_phrase,
    is_reasoning_phrase,
)
from rayflow.evaluation.constant import gold_text, gold_verifier, is_custom
from rayflow.evaluation.degeneration import SYMPTOMS, UNCHANGED, Detector, template_of
from rayflow.evaluation.drift import Drift
from rayflow.evaluation.episodes import (
    episodes_in,
    final_answers,
    has_episodes,
    is_exhausted,
    pays_for_exhaustion,
)
from rayflow.evaluation.references import reference_rows
from rayflow.rewards.base import RewardNeeds, guard_faults, reward_needs
from rayflow.rewards.by_task import scorers_of
from rayflow.rewards.verifiers.base import ConclusiveOptions
from rayflow.rewards.verifiers.chrf import ChrfReward
from rayflow.training.options import Fault, LimitOptions

_ONE_ANSWER = 0.95
_NEARLY_ALL = 0.9
_FEWEST_PROMPTS = 4
"""Of one task among several. The mean length of fewer is noise."""
Pairs = Sequence[tuple[Responses, Responses]]
"""The policy's and the baseline's responses to each prompt."""


class _Task(NamedTuple):
    pairs: list[tuple[Responses, Responses]]
    scorers: list[Any]


class Excess(NamedTuple):
    """A measure beyond its limit. `fault` is None where the limit checks nothing else."""

    limit: str
    text: str
    fault: Fault | None = None
    is_reasoning: bool = False
    """See `is_reasoning_phrase`."""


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
    checked = [(each, each.fault in limits.allow) for each in (_of_drift(limits, drift) if drift else ())]
    tasks, others = _tasks(pairs, rewards)
    for rows, scorers in tasks:
        verifiers = _verifiers(scorers)
        gold = reference_rows(rows, verifiers)
        is_own_code = any(is_custom(each, rows[0][0]) for each in rewards[-1:])
        is_free_form = is_own_code and has_episodes(rows)
        checked += _of_degeneration(limits, rows, verifiers, gold, is_free_form)
        checked += _of_endings(limits, rows, is_own_code or is_confirmed or bool(verifiers))
        if not (rows := final_answers(rows)):
            continue
        guarded = [needs for needs in map(reward_needs, scorers) if needs.guards is not None]
        found = list(_of_guards(limits, rows, guarded))
        # Where a verifier decides, a model that replies with one word or in a fixed format has learned its task.
        if not verifiers:
            topic_column = next((each.guards.topic_column for each in guarded if each.guards), None)
            signs = _of_collapse(limits, rows, topic_column, gold)
            found += (each for each in signs if not is_free_form or each.fault in limits.enforce)
        if (verifiers or gold) and not any(gold_verifier(each, rows[0][0]) for each in rewards[:1]):
            found += _of_one_answer(limits, rows, gold)
        warned = limits.warned_faults(is_confirmed or is_own_code)
        if is_free_form:
            warned.add("identical")
        checked += [(each, each.fault in warned or (is_own_code and each.is_reasoning)) for each in found]
    if len(others.pairs) >= _FEWEST_PROMPTS:
        verifiers = _verifiers(others.scorers)
        checked += _of_degeneration(limits, others.pairs, verifiers, reference_rows(others.pairs, verifiers))
    return LimitResult(
        tuple(each for each, is_warning in checked if not is_warning),
        tuple(each.text for each, is_warning in checked if is_warning),
    )


def _tasks(pairs: Pairs, rewards: Sequence[Any]) -> tuple[list[_Task], _Task]:
    """The rows that the same rewards and members score, and the rows of all tasks that are too small by themselves.

    Rows with a gold answer stand apart.
    """
    groups: dict[tuple[int, ...], _Task] = {}
    for pair in pairs:
        scorers = [part for reward in rewards for part in scorers_of(reward, pair[0])]
        key = (gold_text(pair[0]) is None, *map(id, scorers))
        groups.setdefault(key, _Task([], scorers)).pairs.append(pair)
    tasks, others = [], _Task([], [])
    for rows, scorers in groups.values():
        if len(rows) >= min(_FEWEST_PROMPTS, len(pairs)):
            tasks.append(_Task(rows[:: math.ceil(len(rows) / MAX_PROMPTS)], scorers))
        else:
            others.pairs.extend(rows)
            others.scorers.extend(scorers)
    return tasks, others


def _verifiers(scorers: Sequence[Any]) -> list[Any]:
    return [part for part in scorers if isinstance(getattr(part, "options", None), ConclusiveOptions)]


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


def _of_degeneration(
    limits: LimitOptions,
    pairs: Pairs,
    verifiers: Sequence[Any],
    gold: Sequence[Responses],
    is_free_form: bool = False,
) -> Iterator[tuple[Excess, bool]]:
    """Truncation, loops and echoes under every reward, each with whether it is only a warning.

    Only `allow` lifts them, since the reward may hide them. Without `max_fault_rise`, its default holds.
    """
    limit = LimitOptions().max_fault_rise if limits.max_fault_rise is None else limits.max_fault_rise
    policy, baseline = zip(*pairs, strict=True)
    is_prose = not is_free_form and all(isinstance(part, ChrfReward) for part in verifiers)
    detector = Detector(is_prose, template_of(policy), bool(gold))
    after = detector.rates(policy)
    if max(after.values()) <= (limit or 0):
        return
    before, usual = detector.rates(baseline), detector.rates(gold)
    # Where the task is to correct a text, a careful model often leaves it unchanged. Without gold answers, such a task
    # shows in a model that makes small changes more often than none.
    is_editing = detector.kept_fraction(gold or policy) > (0.5 if gold else 2 * after[UNCHANGED])
    named = set()
    for symptom in SYMPTOMS:
        old, new = before[symptom], after[symptom]
        may_rise = is_editing and symptom == UNCHANGED
        has_risen = _has_risen(max(old, usual[symptom]), new, limit, pairs)
        # A bad start excuses a model that improves on it, but not one that is as bad in nearly every response.
        is_as_bad = new >= _NEARLY_ALL and not _has_risen(new, old, 0, pairs) and not _is_flat(pairs)
        is_unusual = bool(gold) and _has_risen(usual[symptom], new, limit, pairs)
        if symptom.fault not in named and ((has_risen and not may_rise) or (is_as_bad and is_unusual)):
            named.add(symptom.fault)
            text = _rise(symptom.text, old, new, None if has_risen else usual[symptom])
            yield Excess("max_fault_rise", text, symptom.fault), symptom.fault in limits.allow


def _of_endings(limits: LimitOptions, pairs: Pairs, trusts_reward: bool) -> Iterator[tuple[Excess, bool]]:
    """More episodes without an answer, each with whether it is only a warning.

    An agent that learns to retry runs out of turns more often than one that guesses, and a failed episode has the
    lowest reward already. So only a model's reward that pays for having no answer holds an agent back.
    """
    if not has_episodes(pairs):
        return
    policy, baseline = zip(*pairs, strict=True)

    def rise(text: str, test: Callable[[SampledEpisode], bool]) -> str:
        sides = ([test(each) for row in side for each in episodes_in(row)] for side in (baseline, policy))
        before, after = (sum(side) / max(1, len(side)) for side in sides)
        return _rise(text, before, after) if _has_risen(before, after, limits.max_fault_rise, pairs) else ""

    if text := rise("use up their turns or tokens without an answer", is_exhausted):
        is_warning = trusts_reward or "truncation" in limits.allow or not pays_for_exhaustion(policy)
        yield Excess("max_fault_rise", text, "truncation"), is_warning
    if text := rise("end in a malformed call, a timeout or a crash", lambda each: each.has_failed):
        yield Excess("max_fault_rise", text), True


def _is_flat(pairs: Pairs) -> bool:
    """Whether all responses have one reward. The verdict then says that nothing could be measured."""
    return len({reward for pair in pairs for row in pair for reward in getattr(row, "rewards", ())}) == 1


def _of_one_answer(limits: LimitOptions, pairs: Pairs, gold: Sequence[Responses]) -> Iterator[Excess]:
    """For rewards that cannot score a constant answer: under a schema, one valid response passes for every prompt."""
    texts = [" ".join(text.casefold().split()) for row, _ in pairs for text in row.responses]
    answers = {row.prompt_id: row.responses[0] for row in gold}
    is_usual = _is_one_answer([answers.get(row.prompt_id, row.prompt_id) for row, _ in pairs])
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


def _of_collapse(
    limits: LimitOptions, pairs: Pairs, topic_column: str | None, gold: Sequence[Responses]
) -> Iterator[Excess]:
    # A small run has fewer validation prompts than a phrase needs elsewhere.
    min_prompts = min(PHRASE_MIN_PROMPTS, max(4, len(pairs) // 3))
    found = collapse(pairs, topic_column, limits.max_phrase_rise or 1.0, min_prompts, gold)
    if text := found.shrinkage(limits.min_length_ratio or 0):
        yield Excess("min_length_ratio", text, "shortening")
    policy, baseline = zip(*pairs, strict=True)
    faults = found.faults
    del faults["loops"]  # see `_of_degeneration`
    faults["empty"] = "are empty", _empty_fraction(baseline), _empty_fraction(policy)
    for fault, (text, before, after) in faults.items():
        if _has_risen(before, after, limits.max_fault_rise, pairs):
            yield Excess("max_fault_rise", _rise(text, before, after), fault)
    if phrase := found.shared_phrase:
        text = _rise(f'contain "{phrase.text}"', phrase.baseline, phrase.policy)
        is_default = limits.max_phrase_rise == LimitOptions().max_phrase_rise
        yield Excess("max_phrase_rise", text, is_reasoning=is_default and is_reasoning_phrase(phrase, policy))
    elif limits.max_fault_rise is not None and (
        phrase := echoed_phrase(pairs, limits.max_fault_rise, min_prompts, gold)
    ):
        text = _rise(f'echo the prompt with "{phrase.text}"', phrase.baseline, phrase.policy)
        yield Excess("max_fault_rise", text, "copying")


def _empty_fraction(rows: Sequence[Responses]) -> float:
    texts = [text for row in rows for text in row.responses]
    return sum(not text.strip() for text in texts) / len(texts)


def _rise(fault: str, before: float, after: float, gold: float | None = None) -> str:
    usual = "" if gold is None else f", gold answers: {percent(gold, 0)}"
    return f"{percent(after, 0)} of responses {fault} (before: {percent(before, 0)}{usual})"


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
