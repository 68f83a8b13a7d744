"""Whether a model is better than its baseline. The search, the reports, `publish` and the nightly gate read this."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property

import numpy as np

from rayflow.core.formatting import count, percent, reward
from rayflow.core.rows import Verdict
from rayflow.core.stats import sign_flip_p
from rayflow.core.verdict_rules import Rule
from rayflow.evaluation.constant import Constant
from rayflow.evaluation.win_rate import WinRate, win_rate


class Outcome(StrEnum):
    """As `summary.json` has it."""

    BETTER = "better"
    UNCLEAR = "no clear difference"
    WORSE = "worse"
    UNMEASURED = "could not be measured"


_LOSSES = {Rule.LOSS, Rule.MEAN_LOSS, Rule.OPINION_LOSS, Rule.BENCHMARK_LOSS}
_NO_MEASURE = {Rule.UNCOMPARED, Rule.SEEN, Rule.FLAT}


@dataclass(frozen=True, kw_only=True)
class Comparison:
    """A model beside its baseline under one reward.

    Attributes:
        name: of a second opinion; "" for the training reward.
        rows: one for each prompt that both have a reward for, and that the model was not trained on.
        num_seen: the prompts that are left out because it was.
        num_failed: how many more prompts failed for the model than for the baseline.
        constant: None without gold answers.
    """

    name: str = ""
    rows: Sequence[Verdict]
    num_seen: int = 0
    num_failed: int = 0
    constant: Constant | None = None
    confidence: float = 0.95
    num_resamples: int = 10_000
    seed: int = 0

    @cached_property
    def result(self) -> WinRate:
        """The figures of `rows`."""
        return win_rate(
            self.rows, seed=self.seed, num_resamples=self.num_resamples, confidence=self.confidence
        )

    @property
    def leads(self) -> np.ndarray:
        """[n], each prompt's win rate above one half."""
        return np.array([row.win_rate - 0.5 for row in self.rows])

    @property
    def gains(self) -> np.ndarray:
        """[n], each prompt's change of the mean reward."""
        return np.array([row.policy_reward - row.baseline_reward for row in self.rows])

    @cached_property
    def direction(self) -> int:
        """1 for a significant gain in the win rate, -1 for a significant loss, else 0."""
        sign = int(np.sign(self.result.win_rate - 0.5))
        # On few prompts the bootstrap interval alone calls an equal model better twice as often as it should.
        return sign if self.result.excludes_half and self.is_significant(sign * self.leads) else 0

    def is_significant(self, differences: np.ndarray, chance: float = 0.5) -> bool:
        """Whether their sum is above 0 beyond sampling noise."""
        return differences.sum() > 0 and sign_flip_p(differences, chance) <= (1 - self.confidence) / 2


@dataclass(frozen=True)
class ModelVerdict:
    """The decision on one model.

    Attributes:
        reasons: a sentence for each `Rule` that it fails, the gravest first.
        broken: see `LimitResult.broken`.
    """

    outcome: Outcome
    reasons: dict[str, str]
    broken: dict[str, str] = field(default_factory=dict)


UNTRAINED = ModelVerdict(Outcome.UNCLEAR, {Rule.UNTRAINED: "The search kept the starting model."})


def model_verdict(
    comparisons: Sequence[Comparison], broken: Mapping[str, str], fallen: Sequence[str] = ()
) -> ModelVerdict:
    """Better means a gain by the first comparison, no loss by any other measure, and no broken limit.

    Args:
        comparisons: under the second opinions, or else under the training reward; none without an evaluation.
        broken: the limits that the model breaks.
        fallen: the benchmarks with a significant drop.
    """
    reasons: dict[str, str] = {}
    if fallen:
        reasons[Rule.BENCHMARK_LOSS] = f"Benchmark {' and '.join(fallen)} fell."
    for each in comparisons[1:]:
        for _, text in _losses(each) if each.rows else ():
            reasons[Rule.OPINION_LOSS] = f"Second opinion '{each.name}' finds a loss. {text}"
    if comparisons:
        reasons.update(_objections(comparisons[0]))
    else:
        reasons[Rule.UNCOMPARED] = "The model was not compared with another one on held-out prompts."

    if (broken and comparisons) or reasons.keys() & _LOSSES:
        outcome = Outcome.WORSE
    elif reasons.keys() & _NO_MEASURE:
        outcome = Outcome.UNMEASURED
    else:
        outcome = Outcome.UNCLEAR if reasons else Outcome.BETTER
    return ModelVerdict(outcome, reasons, dict(broken))


def _objections(comparison: Comparison) -> Iterator[tuple[Rule, str]]:
    """All that the deciding comparison has against the model."""
    rows = comparison.rows
    if not rows:
        yield Rule.SEEN, "The model was trained on every evaluation prompt."
        return
    if all(row.tie_rate == 1 and row.policy_reward == rows[0].policy_reward for row in rows):
        yield Rule.FLAT, f"Every response of both models has the reward {rows[0].policy_reward:g}."
        return
    yield from _losses(comparison)
    result, failed = comparison.result, comparison.num_failed
    if comparison.direction == 0:
        yield Rule.NO_GAIN, f"The model {_wins(result)}, which may be chance."
    if result.win_rate > 0.5 and comparison.gains.sum() <= 0:
        yield (
            Rule.LOWER_MEAN,
            f"The model wins more often than it loses, but its mean reward went {_means(result)}.",
        )
    if comparison.direction > 0 and failed:
        lowest = min(min(row.policy_reward, row.baseline_reward) for row in rows)
        gain = comparison.gains.sum() + failed * (lowest - result.baseline_reward)
        if gain <= 0 or not comparison.is_significant(np.append(comparison.leads, [-0.5] * failed)):
            prompts = count(failed, "more prompt")
            yield (
                Rule.FAILURES,
                f"{prompts} failed for it than for the baseline. As losses, they cancel its gain.",
            )
    constant = comparison.constant
    # A model that ignores the prompt and departs from a label of 90% is right in a tenth of those cases at most.
    if constant and not comparison.is_significant(constant.gains, min(0.5, 1 - constant.score)):
        yield Rule.CONSTANT, f"The model does not clearly beat a constant answer. {constant.sentence}"


def _losses(comparison: Comparison) -> Iterator[tuple[Rule, str]]:
    result = comparison.result
    if comparison.direction < 0:
        # Few large gains can outweigh many small losses.
        is_mixed = comparison.is_significant(comparison.gains)
        yield (Rule.NO_GAIN if is_mixed else Rule.LOSS), f"The model {_wins(result)}."
    elif comparison.is_significant(-comparison.gains):
        yield Rule.MEAN_LOSS, f"The mean reward fell {_means(result)}."


def _wins(result: WinRate) -> str:
    return f"wins {percent(result.win_rate)} of comparisons on {count(result.num_prompts, 'prompt')}"


def _means(result: WinRate) -> str:
    before, after = result.baseline_reward, result.policy_reward
    return f"from {reward(before, after)} to {reward(after, before)}"
