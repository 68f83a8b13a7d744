"""The learning rate and the weight of `stay_close` of a round or a night, which follow from the last training.

    the last training                            learning rate                    weight of `stay_close`
    exceeded `max_drift` before scaling          x 0.7, down to x 0.25            x 2
    used more than 70% of `max_drift`                                             x 2
    used less than 40% of `max_drift`                                             x 0.5
    lost, diverged, or broke another limit       x 0.5
    did not pass, and drifted less than 0.002    x 2

The weight stays between its lowest value and eight times that. The rate also falls with the fourth root of the number
of rows. Under an adaptive rate, a factor below 1 applies to `train.target_kl`, squared. A night's target recovers after
a promotion, up to the configured one.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from rayflow.core.verdict_rules import LOSSES, Rule
from rayflow.training.search import DIVERGED, NEGLIGIBLE_DRIFT

_NEAR_LIMIT, _FAR_FROM_LIMIT = 0.7, 0.4
"""Fractions of `max_drift`."""
_MAX_WEIGHT_FACTOR = 8
TARGET_GROWTH = 4.0
_LOSSES = {*LOSSES, DIVERGED}


class LastTraining(Protocol):
    """What a round or a night records of its training. `drift` is from before its update was scaled back."""

    @property
    def learning_rate(self) -> float: ...
    @property
    def target_kl(self) -> float | None: ...
    @property
    def stay_close(self) -> float: ...
    @property
    def num_rows(self) -> int: ...
    @property
    def drift(self) -> float | None: ...
    @property
    def failed(self) -> Sequence[str]: ...


@dataclass(frozen=True)
class Tuning:
    """The settings of one training.

    Attributes:
        learning_rate: None leaves it to the first guess.
        reason: a sentence if a setting has changed since the last training.
        rate_factor: what the last training's outcome asks of the rate.
    """

    learning_rate: float | None
    stay_close: float
    reason: str = ""
    rate_factor: float = 1.0


def next_tuning(
    last: LastTraining | None,
    num_rows: int,
    min_weight: float,
    max_drift: float | None,
    start_drift: float = 0.0,
) -> Tuning:
    """Each kind of failure changes the setting that helps against it, so that no failed training is repeated.

    `start_drift` is the drift of the model that the last training began with.
    """
    if last is None:
        return Tuning(None, min_weight)
    used = last.drift / max_drift if max_drift and last.drift is not None else 0.0
    rate_factor, weight_factor, reason = 1.0, 1.0, ""
    if _LOSSES.intersection(last.failed) or set(last.failed) - {*Rule, "max_drift"}:
        rate_factor, reason = 0.5, "The last training did harm."
    elif last.drift is not None and abs(last.drift - start_drift) < NEGLIGIBLE_DRIFT and last.failed:
        rate_factor, reason = 2.0, "The last training hardly changed the model."
    if used > 1:
        # Adam's steps keep their size under any weight, so the weight alone cannot remove their noise.
        rate_factor = min(rate_factor, 0.7, max(0.25, used**-0.5))
        weight_factor, reason = 2.0, "The last training exceeded the limit on drift."
    elif used > _NEAR_LIMIT:
        weight_factor, reason = 2.0, reason or "The last training came near the limit on drift."
    elif used < _FAR_FROM_LIMIT:
        weight_factor = 0.5
    # The exponent is that of the first guess.
    rate = last.learning_rate * rate_factor * (last.num_rows / num_rows) ** 0.25
    weight = min(max(min_weight, weight_factor * last.stay_close), _MAX_WEIGHT_FACTOR * min_weight)
    return Tuning(float(f"{rate:.2e}"), weight, reason, rate_factor)


def next_target(last: LastTraining | None, rate_factor: float, configured: float, highest: float) -> float:
    """`target_kl` for an adaptive rate. Its factors are the squares of a rate's.

    A large step pays while the samples agree on a direction, which a significant gain shows. Otherwise it is mostly
    noise, and damages what the model can do already.
    """
    if last is None or last.target_kl is None:
        return configured
    if rate_factor < 1:
        target = last.target_kl * rate_factor**2
    elif last.failed:
        target = min(last.target_kl, max(configured, last.target_kl / 2))
    else:
        target = last.target_kl * TARGET_GROWTH
    return float(f"{min(target, highest):.3g}")
