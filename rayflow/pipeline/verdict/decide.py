"""The one place that assembles a verdict from comparisons, limits, drift and benchmarks."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from typing import Any

from rayflow.core.options import KindOptions, build
from rayflow.evaluation.collapse import MAX_PROMPTS
from rayflow.evaluation.drift import Drift
from rayflow.evaluation.limits import LimitResult, check_limits, guard_rates, reward_parts
from rayflow.evaluation.verdict import Comparison, Outcome, deciding_comparisons, losses_of, model_verdict
from rayflow.pipeline.verdict.decision import BenchmarkChange
from rayflow.pipeline.verdict.record import AgainstOriginal, Opinion, StoredVerdict
from rayflow.rewards.base import reward_needs
from rayflow.training.options import LimitOptions


@dataclass(frozen=True, kw_only=True)
class Evidence:
    """What was measured of a model.

    Attributes:
        training: against its baseline under the training reward.
        second: the same under the second opinions.
        judged: the same by a side-by-side judge, which decides only without rewards.
        original, original_benchmarks: the "baseline" and the "policy", each against `evaluate.original_model`.
        has_baseline_model: False against targets, to which no limit is relative.
        is_validation: on validation prompts, which are too few to demand a significant gain of a second opinion.
    """

    training: Comparison | None = None
    second: Sequence[Comparison] = ()
    judged: Comparison | None = None
    drift: Drift | None = None
    benchmarks: Sequence[BenchmarkChange] = ()
    original: Mapping[str, Comparison] = field(default_factory=dict)
    original_benchmarks: Mapping[str, Sequence[BenchmarkChange]] = field(default_factory=dict)
    has_baseline_model: bool = True
    is_validation: bool = False


def decide(evidence: Evidence, limits: LimitOptions, rewards: Sequence[KindOptions]) -> StoredVerdict:
    """`rewards` are all of the job's, with the training reward last."""
    training, judged = evidence.training, [evidence.judged] if evidence.judged else []
    deciding = deciding_comparisons(evidence.second, training) + judged
    built = [build("reward", each) for each in rewards]
    result = _limit_result(evidence, deciding, limits, built)
    original = {
        side: AgainstOriginal(
            opinion_of(evidence.original[side]) if side in evidence.original else None,
            tuple(evidence.original_benchmarks.get(side, ())),
        )
        for side in sorted({*evidence.original, *evidence.original_benchmarks})
    }
    own = original.get("policy", AgainstOriginal(None))
    falls = {each.name: each.fall("the original model's ") for each in own.benchmarks if each.has_fallen}
    falls |= {each.name: each.fall() for each in evidence.benchmarks if each.has_fallen}
    fallen = [f"{fall}." for fall in falls.values()]
    original_loss = own.opinion.overall_loss if own.opinion else ""
    verdict = model_verdict(deciding, result.broken, fallen, training, original_loss)
    return StoredVerdict(
        outcome=verdict.outcome,
        reasons=verdict.reasons,
        broken=verdict.broken,
        faults={name: list(faults) for name, faults in result.faults.items()},
        limit_warnings=result.warnings,
        label_warnings=tuple(deciding[0].warnings) if deciding else (),
        training=opinion_of(training) if training else None,
        second=tuple(map(opinion_of, [*evidence.second, *judged])),
        decided_by=deciding[0].name if deciding else None,
        evidence=tuple(_evidence_lines(deciding[0], verdict.outcome)) if deciding else (),
        drift=evidence.drift,
        max_drift=limits.max_drift if evidence.drift else None,
        benchmarks=tuple(evidence.benchmarks),
        guard_rates=_guard_rates(training, built[-1]) if training else {},
        original=original,
    )


def opinion_of(comparison: Comparison) -> Opinion:
    """The figures that are stored of a comparison."""
    shown = comparison.shown
    return Opinion(
        **asdict(shown.result),
        name=shown.name,
        is_binary=shown.is_binary,
        direction=shown.direction,
        has_mean_gain=shown.has_mean_gain,
        missed_loss=shown.missed_loss,
        more_prompts=comparison.more_prompts,
        num_seen=shown.num_seen,
        losses=losses_of(shown),
    )


def _limit_result(
    evidence: Evidence, deciding: Sequence[Comparison], limits: LimitOptions, rewards: Sequence[Any]
) -> LimitResult:
    """Against the baseline, and what small steps have added up to against the original model."""
    first = evidence.training or next(iter(deciding), None)
    is_confirmed = False
    if len(rewards) > 1 and deciding and deciding[0] is not evidence.training:
        is_confirmed = deciding[0].direction > 0 or (evidence.is_validation and deciding[0].gains.sum() > 0)
    check = partial(check_limits, limits, rewards=rewards, is_confirmed=is_confirmed)
    own = check(first.shown.pairs if first and evidence.has_baseline_model else (), evidence.drift)
    if not evidence.original:
        return own
    baseline, policy = (check(evidence.original[side].pairs, None) for side in ("baseline", "policy"))
    # A fault of the baseline was accepted before.
    known = {(each.limit, each.fault) for each in (*own.excesses, *baseline.excesses)}
    prefix = "against the original model, "
    added = [
        each._replace(text=prefix + each.text)
        for each in policy.excesses
        if (each.limit, each.fault) not in known
    ]
    return LimitResult(
        (*own.excesses, *added), own.warnings or tuple(prefix + each for each in policy.warnings)
    )


def _evidence_lines(comparison: Comparison, outcome: Outcome) -> Iterator[str]:
    if comparison.has_mean_gain:
        yield "The gain is in the mean reward, which rose significantly. The win rate does not show it."
    if outcome == Outcome.BETTER and comparison.constant:
        yield comparison.constant.sentence
    if comparison.unchanged:
        yield comparison.unchanged
    if comparison.failures_sentence:
        yield comparison.failures_sentence
    yield from (f"Warning: {each}." for each in comparison.warnings)


def _guard_rates(comparison: Comparison, reward: Any) -> dict[str, tuple[float, float]]:
    """Counted from the responses: a stored reason names a guard only where the verifier had no complaint."""
    guarded = [needs for needs in map(reward_needs, reward_parts(reward)) if needs.guards is not None]
    pairs = comparison.shown.pairs
    if not (guarded and pairs):
        return {}
    sides = zip(*pairs[:: -(-len(pairs) // MAX_PROMPTS)], strict=True)
    after, before = (guard_rates(guarded, side) for side in sides)
    return {name: (before.get(name, 0.0), rate) for name, rate in sorted(after.items())}
