"""The order of a search over learning rates and weight averages, and its winner. Imports no torch.

The next candidate is a function of the measured ones, so a killed search resumes from their list.

`auto` begins at `first_rate`. It doubles the highest rate or halves the lowest while the best model is at that edge,
and also tries half the guess unless a higher rate is clearly better. With only two trainings, the second rate is
twice the guess, or half of it if the guess did harm. The search ends early if no rate can help (`why_hopeless`).

Averages are tried for a model that breaks a limit, and at last for the winner. A rate at which training diverges only
loses. If all responses get the same reward, a trained model is kept. Validation decodes as the evaluation does.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from rayflow.core.options import build
from rayflow.core.verdict_rules import Rule
from rayflow.losses.base import needs
from rayflow.training.options import TrainOptions

SHORT_STEPS = 32
"""Optimizer steps up to which `auto` affords five trainings. Longer ones would cost more than their samples."""
NEGLIGIBLE_DRIFT = 0.002
"""Nats per token. Below this, a higher rate is worth trying whatever the validation prompts show."""
DIVERGED = "diverged"
_NO_ROOM = 0.9
"""The fraction of `max_drift` from which a starting model leaves a smaller update no room."""
_HOPELESS_RANGE = 6
"""A limit that updates break over this range of sizes is broken by the data, and not by the rate."""

Point = tuple[float, float]
"""A learning rate and a scale."""


@dataclass(frozen=True, kw_only=True)
class Candidate:
    """A model with its result on the validation prompts.

    Attributes:
        learning_rate: None for the starting model.
        scale: its weights are start + scale * (trained - start).
        win_rate, low, high: against the baseline, with the interval; None if training diverged, or without validation.
        reward: its mean.
        drift: see `Drift.kl`; None where it was not measured.
        broken: a sentence for each limit that it breaks, by the limit's name.
        reasons: those of its verdict (see `ModelVerdict`).
        training_seconds, validation_seconds: what it added to the run.
        tie_margin: a win rate that is lower by no more than this ties with it (see `tie_margin`).
        has_mean_gain: see `Comparison`.
    """

    learning_rate: float | None
    scale: float = 1.0
    win_rate: float | None = None
    low: float | None = None
    high: float | None = None
    reward: float | None = None
    drift: float | None = None
    broken: dict[str, str] = field(default_factory=dict)
    reasons: dict[str, str] = field(default_factory=dict)
    training_seconds: float = 0.0
    validation_seconds: float = 0.0
    tie_margin: float = 0.0
    has_mean_gain: bool = False

    @property
    def faults(self) -> list[str]:
        """Why it cannot win, whatever its win rate. A gain need not be significant on the validation prompts."""
        reasons = filter(None, map(self.reasons.get, (Rule.LOWER_MEAN, Rule.SLICE_LOSS)))
        return [*self.broken.values(), *(text[0].lower() + text[1:-1] for text in reasons)]

    @property
    def name(self) -> str:
        """Such as "3e-05", or "3e-05 x 0.5" for an average."""
        if self.learning_rate is None:
            return "starting model"
        return rate_text(self.learning_rate) + ("" if self.scale == 1 else f" x {self.scale:g}")


def rate_text(learning_rate: float) -> str:
    """In scientific notation, also from 1e-04 up."""
    mantissa, exponent = f"{learning_rate:.6e}".split("e")
    return f"{float(mantissa):g}e{exponent}"


def first_rate(options: TrainOptions, num_parameters: float, num_steps: int) -> float:
    """Where `auto` begins. The exponents join our rates at 135M parameters with Tulu 3's at 8B and 70B."""
    if options.choose is not None and options.choose.first_rate is not None:
        return options.choose.first_rate
    loss = needs(build("loss", options.loss))
    rate, exponent = (7e-5, 0.25) if loss.imitates or loss.mostly_imitates else (3e-5, 0.5)
    rate *= (135e6 / num_parameters) ** (1 / 3) * (16 / max(8, num_steps)) ** exponent
    return float(f"{rate * (10 if options.adapter else 1):.0e}")


def planned_models(options: TrainOptions, num_steps: int) -> tuple[int, int]:
    """The most trainings of a search, and the averages of its winner."""
    assert options.choose is not None
    auto = options.choose.max_trainings or (5 if num_steps <= SHORT_STEPS else 2)
    is_one = options.is_adaptive or not options.validates
    return 1 if is_one else len(options.rates) or auto, len(options.choose.scales)


def tie_margin(win_rate: float, low: float, high: float) -> float:
    """About one standard error, but a tenth of the gain at most: on few prompts, every model would tie."""
    return max(0.0, min((high - low) / 4, (win_rate - 0.5) / 10))


def winner(candidates: Sequence[Candidate]) -> Candidate:
    """The best candidate within the limits. The first one is the starting model, which wins unless it is beaten."""
    if flat := unmeasured(candidates) or unvalidated(candidates):
        return next((each for each in flat if not each.broken), flat[0])
    return min(
        contenders(candidates),
        key=lambda each: (each.drift or 0, -(each.win_rate or 0)),
        default=candidates[0],
    )


def contenders(candidates: Sequence[Candidate]) -> list[Candidate]:
    """The eligible candidates that beat the starting model, and tie with the best. No other one can win later."""
    start, *trained = candidates
    eligible = [each for each in trained if not each.faults and _beats(each, start)]
    bar = max(((each.win_rate or 0) - each.tie_margin for each in eligible), default=0)
    return [each for each in eligible if (each.win_rate or 0) >= bar]


def _beats(candidate: Candidate, start: Candidate) -> bool:
    is_ahead = start.reward is None or (candidate.reward or 0) > start.reward
    return (candidate.win_rate or 0) > (start.win_rate or 0) or (candidate.has_mean_gain and is_ahead)


def unvalidated(candidates: Sequence[Candidate]) -> list[Candidate]:
    """The trained candidates under `validate_models: false`."""
    return [each for each in candidates[1:] if each.win_rate is None and DIVERGED not in each.broken]


def why_hopeless(candidates: Sequence[Candidate], max_drift: float | None) -> str:
    """A sentence if all trained candidates break a limit which a lower rate would break too; else ""."""
    start, *trained = candidates
    if not trained:
        return ""
    common = set.intersection(*(set(each.broken) for each in trained)) - {DIVERGED}
    if "max_drift" in common and max_drift and (start.drift or 0) >= _NO_ROOM * max_drift:
        return f"The starting model already has a drift of {start.drift:.3f}, so a lower rate would not help."
    sizes = [(each.learning_rate or 0) * each.scale for each in trained]
    if (names := sorted(common - {"max_drift"})) and max(sizes) >= _HOPELESS_RANGE * min(sizes):
        return f"Small and large updates alike break {' and '.join(names)}, so another rate would not help."
    return ""


def unmeasured(candidates: Sequence[Candidate]) -> list[Candidate]:
    """The trained candidates, if the reward has told none from the baseline. They may be far better all the same."""
    trained = [each for each in candidates[1:] if DIVERGED not in each.broken]
    is_flat = trained and candidates[0].win_rate == 0.5 and all(Rule.FLAT in each.reasons for each in trained)
    return trained if is_flat else []


def _best_trained(candidates: Sequence[Candidate]) -> Candidate | None:
    eligible = (each for each in candidates[1:] if not each.faults)
    return max(eligible, key=lambda each: (each.win_rate, -(each.drift or 0)), default=None)


def next_point(
    candidates: Sequence[Candidate], options: TrainOptions, guess: float, num_steps: int
) -> Point | None:
    """The next model to measure, after the starting model and these others; None ends the search."""
    last, best = candidates[-1], winner(candidates)
    # An average is tried where it may bring a model within the limits, and at last for the winner.
    if last.broken and DIVERGED not in last.broken and (point := _average(last, candidates, options)):
        return point
    trained = {each.learning_rate: each for each in candidates if each.learning_rate and each.scale == 1}
    assert options.choose is not None and options.choose.limits is not None
    if trained and not options.validates:
        return None
    if options.is_adaptive:
        rate = None if trained else guess
    elif options.learning_rate != "auto":
        rate = next((each for each in options.rates if each not in trained), None)
    elif why_hopeless(candidates, options.choose.limits.max_drift):
        rate = None
    elif unmeasured(candidates) and (last.drift or 0) >= NEGLIGIBLE_DRIFT:
        rate = None  # the model has moved, and the reward does not show it
    else:
        max_trainings, _ = planned_models(options, num_steps)
        rate = _next_rate(trained, _best_trained(candidates), max_trainings) if trained else guess
    if rate is not None:
        return rate, 1.0
    return (
        None
        if unmeasured(candidates) or Rule.CONSTANT in best.reasons
        else _average(best, candidates, options)
    )


def _average(candidate: Candidate, candidates: Sequence[Candidate], options: TrainOptions) -> Point | None:
    """The next smaller scale of a candidate, unless it has been measured."""
    choose, rate = options.choose, candidate.learning_rate
    assert choose is not None and choose.limits is not None
    limit, drift = choose.limits.max_drift, candidate.drift or 0
    for scale in sorted((each for each in choose.scales if each < candidate.scale), reverse=True):
        # Drift falls with the square of the scale at best.
        if rate is not None and (limit is None or drift * (scale / candidate.scale) ** 2 <= limit):
            is_measured = any((each.learning_rate, each.scale) == (rate, scale) for each in candidates)
            return None if is_measured else (rate, scale)
    return None


def _next_rate(trained: dict[float, Candidate], best: Candidate | None, max_trainings: int) -> float | None:
    """Twice the highest rate or half the lowest, while the best candidate is at that edge."""
    low, high = min(trained), max(trained)

    def is_negligible(rate: float) -> bool:
        drift = trained[rate].drift
        return not trained[rate].broken and drift is not None and drift < NEGLIGIBLE_DRIFT

    if len(trained) >= max_trainings:
        return None
    # No model has beaten a constant answer yet, and the highest rate does no harm: it needs more training, not less.
    harm = trained[high].broken or Rule.LOSS in trained[high].reasons
    if not harm and all(Rule.CONSTANT in each.reasons for each in trained.values()):
        return 2 * high
    if max_trainings == 2 and harm and not is_negligible(low):
        return low / 2  # there is no training to spare for the other direction
    if best is not None and not trained[high].broken and (best.learning_rate == high or is_negligible(high)):
        return 2 * high
    # A higher rate may have beaten the first one by chance, which must not hide the rates below it.
    is_tied = (
        best is not None and low == next(iter(trained)) and (trained[low].high or 0) >= (best.win_rate or 1)
    )
    return (
        low / 2 if (best is None or best.learning_rate == low or is_tied) and not is_negligible(low) else None
    )
