"""The decisions of a job of rounds: which model is the best, where the next round starts, and when to stop.

They are functions of the history, so a killed job makes the same ones again.

A gain is a validation reward above the highest so far, by more than 2% of the job's gain until then. A job without
one still continues while the validation reward or the candidates' mean reward has an upward trend. Up to three
harmful rounds since the last gain use up no patience, because each halves the rate.

Under an adaptive rate, the last round sets the next `target_kl`:

    significantly better than the best model      x 4, up to four times the configured target
    the best, and significantly above the start   the same
    neither                                       x 0.5 if above the configured target; if below, their geometric mean
    harmful                                       x 0.25, which halves the rate
    beyond the drift limit                        x 0.5 or less; for the best round, at least x its scale squared

The target rises above the configured one only under `num: auto`, and only while most candidates score below their
prompt's best. Otherwise the model already gives the responses that it would learn, and a large step mostly breaks what
was right.

Without a significant gain over the best model, the target does not rise above a quarter of any target that was too
large. A named rate follows `tuning.next_tuning`, and never rises to a rate that has done harm. With `stay_close`, it
doubles only before the first gain.
"""

from __future__ import annotations

import itertools
import math
import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from rayflow.config import RunConfig
from rayflow.core.formatting import count, reward
from rayflow.core.verdict_rules import LOSSES, Rule
from rayflow.evaluation.verdict import Comparison, Outcome, losses_of, model_verdict
from rayflow.rounds.history import REWARD, START, History, Result, Round, Scores, Stop
from rayflow.training.search import DIVERGED, NEGLIGIBLE_DRIFT
from rayflow.training.tuning import TARGET_GROWTH, next_target, next_tuning

_MIN_GAIN = 0.02
"""Of the gain so far. Without it, a reward that creeps up by rounding errors would never end the job."""
_FALL_CONFIDENCE = 0.9995
"""A second opinion is compared with its highest value in every round. At 95%, chance would end most long jobs.

It cannot be much higher, because `sign_flip_p` is at least 0.0001 for few prompts.
"""
_OPINION_MARGIN = 1.5
"""Standard errors by which the best model's first second opinion may be below its highest value."""
_FALL_MARGIN, _FALL_ROUNDS = 1.5, 3
"""Standard errors and rounds: how far and how long a model that is continued may be below the start."""
_MAX_RETRIES = 3
"""Harmful rounds since the last gain that use up no patience. Each halves the rate, which ends at an eighth."""
_TOO_LARGE = (LOSSES - {Rule.ORIGINAL_LOSS}) | {DIVERGED, "max_drift"}
"""These failures show that a step was too large. A `lasting_fall` does not, since it need not be significant."""
_MIN_BEATEN = 0.5
"""The target may rise above the configured one only while `Result.beaten` is higher than this."""
_TREND_ROUNDS, _TREND_PROMPTS = 3, 1000
_TREND_MARGIN = 0.7
"""Standard errors by which the candidates' reward must rise."""
_EMPTY_ROUNDS = 2
"""With `prompts_per_round`, one round's prompts may lack a signal that the next round's have."""


def judged(
    result: Result,
    against_best: Comparison | None,
    against_peaks: Sequence[Comparison] = (),
    broken: Mapping[str, str] | None = None,
    fall: str = "",
) -> Result:
    """A measured round, with the decision on its model.

    Args:
        result: its figures.
        against_best: under the training reward, with the best model so far; None if there is nothing to compare.
        against_peaks: under each second opinion, with the model that this opinion has rated highest.
        broken: the limits that it breaks, and other damage, by name.
        fall: see `lasting_fall`.
    """
    broken = dict(broken or {})
    harm = [f"It breaks {name}: {text}." for name, text in broken.items()]
    if against_best is None:
        return replace(result, is_best=not harm, harm=" ".join(harm), failed=[*broken])
    verdict = model_verdict([against_best], {})
    if verdict.outcome == Outcome.WORSE:
        harm.append(f"Compared with the best model so far: {' '.join(losses_of(against_best).values())}")
    elif fall:
        harm.append(fall)
    gain, fallen = against_best.gains.sum(), ""
    for opinion in against_peaks:
        strict = replace(opinion, confidence=_FALL_CONFIDENCE)
        if strict.is_significant(-strict.gains):
            before, after = opinion.result.baseline_reward, opinion.result.policy_reward
            harm.append(
                f"Second opinion '{opinion.name}' fell from {reward(before, after)} to {reward(after, before)}."
            )
            fallen = opinion.name if gain > 0 else fallen
    # Rewards of 0 and 1 often tie. The earlier model was picked for a high score, so more of that was luck.
    is_best = not harm and gain >= 0 and against_best.gains.any()
    if against_peaks and not harm:
        gains = against_peaks[0].gains
        holds = gains.sum() >= -_OPINION_MARGIN * gains.std() * math.sqrt(len(gains))
        is_best = holds and (gain > 0 or (gain == 0 and gains.sum() > 0))
    failed = [*map(str, verdict.reasons), *broken]
    if harm and verdict.outcome != Outcome.WORSE and not broken:
        failed.append(Rule.ORIGINAL_LOSS if fall else Rule.OPINION_LOSS)
    return replace(
        result,
        is_best=bool(is_best),
        best_reward=against_best.result.baseline_reward,
        harm=" ".join(harm),
        failed=failed,
        fallen_opinion=fallen,
    )


def lasting_fall(history: History, start: int, against_start: Comparison) -> str:
    """A sentence if a round that continued `start` is too far or too long below the starting model; else "".

    A significance test would let a damaged model go on for many rounds. Going back costs little if it was only chance.
    """
    gains = against_start.gains
    if gains.sum() >= 0:
        return ""
    if gains.sum() < -_FALL_MARGIN * gains.std() * math.sqrt(len(gains)):
        return "It is probably worse than the starting model."
    for _ in range(_FALL_ROUNDS - 1):
        if start == START or (history.gain_of(start) or 0.0) >= 0:
            return ""
        start = history.rounds[start - 1].start
    return f"The model has been below the start for {_FALL_ROUNDS} rounds."


def peak_of(history: History, opinion: str) -> int:
    """The harmless model that a second opinion has rated highest."""
    numbers = [START, *(number for number, result in history.results.items() if result.is_continued)]
    gains = {number: gain for number in numbers if (gain := history.gain_of(number, opinion)) is not None}
    return max(gains, key=gains.__getitem__, default=START)


def next_start(history: History) -> int:
    """The last round, unless it did harm: a slow round is no reason to discard what it has learned.

    After harm it is the best round. But if that round continued the starting model without a significant gain, its step
    may have done the same harm unseen. Beginning again costs one round.
    """
    trained = [number for number, result in history.results.items() if result.untrained in ("", DIVERGED)]
    if not trained:
        return START
    last, best = trained[-1], history.best
    if history.continues_harm or history.results[last].is_continued:
        return last
    is_first = best != START and history.rounds[best - 1].start == START and not history.is_warm_up(best)
    return START if history.is_auto and is_first and not history.results[best].beats_start else best


def next_round(config: RunConfig, history: History) -> Round:
    """The start and the training settings of the round after the finished ones."""
    round_ = Round(number=len(history.results) + 1, start=next_start(history))
    results = {number: result for number, result in history.results.items() if not history.is_warm_up(number)}
    trained = [number for number, result in results.items() if result.learning_rate or result.target_kl]
    if not trained:
        return replace(
            round_, learning_rate=history.rounds[min(results) - 1].learning_rate if results else None
        )
    record, last = history.rounds[trained[-1] - 1], results[trained[-1]]
    if config.train.searches:  # it begins at the last winner
        return replace(round_, learning_rate=last.learning_rate)
    if history.continues_harm:
        return round_
    start_drift = 0.0 if record.start == START else history.results[record.start].kept_drift or 0.0
    tuning = next_tuning(last, last.num_rows, config.train.stay_close, config.limits.max_drift, start_drift)
    if config.train.is_adaptive:
        # It gained, and its excess is removed. The nights' cut would stall a job that has only touched the limit.
        factor = max(tuning.rate_factor, last.scale) if last.is_best else tuning.rate_factor
        usual, is_compared = config.train.target_kl, last.best_reward is not None
        has_room = last.beaten is None or last.beaten > _MIN_BEATEN
        highest = usual * (TARGET_GROWTH if history.is_auto and is_compared and has_room else 1)
        target = next_target(last, factor, usual, highest)
        if factor >= 1:
            target = max(target, _raised_target(last, target, usual, highest, results.values()))
        return replace(round_, target_kl=target, stay_close=tuning.stay_close if history.is_auto else None)
    rate = tuning.learning_rate
    assert rate is not None
    if last.is_best and last.scale < 1:
        # It gained, and its excess is removed. The nights' cut would stall a job that has only touched the limit.
        rate = max(rate, float(f"{last.learning_rate * last.scale:.2e}"))
    too_high = [each.learning_rate for each in results.values() if each.harm or each.scale < 1]
    # Under `stay_close`, the drift stands still also while a model that has learned is changing.
    may_rise = history.is_auto and not (config.train.stay_close and _has_learned(history))
    # Drift is measured on ordinary prompts, and stays small while a narrow task breaks.
    has_fallen = (history.gain_of(trained[-1]) or 0.0) < 0
    if rate > last.learning_rate and (has_fallen or not may_rise or rate >= min(too_high, default=math.inf)):
        rate = last.learning_rate
    if history.is_auto:
        return replace(round_, learning_rate=rate, stay_close=tuning.stay_close)
    # A fixed number of rounds trains as configured, until that does harm.
    return replace(round_, learning_rate=rate if last.harm or last.scale < 1 else record.learning_rate)


def _raised_target(
    last: Result, target: float, usual: float, highest: float, results: Iterable[Result]
) -> float:
    """What a harmless round allows without a significant gain of its own: less than any target that was too high.

    One round's gain is rarely significant, but the job's is. So a best round that beats the start earns the large step.
    After any other, a lowered target goes halfway back: a broken limit or a slight fall may have had another cause.
    """
    safe = min(
        (
            each.target_kl / TARGET_GROWTH
            for each in results
            if each.target_kl and (each.scale < 1 or _TOO_LARGE.intersection(each.failed))
        ),
        default=math.inf,
    )
    if last.is_best and last.beats_start and last.target_kl:
        return min(last.target_kl * TARGET_GROWTH, highest, safe)
    return float(f"{math.sqrt(target * min(usual, safe)):.3g}")


def _has_learned(history: History) -> bool:
    """A round that hardly changed the model, and had no significant gain, is the best one by chance."""
    return any(
        each.is_best and (not each.failed or each.drift is None or each.drift >= NEGLIGIBLE_DRIFT)
        for number, each in history.results.items()
        if not history.is_warm_up(number)
    )


def why_stop(config: RunConfig, history: History, prompts: str, limits: str) -> Stop | None:
    """Why no further round is worth training; None if one is. The budget is not considered here.

    Args:
        config: the job's.
        history: its record.
        prompts, limits: see `Round`. Rounds under other prompts, limits or rewards say nothing about the next one.
    """
    num, patience, finished = (
        config.rounds.num,
        config.rounds.patience,
        history.rounds[: len(history.results)],
    )
    recent = list(
        itertools.takewhile(
            lambda each: (each.prompts, each.limits) == (prompts, limits) and not each.has_former_reward,
            (each for each in reversed(finished) if not history.is_warm_up(each.number)),
        )
    )
    results = [each.result for each in recent if each.result is not None]  # the latest one first
    if results and results[0].fallen_opinion and not history.continues_harm:
        name = results[0].fallen_opinion
        return Stop(
            "second_opinion",
            f"Second opinion '{name}' fell while the reward rose, which suggests reward hacking. Read the responses.",
        )
    empty = list(itertools.takewhile(lambda each: each.untrained not in ("", DIVERGED), results))
    if len(empty) >= (_EMPTY_ROUNDS if config.rounds.prompts_per_round else 1):
        return Stop(
            "nothing_to_learn", f"There is nothing left to learn from these prompts. {empty[0].untrained}"
        )
    if num != "auto":
        return Stop("num", f"All {count(num, 'round')} are done.") if len(finished) >= num else None
    if min(len(results), rounds_without_gain(history)) < patience:
        return None
    if _is_rising(history, results[:patience]) or _candidates_improve(history, patience):
        return None
    if any(each.scale < 1 or "max_drift" in each.failed for each in results[:patience]):
        return Stop(
            "drift",
            f"The model has reached the drift limit of {config.limits.max_drift:g}, and {count(patience, 'round')} "
            "brought no clear gain within it. A higher evaluate.limits.max_drift continues the job.",
        )
    if all((history.gain_of(each.number) or 0) < 0 for each in recent[:patience]):
        return Stop("no_gain", f"The last {count(patience, 'round')} fell below the starting model.")
    return Stop(
        "no_gain",
        f"The last {count(patience, 'round')} brought no clear gain. More prompts or a higher rounds.patience continue "
        "the job.",
    )


def _is_rising(history: History, latest_first: Sequence[Result]) -> bool:
    """Whether these rounds have an upward trend. They may be catching up with a round that was only lucky."""
    means = [each.scores.rewards.get(REWARD) for each in reversed(latest_first) if not each.harm]
    known = [each for each in means if each is not None]
    if len(known) < _TREND_ROUNDS:
        return False
    rise = statistics.linear_regression(range(len(known)), known).slope * len(known)
    return rise > _MIN_GAIN * (history.gain_of(history.best) or 0.0) > 0


def _candidates_improve(history: History, patience: int) -> bool:
    """Whether the training samples' reward has an upward trend, along the models that the last round has continued.

    Each round draws new prompts. So their errors average out, while those of the validation prompts stay.
    """
    number, sampled = len(history.results), list[Scores]()
    if next_start(history) != number:  # the trend up to the best model is no news
        return False
    while number != START and not _is_enough(sampled, patience):
        if (scores := history.results[number].sampled) is None or history.rounds[
            number - 1
        ].has_former_reward:
            break
        sampled.insert(0, scores)
        number = history.rounds[number - 1].start
    if len(sampled) < _TREND_ROUNDS:
        return False
    places = range(len(sampled))
    slope = statistics.linear_regression(places, [each.rewards[REWARD] for each in sampled]).slope
    error = statistics.fmean(each.errors[REWARD] for each in sampled)
    noise = error / math.sqrt(statistics.pvariance(places) * len(sampled))
    least = _MIN_GAIN * (history.gain_of(history.best) or 0.0) / len(sampled)
    return slope > max(_TREND_MARGIN * noise, least)


def _is_enough(sampled: Sequence[Scores], patience: int) -> bool:
    """Small rounds need a longer look back, to see a trend at all."""
    has_prompts = sum(each.num_prompts for each in sampled) >= _TREND_PROMPTS
    return len(sampled) >= (patience if has_prompts else 2 * patience)


def rounds_without_gain(history: History) -> int:
    """How many rounds have followed the last one that raised the validation reward, besides the retries after harm.

    The first harmless round after the first retry is also free: it has half the rate, and so shows little.
    """
    start = level = history.start.rewards.get(REWARD, 0.0)
    since, retries, validation = 0, 0, None
    for number, result in history.results.items():
        if history.rounds[number - 1].validation != validation and result.best_reward is not None:
            validation, level = history.rounds[number - 1].validation, result.best_reward
            start = history.start_of(number).rewards.get(REWARD, 0.0)
        mean = result.scores.rewards.get(REWARD, -math.inf)
        if not result.harm and mean > level + _MIN_GAIN * (level - start):
            level, since, retries = mean, 0, 0
        elif result.harm and retries < _MAX_RETRIES:
            retries += 1
        elif retries != 1 or not history.results[number - 1].harm:
            since += 1
    return since
