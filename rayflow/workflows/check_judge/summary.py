"""The numbers of a check: accuracy with its interval, ties, and how far the judge follows length and order.

Accuracy is averaged over prompts. A margin is the difference of two rewards; for a pairwise reward it is log-odds,
and for a pairwise judge its fraction of wins minus 0.5. The slope on length holds the label fixed. Pairs without a
verdict are counted by reason, and excluded from the other figures.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np

from rayflow.core.seeds import rng
from rayflow.core.stats import bootstrap_mean, wilson
from rayflow.evaluation.reward_quality import JudgedPairs, LengthEffect, RewardQuality, reward_quality
from rayflow.workflows.check_judge.pairs import PairResult

SLOPE_CHARACTERS = 1000


@dataclass(frozen=True)
class Accuracy:
    """The mean over prompts of the share of their pairs that are ranked as labelled; ties count half.

    Attributes:
        low, high: a 95% bootstrap interval over prompts; Wilson's where all prompts are right, or all wrong.
    """

    accuracy: float
    low: float
    high: float
    tie_rate: float
    num_pairs: int
    num_prompts: int

    @classmethod
    def of(cls, quality: RewardQuality) -> Accuracy:
        """The part of a reward model's measures that means the same for a judge."""
        is_unanimous = quality.accuracy in (0.0, 1.0)
        low, high = (
            wilson(quality.accuracy, quality.num_prompts) if is_unanimous else (quality.low, quality.high)
        )
        return cls(quality.accuracy, low, high, quality.tie_rate, quality.num_pairs, quality.num_prompts)


@dataclass(frozen=True)
class Likeliest:
    """The likeliest rating in the place of the expected value.

    Attributes:
        difference, low, high: the expected value's accuracy less this one, with a paired 95% interval.
    """

    accuracy: Accuracy
    difference: float
    low: float
    high: float


@dataclass(frozen=True)
class OrderEffect:
    """Of a pairwise judge, over the pairs with a verdict in both orders.

    Attributes:
        first_preferred: mean preference for the response that is shown first; 0.5 without a bias.
        changed: share of pairs whose verdict (either response, or a tie) changes with the order.
        accuracy_first, accuracy_second: with the chosen response in this position.
    """

    first_preferred: float
    changed: float
    accuracy_first: float
    accuracy_second: float


@dataclass(frozen=True, kw_only=True)
class Summary:
    """Of all pairs; the measures are None if none has a verdict.

    Attributes:
        missing: pairs without a verdict, by reason. They are in no other number.
        length: by characters.
        length_slope: what `SLOPE_CHARACTERS` more than the other response add to the margin, the label held fixed.
        groups: by the value of the column that `--by` names.
    """

    num_pairs: int
    missing: dict[str, int]
    accuracy: Accuracy | None = None
    likeliest: Likeliest | None = None
    length: LengthEffect | None = None
    length_slope: float | None = None
    order: OrderEffect | None = None
    groups: dict[str, Summary] = field(default_factory=dict)


def summarize(results: Sequence[PairResult], seed: int, groups: Mapping[str, str] | None = None) -> Summary:
    """`groups` has the group of each row, by its id."""
    missing = dict(Counter(each.reason for each in results if each.margin is None).most_common())
    judged = [each for each in results if each.margin is not None]
    if not judged:
        return Summary(num_pairs=len(results), missing=missing)
    pairs = _judged_pairs(judged, _column(judged, "margin"))
    quality = reward_quality(pairs, seed=seed)
    named = groups or {}
    return Summary(
        num_pairs=len(results),
        missing=missing,
        accuracy=Accuracy.of(quality),
        likeliest=_likeliest(judged, pairs, seed),
        length=quality.length,
        length_slope=_slope(pairs),
        order=_order(judged),
        groups={
            name: summarize([each for each in results if named[each.id] == name], seed)
            for name in sorted(set(named.values()))
        },
    )


def _column(results: Sequence[PairResult], name: str) -> np.ndarray:
    """[q] float64; NaN for None."""
    return np.array([vars(each)[name] for each in results], np.float64)


def _judged_pairs(results: Sequence[PairResult], margins: np.ndarray) -> JudgedPairs:
    lengths = [_column(results, f"{side}_length").astype(np.int64) for side in ("chosen", "rejected")]
    scores = [_column(results, f"{side}_score") for side in ("chosen", "rejected")]
    size = len(results) if np.isfinite(scores).all() else 0
    return JudgedPairs(
        prompts=np.unique([each.prompt_id for each in results], return_inverse=True)[1],
        margins=margins,
        chosen_tokens=lengths[0],
        rejected_tokens=lengths[1],
        chosen_scores=scores[0][:size],
        rejected_scores=scores[1][:size],
        scores=np.concatenate([each[:size] for each in scores]),
        score_tokens=np.concatenate([each[:size] for each in lengths]),
    )


def _likeliest(results: Sequence[PairResult], pairs: JudgedPairs, seed: int) -> Likeliest | None:
    margins = _column(results, "likeliest_margin")
    if not np.isfinite(margins).all():
        return None
    gains = (np.sign(pairs.margins) - np.sign(margins)) / 2
    by_prompt = np.bincount(pairs.prompts, gains) / np.bincount(pairs.prompts)
    quality = reward_quality(_judged_pairs(results, margins), seed=seed)
    return Likeliest(Accuracy.of(quality), *bootstrap_mean(by_prompt, rng(seed, "likeliest")))


def _slope(pairs: JudgedPairs) -> float | None:
    """Least squares. Margins are of the chosen response, so the intercept takes what the label explains."""
    longer = (pairs.chosen_tokens - pairs.rejected_tokens) / SLOPE_CHARACTERS
    if not np.ptp(longer):
        return None
    centred = longer - longer.mean()
    return float(centred @ (pairs.margins - pairs.margins.mean()) / (centred @ centred))


def _order(results: Sequence[PairResult]) -> OrderEffect | None:
    first, second = _column(results, "shown_first"), _column(results, "shown_second")
    if not (np.isfinite(first).all() and np.isfinite(second).all()):
        return None
    right_first, right_second = ((np.sign(np.round(each - 0.5, 9)) + 1) / 2 for each in (first, second))
    return OrderEffect(
        first_preferred=float((first + 1 - second).mean() / 2),
        changed=float((right_first != right_second).mean()),
        accuracy_first=float(right_first.mean()),
        accuracy_second=float(right_second.mean()),
    )
