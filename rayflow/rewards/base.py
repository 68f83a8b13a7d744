"""The interface of a reward, and the one place that calls it. Row in: a prompt with its candidates. Row out: a reward
each.

`scored` also takes a reward's penalty from responses that were cut, and returns what is behind the rewards:
the parts of a reward that has several, or both orders' judgements of a pairwise one.

A plugin has `missing_eos_penalty` and `guards` if its `Config` derives from `PointwiseOptions`. If it has
`components`, the penalty is subtracted from their sum.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

import numpy as np
from pydantic import Field

from rayflow.core.options import KindOptions, declared, setting
from rayflow.core.rows import Prompt
from rayflow.core.stats import logit, sigmoid
from rayflow.errors import ConfigError, RewardError
from rayflow.redaction import hide
from rayflow.rewards.functions.sampled import has_failed
from rayflow.rewards.guards import Guards

NO_ANSWER = "ended in its reasoning"
SURE = 1e-12
"""A preference is never closer to 0 or 1 than this, so that its log-odds are finite."""


class PointwiseOptions(KindOptions):
    """Settings of every pointwise reward, which scores one response at a time. A plugin's `Config` may derive from
    it.

    Attributes:
        missing_eos_penalty: subtracted from the reward of a response that was truncated at `max_tokens`, so that
            the policy learns to stop. 0 scores a truncated response like any other.
        guards: penalties for short, repetitive, copied and off-topic responses, against reward hacking. null
            disables them; {} enables the defaults.
    """

    missing_eos_penalty: float = Field(default=0.0, ge=0)
    guards: Guards | None = None

    def identity(self) -> dict[str, Any]:
        """The settings that decide the result, the reward's own first."""
        own = super().identity()
        penalty = own.pop("missing_eos_penalty")
        return {**own, "missing_eos_penalty": penalty} if penalty else own


class Reward(Protocol):
    """What every reward offers. Built on the driver without heavy imports; loaded on its worker in `setup`.

    It may declare more: see `RewardNeeds`. An optional `close()` ends what would outlive it, such as another process.
    A worker that is killed does not call it, and Ray Data does not wait for it.
    """

    Config: type[KindOptions]

    def __init__(self, options: KindOptions) -> None: ...

    @property
    def models(self) -> tuple[str, ...]:
        """Model folders or hub ids whose content belongs to the stage's fingerprint; empty for rules."""

    def setup(self) -> None:
        """Load models or import functions.

        Raises:
            ModelError, ConfigError: what was configured cannot be used.
        """

    def score(self, prompt: Prompt, responses: Sequence[str]) -> np.ndarray:
        """Rewards of one prompt's candidates, the whole group in one call.

        Returns:
            [n] float64, higher is better. The caller refuses non-finite values.

        Raises:
            RewardError: the rewards could not be computed; the row becomes a failure.
        """


class PairwiseReward(Reward, Protocol):
    """A reward that judges two responses side by side. Its scores of two groups have no common zero.

    So labels and win rates come from calls of `compare`, never from differences between stored scores.

    One that reads each pair in both orders may say `orders = True` and offer `compare_orders` and `score_orders`:
    `compare` and `score` with the judgements behind them (`ByOrder`). These are then stored, and the report
    shows how far they depend on the order.
    """

    pairwise: bool

    def compare(self, prompt: Prompt, responses: Sequence[str], pairs: np.ndarray) -> np.ndarray:
        """Judge pairs of one prompt's responses.

        Args:
            prompt: what was asked.
            responses: n texts.
            pairs: [p, 2] int, indices into the responses.

        Returns:
            [p] float64, the probability that the first of the two is better.

        Raises:
            RewardError: the pairs could not be judged; the row becomes a failure.
        """


@dataclass(frozen=True)
class ComponentRewards:
    """What a `ComponentReward` knows of n responses.

    Attributes:
        rewards: [n] float64, what `score` returns.
        parts: c arrays [n] float64, each component's own rewards.
        variances: [n] float64, variance of the parts.
    """

    rewards: np.ndarray
    parts: tuple[np.ndarray, ...]
    variances: np.ndarray


@dataclass(frozen=True)
class ByOrder:
    """What a pairwise reward that reads both orders says.

    Attributes:
        values: [p] or [n] float64, what `compare` or `score` returns.
        orders: [m, 2] float64, of each pair that was judged the probability that the first response is better
            when it is shown first, and when it is shown second.
    """

    values: np.ndarray
    orders: np.ndarray


@dataclass(frozen=True)
class Explained:
    """What a reward with `explains` says of n responses.

    Attributes:
        rewards: [n] float64, what `score` returns.
        reasons: n short phrases from a fixed set, so that they can be counted; "" where nothing is wrong.
    """

    rewards: np.ndarray
    reasons: tuple[str, ...]


@dataclass(frozen=True)
class ExpectedCalls:
    """An estimate of what a reward asks of one judge for one prompt.

    Attributes:
        judge: the judge's settings.
        requests: calls of the judge.
        input_tokens: of all calls together, each counted in full, as an endpoint without a cache bills them.
        output_tokens: of all answers together, at most.
        answers_per_request: a server that refuses `n` multiplies requests and input tokens by this.
        computed_tokens: the input tokens with every shared prefix counted once, as a local engine computes them.
        once_per_prompt: the calls write the prompt's rubric, which all stages then share.
    """

    judge: KindOptions
    requests: int
    input_tokens: int
    output_tokens: int
    answers_per_request: int = 1
    computed_tokens: int = 0
    once_per_prompt: bool = False


class ComponentReward(Reward, Protocol):
    """A reward of several parts, which are stored with the sum."""

    components: tuple[str, ...]

    def score_components(self, prompt: Prompt, responses: Sequence[str]) -> ComponentRewards:
        """The rewards as `score` gives them, with the parts behind them."""


@dataclass(frozen=True)
class RewardNeeds:
    """What a reward declares by its attributes and settings; the defaults hold for one that declares nothing.

    Attributes:
        pairwise: it is a `PairwiseReward`.
        orders: a pairwise reward tells its judgement of each order.
        components: names of its parts: it is a `ComponentReward`.
        members: the rewards that it is made of.
        relative: a response's score depends on the others in its call. True of every pairwise reward.
        reads_cut: `score`, `score_components` and `compare` take one more, optional argument `cut` (see `scored`).
        waits: a call mostly waits for another process, so prompts are scored several at a time, from threads.
        verifier: its rewards lie in [0, 1], and 1 means right.
        explains: it has `explain`, with the arguments of `score`, which returns `Explained`.
        columns: the columns of `Prompt.columns` that it reads; None for all of them.
        check_row: a method that raises `RewardError` for a prompt that it could not score, whatever the responses.
        gold_column: a method that names the column with a prompt's gold answer or tests, for the dry run.
        gold_warnings: a method that says what is ambiguous about the gold answers of a list of prompts.
        waived_guards: a method that names the guards which do not apply to a prompt (see `guards`).
        guarded_text: a method `(prompt, response)` that returns the part of a response which the guards check.
        task_of: a method that names a prompt's task, whose rewards have a scale of their own.
        expected_calls: a method `(prompt, num_responses, response_tokens)` for the dry run, which works without
            `setup`. It covers the reward's own judges, not those of its members.
        missing_eos_penalty, guards: see `PointwiseOptions`.
    """

    pairwise: bool = False
    orders: bool = False
    components: Sequence[str] = ()
    members: Sequence[Any] = ()
    relative: bool = False
    reads_cut: bool = False
    waits: bool = False
    verifier: bool = False
    explains: bool = False
    columns: Sequence[str] | None = ()
    check_row: Callable[[Prompt], None] | None = None
    gold_column: Callable[[Prompt], str] | None = None
    gold_warnings: Callable[[Sequence[Prompt]], Sequence[str]] | None = None
    waived_guards: Callable[[Prompt], Collection[str]] | None = None
    guarded_text: Callable[[Prompt, str], str] | None = None
    task_of: Callable[[Prompt], str] | None = None
    expected_calls: Callable[[Prompt, int, int], Sequence[ExpectedCalls]] | None = None
    missing_eos_penalty: float = setting(0.0)
    guards: Guards | None = setting(None)

    @property
    def has_reasons(self) -> bool:
        """Whether `scored` gives a reason for each response."""
        return self.explains or self.guards is not None

    @property
    def within_prompts(self) -> bool:
        """Whether its rewards order the responses of one call and say nothing across calls, with nothing to compare by.

        A pairwise reward, whose stored rewards are of that kind too, can be asked about any two responses instead.
        """
        return self.relative and not self.pairwise


def reward_needs(reward: Any) -> RewardNeeds:
    """What a reward declares; the defaults for None."""
    own = declared(RewardNeeds, reward, getattr(reward, "options", None))
    if own.guards is None and not own.pairwise:
        return own
    guards = (
        own.guards if isinstance(own.guards, Guards) else None
    )  # a plugin may have its own setting of this name
    columns = own.columns
    if guards is not None and guards.topic_column and columns is not None:
        columns = (*columns, guards.topic_column)
    return replace(own, relative=own.relative or own.pairwise, guards=guards, columns=columns)


def columns_of(rewards: Sequence[Any]) -> tuple[str, ...] | None:
    """The columns that any of these rewards reads; None for all."""
    each = [reward_needs(reward).columns for reward in rewards]
    return None if None in each else tuple(dict.fromkeys(name for columns in each for name in columns or ()))


def close_reward(reward: Any) -> None:
    """Call `close` where the reward has it."""
    close = getattr(reward, "close", None)
    if close is not None:
        close()


def preferences(
    reward: PairwiseReward,
    prompt: Prompt,
    responses: Sequence[str],
    pairs: np.ndarray,
    cut: np.ndarray | None = None,
    unfinished: np.ndarray | None = None,
) -> np.ndarray:
    """`reward.compare`, held to its word: [p] float64 in [SURE, 1 - SURE]; `cut` and `unfinished` as in `scored`.

    Raises:
        RewardError: see `compare`, or what came back is no list of p probabilities.
    """
    return judged(reward, prompt, responses, pairs, cut, unfinished).values


def judged(
    reward: Any,
    prompt: Prompt,
    responses: Sequence[str],
    pairs: np.ndarray,
    cut: np.ndarray | None = None,
    unfinished: np.ndarray | None = None,
) -> ByOrder:
    """The same, with the judgements of each order where the reward tells them; else none, [0, 2].

    Raises:
        RewardError: as `preferences`.
    """
    if not len(pairs):
        return ByOrder(np.empty(0), np.empty((0, 2)))
    if unfinished is not None and unfinished[pairs].any():
        return _judged_with_unfinished(reward, prompt, responses, pairs, cut, unfinished)
    needs = reward_needs(reward)
    if needs.orders:
        told = reward.compare_orders(prompt, responses, pairs)
        orders = np.asarray(told.orders, np.float64).reshape(-1, 2)
        found = ByOrder(np.asarray(told.values, np.float64), orders)
    else:
        more = (cut,) if needs.reads_cut else ()
        values = np.asarray(reward.compare(prompt, responses, pairs, *more), np.float64)
        found = ByOrder(values, np.empty((0, 2)))
    if found.values.shape != (len(pairs),):
        raise RewardError(f"compare returned shape {found.values.shape} for {len(pairs)} pairs")
    bad = np.flatnonzero(~((found.values >= 0) & (found.values <= 1)))
    if len(bad):
        raise RewardError(
            f"compare returned {found.values[bad[0]]} for pair {bad[0]}, which is not a probability"
        )
    return ByOrder(np.clip(found.values, SURE, 1 - SURE), found.orders)


def _judged_with_unfinished(
    reward: Any,
    prompt: Prompt,
    responses: Sequence[str],
    pairs: np.ndarray,
    cut: np.ndarray | None,
    unfinished: np.ndarray,
) -> ByOrder:
    """An answer is better than none, as clearly as the clearest verdict says; two without are even."""
    lost = unfinished[pairs].astype(np.float64)
    asked = ~lost.any(axis=1)
    found = judged(reward, prompt, responses, pairs[asked], cut)
    clearest = np.abs(logit(found.values)).max(initial=1.0)
    values = sigmoid(clearest * (lost[:, 1] - lost[:, 0]))
    values[asked] = found.values
    return ByOrder(values, found.orders)


@dataclass(frozen=True)
class Scoring:
    """What a reward says of n responses of one prompt.

    Attributes:
        rewards: [n] float64, less the penalty for those that were cut.
        parts: c arrays [n] float64, each component's own rewards; none of a reward of one piece. A penalty of the
            whole is in none of them.
        variances: [n] float64, variance of the parts; 0 of a reward of one piece.
        orders: [m, 2] float64, as in `ByOrder`; None of a reward that does not tell them.
        reasons: as in `Explained`, those of the guards included; none of a reward without `RewardNeeds.has_reasons`.
    """

    rewards: np.ndarray
    parts: tuple[np.ndarray, ...]
    variances: np.ndarray
    orders: np.ndarray | None = None
    reasons: tuple[str, ...] = ()


def missing_eos_penalty(reward: Any, needs: RewardNeeds | None = None) -> float:
    """Its `missing_eos_penalty`; 0 where it has no such setting.

    Raises:
        ConfigError: a pairwise reward has one: its labels and win rates come from comparisons, which would not know it.
    """
    needs = needs or reward_needs(reward)
    found = float(needs.missing_eos_penalty)
    if found and needs.pairwise:
        raise ConfigError(
            f"Reward '{reward.options.kind}' is pairwise, so its labels and win rates would ignore "
            f"missing_eos_penalty={found:g}. Remove the setting, or move it to a pointwise member of an ensemble."
        )
    return found


def penalty_in(options: KindOptions | None) -> float | None:
    """The largest `missing_eos_penalty` in a reward's settings and its members'; None where none has this setting."""
    inner = [getattr(member, "reward", None) for member in getattr(options, "members", ())]
    found = [getattr(options, "missing_eos_penalty", None), *map(penalty_in, inner)]
    return max((penalty for penalty in found if penalty is not None), default=None)


def scored(
    reward: Any,
    prompt: Prompt,
    responses: Sequence[str],
    cut: np.ndarray | None = None,
    unfinished: np.ndarray | None = None,
) -> Scoring:
    """The rewards of one prompt's candidates, with their parts or both orders' judgements where the reward tells them.

    Neither the number of rewards nor that they are finite is looked at: that is the caller's.

    Args:
        reward: a `Reward`, set up.
        prompt: what was asked.
        responses: n texts.
        cut: [n] bool, which of them the sampler cut at max_tokens; None where all are complete. A reward with
            `reads_cut` is told.
        unfinished: [n] bool, which of them never came to an answer; None where all did. The reward is not asked about
            them: they get less than the worst of the others (see `below`).

    Raises:
        RewardError: see `Reward.score`; or none of them came to an answer.
        ConfigError: see `missing_eos_penalty`.
    """
    if (
        unfinished is not None
        and unfinished.any()
        and (unread := not_asked(reward, responses, unfinished)).any()
    ):
        return _scored_with_unfinished(reward, prompt, responses, cut, unread)
    needs = reward_needs(reward)
    more = (cut,) if needs.reads_cut else ()
    orders, parts, variances = None, (), np.zeros(len(responses))
    reasons = ("",) * len(responses) if needs.has_reasons else ()
    if needs.components:
        made = reward.score_components(prompt, responses, *more)
        rewards, variances = made.rewards, np.asarray(made.variances, np.float64)
        parts = tuple(np.asarray(part, np.float64) for part in made.parts)
    elif needs.orders:
        by_order = reward.score_orders(prompt, responses)
        rewards, orders = by_order.values, np.asarray(by_order.orders, np.float64).reshape(-1, 2)
    elif needs.explains:
        explained = reward.explain(prompt, responses, *more)
        # A plugin's reason may quote an exception, and reasons are stored.
        redacted = {reason: hide(reason) for reason in set(explained.reasons) if reason}
        rewards, reasons = explained.rewards, tuple(redacted.get(each, each) for each in explained.reasons)
    else:
        rewards = reward.score(prompt, responses, *more)
    rewards, penalty = np.asarray(rewards, np.float64), missing_eos_penalty(reward, needs)
    if needs.guards is not None and rewards.shape == (len(responses),):
        violations = [faults[0] if faults else "" for faults in guard_faults(needs, prompt, responses)]
        lowered = rewards - needs.guards.penalty * np.array([bool(each) for each in violations])
        rewards = np.maximum(lowered, 0.0) if needs.verifier else lowered
        reasons = tuple(reason or violation for reason, violation in zip(reasons, violations, strict=True))
    if penalty and cut is not None and rewards.shape == cut.shape:
        rewards = rewards - penalty * cut
    return Scoring(rewards, parts, variances, orders, reasons)


def reads_reasoning(reward: Any) -> bool:
    """Whether a reward, or every one of its members, reads reasoning traces. It then scores unfinished ones too."""
    members = reward_needs(reward).members
    return all(map(reads_reasoning, members)) if members else getattr(reward, "reads_reasoning", False)


def not_asked(reward: Any, responses: Sequence[str], unfinished: np.ndarray) -> np.ndarray:
    """[n] bool, which of the unfinished responses a reward is not asked about."""
    return np.array([*map(has_failed, responses)], bool) if reads_reasoning(reward) else unfinished


def guard_faults(needs: RewardNeeds, prompt: Prompt, responses: Sequence[str]) -> list[list[str]]:
    """The guards of a reward that each response fails.

    Raises:
        RewardError: the row lacks a column that the guards or the reward read.
    """
    assert needs.guards is not None
    if needs.guarded_text:
        responses = [needs.guarded_text(prompt, each) for each in responses]
    return needs.guards.faults(prompt, responses, needs.waived_guards(prompt) if needs.waived_guards else ())


def below(worst: float, penalty: float = 0.0) -> float:
    """The reward of a response that never came to an answer: less than the `worst` answer's by `penalty` or a trace.

    The trace is the least that is left of it in single precision, in which losses read rewards.
    """
    with np.errstate(over="ignore"):
        trace = float(np.nextafter(np.float32(worst), np.float32(-np.inf)))
    return min(worst - penalty, trace if np.isfinite(trace) else worst)


def below_answers(rewards: np.ndarray, unfinished: np.ndarray) -> np.ndarray:
    """Rewards [n] that came with the responses; those that are `unfinished` have less than the worst answer at most."""
    worst = rewards[~unfinished].min(initial=np.inf)
    return np.where(unfinished, np.minimum(rewards, below(worst)), rewards)


def _scored_with_unfinished(
    reward: Any, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None, unfinished: np.ndarray
) -> Scoring:
    finished = np.flatnonzero(~unfinished)
    if not len(finished):
        raise RewardError("no response came to an answer")
    found = scored(reward, prompt, [responses[i] for i in finished], None if cut is None else cut[finished])
    if any(values.shape != finished.shape for values in (found.rewards, *found.parts, found.variances)):
        return found  # which is wrong, as whoever called will see

    def whole(values: np.ndarray, other: float) -> np.ndarray:
        filled = np.full(len(responses), other)
        filled[finished] = values
        return filled

    reasons, penalty = iter(found.reasons), missing_eos_penalty(reward)
    # Just below the worst answer would be nearly right where all answers are.
    lowest = 0.0 - penalty if reward_needs(reward).verifier else below(found.rewards.min(), penalty)
    return Scoring(
        rewards=whole(found.rewards, lowest),
        parts=tuple(whole(part, part.min()) for part in found.parts),
        variances=whole(found.variances, 0.0),
        orders=found.orders,
        reasons=tuple(NO_ANSWER if silent else next(reasons) for silent in unfinished)
        if found.reasons
        else (),
    )


def scores_of(
    reward: Any,
    prompt: Prompt,
    responses: Sequence[str],
    cut: np.ndarray | None = None,
    unfinished: np.ndarray | None = None,
) -> np.ndarray:
    """The rewards alone, held to their word: [n] float64, finite (see `scored`).

    Raises:
        RewardError: as `scored`, or what came back is not one finite number for each response.
    """
    scoring = scored(reward, prompt, responses, cut, unfinished)
    found = scoring.rewards
    if found.shape != (len(responses),):
        raise RewardError(f"returned shape {found.shape} for {len(responses)} responses")
    bad = np.flatnonzero(~np.isfinite(found))
    if len(bad):
        reason = f" ({scoring.reasons[bad[0]]})" if scoring.reasons and scoring.reasons[bad[0]] else ""
        raise RewardError(f"returned {found[bad[0]]} for candidate {bad[0]}, which is not finite{reason}")
    return found
