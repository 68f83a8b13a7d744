"""The rules by which a model is better than its baseline. `pipeline.verdict` applies them, and stores the result.

A gain in the mean reward alone must pass a sign-flip test at 1%. Against a significantly lower win rate, it counts
only under the user's own reward code. The score of the unchanged input is reported, and does not decide.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

import numpy as np

from rayflow.core.formatting import count, percent, reward
from rayflow.core.rows import Responses, Verdict
from rayflow.core.seeds import rng
from rayflow.core.stats import bootstrap_mean, sign_flip_p
from rayflow.core.verdict_rules import LOSSES, Outcome, Rule
from rayflow.evaluation.constant import Constant
from rayflow.evaluation.paired import Units, prompts_needed, unit_sums, widened
from rayflow.evaluation.slices import Slice, lost_slices
from rayflow.evaluation.win_rate import WinRate, win_rate

_NO_MEASURE = {Rule.UNCOMPARED, Rule.SEEN, Rule.FLAT}
_MEAN_LEVEL = 0.4
"""A gain in the mean is a second chance to be called better, so its test gets only this fraction of the level."""
_NUM_NAMED = 5


@dataclass(frozen=True, kw_only=True)
class Comparison:
    """A model beside its baseline under one reward.

    Attributes:
        name: of a second opinion; "" for the training reward.
        rows: one for each prompt that the model was not trained on, unless it failed for both models.
        pairs: the policy's and the baseline's responses, for each of `rows`.
        num_seen: the prompts that are left out because the model was trained on them.
        on_seen: the same comparison on those prompts, if there are no others.
        failed, baseline_failed: the ids of the `rows` that failed for only that model. They have the lowest reward.
        constant: None without gold answers.
        units: of `rows`.
        slices: see `slices_of`.
        unchanged: see `unchanged_sentence`.
        is_custom: whether the user's own code gave the rewards. Their mean is then the user's goal.
        is_binary: whether all rewards are 0 or 1. The win rate then only restates the fraction of right responses.
    """

    name: str = ""
    rows: Sequence[Verdict]
    pairs: Sequence[tuple[Responses, Responses]] = ()
    num_seen: int = 0
    on_seen: Comparison | None = None
    failed: Collection[str] = ()
    baseline_failed: Collection[str] = ()
    constant: Constant | None = None
    units: Units = None
    slices: Sequence[Slice] = ()
    unchanged: str = ""
    is_custom: bool = False
    is_binary: bool = False
    confidence: float = 0.95
    num_resamples: int = 10_000
    seed: int = 0

    @property
    def shown(self) -> Comparison:
        """On the unseen prompts, or on all where there are none."""
        return self.on_seen or self

    @cached_property
    def result(self) -> WinRate:
        """The figures of `rows`."""
        return win_rate(
            self.rows,
            seed=self.seed,
            num_resamples=self.num_resamples,
            confidence=self.confidence,
            units=self.units,
        )

    @property
    def leads(self) -> np.ndarray:
        """[units], the prompts' win rates above one half."""
        return unit_sums(np.array([row.win_rate - 0.5 for row in self.rows]), self.units)

    @property
    def gains(self) -> np.ndarray:
        """[units], the changes of the prompts' mean rewards."""
        return unit_sums(np.array([row.policy_reward - row.baseline_reward for row in self.rows]), self.units)

    @property
    def win_direction(self) -> int:
        """1 if the win rate's interval is above one half, -1 if it is below, else 0."""
        return int(np.sign(self.result.win_rate - 0.5)) if self.rows and self.result.excludes_half else 0

    @cached_property
    def has_mean_gain(self) -> bool:
        """Whether the mean reward shows a gain that the win rate does not, as when rare disasters are fixed."""
        is_open = self.win_direction == 0 or (self.win_direction < 0 and self.is_custom)
        return is_open and self.is_significant(self.gains, fraction=_MEAN_LEVEL)

    @property
    def direction(self) -> int:
        """1 for a significant gain, -1 for a significant loss in the win rate, else 0."""
        return 1 if self.has_mean_gain else self.win_direction

    @property
    def flat_reward(self) -> float | None:
        """The reward that all responses of both models have, if there is one."""
        first = self.rows[0].policy_reward if self.rows else None
        return first if all(row.tie_rate == 1 and row.policy_reward == first for row in self.rows) else None

    @cached_property
    def lost(self) -> list[str]:
        """A sentence for each label and task with a significant loss."""
        return [each.fall for each in lost_slices(self.slices, self.confidence)]

    @property
    def warnings(self) -> list[str]:
        """Of labels that are never right any more, on too few prompts to be sure."""
        falls = (each.fall for each in self.slices if each.is_wiped_out and each.fall not in self.lost)
        return [f"{fall} That may be chance" for fall in falls][:_NUM_NAMED]

    @property
    def more_prompts(self) -> str:
        """A sentence on how many prompts would settle a gain that may be chance; "" without a gain."""
        if self.leads.sum() < 1e-9:
            return ""
        needed = prompts_needed(
            np.array([row.win_rate - 0.5 for row in self.rows]), self.confidence, self.units
        )
        groups = (
            "" if self.units is None else f", from more than these {len(self.leads):,} values of split_by"
        )
        return f"A gain of this size takes about {count(needed, 'evaluation prompt')} to confirm{groups}."

    @property
    def missed_loss(self) -> float:
        """The largest fall of the mean reward within the interval of its change; 0 if the interval has none."""
        means = np.array([(row.policy_reward, row.baseline_reward) for row in self.rows])
        changes = means[:, 0] - means[:, 1]
        _, low, high = bootstrap_mean(
            changes, rng(self.seed, "gains"), num_resamples=self.num_resamples, confidence=self.confidence
        )
        bound = 1.0 if self.is_binary else float(np.ptp(means))
        return max(0.0, -widened((low, high), changes, self.confidence, self.units, bound)[0])

    @property
    def failures_sentence(self) -> str:
        """How many prompts failed for only one model; "" if none did."""
        sides = {"the model": self.failed, "the baseline": self.baseline_failed}
        parts = [f"{count(len(ids), 'prompt')} failed only for {side}" for side, ids in sides.items() if ids]
        return f"{', and '.join(parts)}. A failure counts as the lowest reward." if parts else ""

    def without_failures(self) -> Comparison:
        """For the direction on the prompts that the model answered."""
        kept = [place for place, row in enumerate(self.rows) if row.prompt_id not in self.failed]
        units = self.units and [self.units[place] for place in kept]
        return replace(self, rows=[self.rows[place] for place in kept], units=units, failed=())

    def is_significant(self, differences: np.ndarray, chance: float = 0.5, fraction: float = 1.0) -> bool:
        """Whether their sum is above 0 beyond sampling noise, at this `fraction` of the level."""
        level = fraction * (1 - self.confidence) / 2
        return bool(differences.sum() > 0 and sign_flip_p(differences, chance) <= level)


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


def deciding_comparisons(opinions: Sequence[Comparison], training: Comparison | None) -> list[Comparison]:
    """The second opinions, or else the training reward. A check that every response passes leaves it to the next.

    A check that gives every response 0 may be one that all fail, and still decides.
    """
    telling = [each for each in opinions if (each.flat_reward or 0) <= 0]
    return telling or (list(opinions) if training is None else [training])


def model_verdict(
    comparisons: Sequence[Comparison],
    broken: Mapping[str, str],
    fallen: Sequence[str] = (),
    training: Comparison | None = None,
    original_loss: str = "",
) -> ModelVerdict:
    """Better means a gain by the first comparison, no loss by any other measure, and no broken limit.

    Args:
        comparisons: see `deciding_comparisons`; none without an evaluation.
        broken: the limits that the model breaks.
        fallen: a sentence for each benchmark with a significant drop.
        training: under the training reward. A second opinion may decide on the gain, but cannot hide its loss.
        original_loss: a sentence on its loss against the original model, if it has one.
    """
    reasons: dict[str, str] = {}
    if fallen:
        reasons[Rule.BENCHMARK_LOSS] = " ".join(fallen)
    if original_loss:
        reasons[Rule.ORIGINAL_LOSS] = f"It loses to the original model. {original_loss}"
    for each in comparisons[1:]:
        for _, text in _losses(each) if each.rows else ():
            reasons[Rule.OPINION_LOSS] = f"Second opinion '{each.name}' finds a loss. {text}"
    if training is not None and training.rows and all(each is not training for each in comparisons):
        for text in losses_of(training).values():
            reasons[Rule.REWARD_LOSS] = f"The training reward finds a loss. {text}"
    if comparisons:
        reasons.update(_objections(comparisons[0]))
    else:
        reasons[Rule.UNCOMPARED] = "The model was not compared with another one on held-out prompts."

    if (broken and comparisons) or reasons.keys() & LOSSES:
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
    if comparison.flat_reward is not None:
        yield Rule.FLAT, f"Every response of both models has the reward {rows[0].policy_reward:g}."
        return
    if comparison.failed and comparison.without_failures().direction > comparison.direction:
        failed = count(len(comparison.failed), "prompt")
        yield Rule.FAILURES, f"{failed} failed for the model and not for the baseline, and count as losses."
    yield from _losses(comparison)
    result = comparison.result
    if comparison.direction == 0:
        yield (
            Rule.NO_GAIN,
            f"The model {_wins(result)}, which may be chance. {comparison.more_prompts}".strip(),
        )
    if result.win_rate > 0.5 and comparison.gains.sum() <= 0:
        yield (
            Rule.LOWER_MEAN,
            f"The model wins more often than it loses, but its mean reward went {_means(result)}.",
        )
    constant = comparison.constant
    if constant and not comparison.is_significant(unit_sums(constant.gains, constant.units), constant.chance):
        yield Rule.CONSTANT, f"The model does not clearly beat a constant answer. {constant.sentence}"


def losses_of(comparison: Comparison) -> dict[str, str]:
    """A sentence for each significant loss, by its rule."""
    return {rule: text for rule, text in _losses(comparison) if rule in LOSSES}


def _losses(comparison: Comparison) -> Iterator[tuple[Rule, str]]:
    result = comparison.result
    if comparison.direction < 0:
        # Few large gains can outweigh many small losses.
        is_mixed = comparison.is_significant(comparison.gains)
        yield (Rule.NO_GAIN if is_mixed else Rule.LOSS), f"The model {_wins(result)}."
    elif comparison.is_significant(-comparison.gains):
        yield Rule.MEAN_LOSS, f"The mean reward fell {_means(result)}."
    if comparison.lost:
        yield Rule.SLICE_LOSS, " ".join(comparison.lost[:_NUM_NAMED])


def _wins(result: WinRate) -> str:
    return f"wins {percent(result.win_rate)} of comparisons on {count(result.num_prompts, 'prompt')}"


def _means(result: WinRate) -> str:
    before, after = result.baseline_reward, result.policy_reward
    return f"from {reward(before, after)} to {reward(after, before)}"
