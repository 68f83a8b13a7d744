"""The hours and GPU hours of a job of rounds: what is spent, whether another round fits, and the time left.

GPU hours are those of the stages' pools and of engines that wait for a training, or of the GPU that the one process
holds. Nodes that an autoscaler holds idle do not count.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from functools import cache

from rayflow.config import RunConfig
from rayflow.core.formatting import count, duration, number
from rayflow.errors import BudgetError
from rayflow.pipeline.checks.row_counts import response_tokens
from rayflow.pipeline.gpu_hours import gpu_hours
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.rounds.decisions import rounds_without_gain
from rayflow.rounds.history import History, Result, Stop

_CHECK_SECONDS = 10.0
"""Between two readings of a round's manifests, which may be in a bucket."""


class TimeBudget:
    """`budget.hours` and `budget.gpu_hours`.

    Args:
        config, history: the job's.
        spent: gives the seconds of all commands on the job.
        held_gpus: those that the one process holds, which count also while they are idle.
        verdict_factor: gives the cost of the final evaluation, in validations.

    Attributes:
        is_spent: whether a `checker` has stopped a round.
    """

    def __init__(
        self,
        config: RunConfig,
        history: History,
        spent: Callable[[], float],
        held_gpus: float,
        verdict_factor: Callable[[], float],
    ) -> None:
        self._config, self._history, self._spent = config, history, spent
        self._held_gpus, self._verdict_factor = held_gpus, cache(verdict_factor)
        self.is_spent = False
        budget = config.budget
        self._limits = {"hours": budget and budget.hours, "gpu_hours": budget and budget.gpu_hours}

    def gpu_hours_of(self, plan: Plan, seconds: float) -> float:
        """Of a round that has taken `seconds` so far."""
        return max(gpu_hours(plan) or 0.0, self._held_gpus * seconds / 3600)

    def _used(self) -> dict[str, float]:
        results = self._history.results.values()
        return {"hours": self._spent() / 3600, "gpu_hours": sum(each.gpu_hours for each in results)}

    def _typical(self) -> Result | None:
        """The slower of the last two rounds. Round 1 also starts the engines and measures the starting model."""
        trained = [each for each in self._history.results.values() if not each.untrained]
        return max(trained[1:][-2:] or trained, key=lambda each: each.seconds, default=None)

    def _rounds_left(self) -> dict[str, int]:
        """For each limit, the rounds that fit before the final evaluation."""
        typical, used = self._typical(), self._used()
        if typical is None or not typical.seconds or not any(self._limits.values()):
            return {}
        verdict = self._verdict_factor() * typical.measuring_seconds / typical.seconds
        costs = {"hours": typical.seconds / 3600, "gpu_hours": typical.gpu_hours}
        return {
            unit: max(0, math.floor((limit - used[unit]) / costs[unit] - verdict))
            for unit, limit in self._limits.items()
            if limit and costs[unit]
        }

    def why_stop(self) -> Stop | None:
        """None if another round is expected to fit."""
        for unit, left in self._rounds_left().items():
            if not left:
                return Stop(
                    "budget", self._sentence(unit, self._used()[unit], "Another round would exceed it")
                )
        return None

    def _sentence(self, unit: str, used: float, finding: str) -> str:
        limit = self._limits[unit]
        spent = f"budget.{unit} is {limit:g}, of which {number(used)} are spent"
        return f"{spent}. {finding}. A higher budget continues the job."

    def checker(self, plan: Plan, seconds: Callable[[], float]) -> Callable[[], None]:
        """A function that raises `BudgetError` once the budget is spent, unless the round's training has begun."""
        next_check = 0.0

        def check() -> None:
            nonlocal next_check
            if not any(self._limits.values()) or time.monotonic() < next_check:
                return
            used = self._used()
            used["gpu_hours"] += self.gpu_hours_of(plan, seconds())
            for unit, limit in self._limits.items():
                if limit and used[unit] >= limit and plan.artifacts["train"].identity is None:
                    finding = f"{plan.config.name} was stopped before its training, and its samples are kept"
                    self.is_spent = True
                    raise BudgetError(self._sentence(unit, used[unit], finding))
            next_check = time.monotonic() + _CHECK_SECONDS

        return check

    def time_left(self) -> str:
        """A sentence for the terminal; "" if no round is left, or none is known to go by."""
        typical, rounds = self._typical(), self._config.rounds
        if typical is None:
            return ""
        most = min(self._rounds_left().values(), default=math.inf)
        if rounds.num != "auto":
            left = min(most, rounds.num - len(self._history.results))
            return f"About {duration(left * typical.seconds)} left." if left > 0 else ""
        fewest = min(most, max(1, rounds.patience - rounds_without_gain(self._history)))
        if fewest <= 0:
            return ""
        if fewest == most:
            return f"About {duration(most * typical.seconds)} left."
        within = "" if most == math.inf else f", at most {duration(most * typical.seconds)}"
        return f"At least {duration(fewest * typical.seconds)} left ({count(int(fewest), 'round')}){within}."


def verdict_factor(evaluated: Plan, validated: Plan) -> float:
    """How many validations the final evaluation costs, by the tokens that each may generate."""
    measuring = validated.dependents(["train"])
    tokens = {
        name: response_tokens(evaluated, stage, stage.sampling.num_candidates) or 0.0
        for name, stage in evaluated.stages.items()
        if isinstance(stage, SampleStage)
    }
    final = sum(each for name, each in tokens.items() if name not in validated.stages)
    return final / max(1.0, sum(each for name, each in tokens.items() if name in measuring))
