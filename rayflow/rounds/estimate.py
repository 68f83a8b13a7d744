"""The dry run's lines on a whole job of rounds: its validation, its hours and its disk."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from rayflow.config import RunConfig
from rayflow.core.formatting import count, duration, memory
from rayflow.pipeline.checks.capacity import Need, needs
from rayflow.pipeline.checks.capacity_table import gpu_hours_of, rounded_hours, wall_hours_of
from rayflow.pipeline.plan import Plan
from rayflow.plans.run import build_run_plan
from rayflow.rounds.configs import without_evaluation, without_repeated_checks
from rayflow.rounds.history import History
from rayflow.rounds.prompts import FEW_PROMPTS
from rayflow.training.memory import model_size, saved_bytes

_KEPT_MODELS = 4
"""Under `auto`, besides the one in training: the best, its start, the latest, and a scaled copy."""
_EXAMPLE_ROUNDS = 10


def validation_lines(config: RunConfig, history: History) -> Iterator[str]:
    """On which prompts the rounds are compared."""
    validation = history.validation
    if history.is_sequence:
        return
    if validation is None:
        if config.prompts.evaluation is None:
            yield "Rounds are not compared, and the last one is the result. Set prompts.validation to keep the best."
        else:
            yield "Rounds are compared on the evaluation prompts. Set prompts.validation for an independent verdict."
        return
    source = "of prompts.validation" if validation.border is None else "set aside from training"
    yield f"Rounds are compared on {count(validation.num_prompts, 'prompt')} {source}."
    if validation.num_prompts < FEW_PROMPTS:
        yield f"On fewer than {FEW_PROMPTS} prompts, chance decides between rounds. Add prompts."


def whole_job_lines(config: RunConfig, history: History, plans: Sequence[Plan]) -> tuple[list[str], float]:
    """The sentences, and the bytes that the job may still store. `plans` are those of `checked_rounds`."""
    done = len(history.results)
    verdict: list[Need] = []
    if history.is_auto:
        evaluated = plans[0]
        plans = [build_run_plan(without_evaluation(plan.config)) for plan in plans]  # type: ignore[arg-type]
        plans[-1] = without_repeated_checks(plans[-1])
        verdict = needs(evaluated, only=set(evaluated.stages) - set(plans[0].stages), redo=evaluated.stages)
    first, *later = [_needs(plan, place, config) for place, plan in enumerate(plans)]
    lines, typical = [], later[-1]
    if config.rounds.num != "auto":
        num = config.rounds.num
    else:
        fitting = _fitting_rounds(config, typical, [*first, *verdict])
        num = max(done + 1, fitting or done + _EXAMPLE_ROUNDS)
        bound = (
            f"The budget allows about {count(num, 'round')}"
            if fitting
            else f"This estimate assumes {num} rounds"
        )
        lines.append(f"The job stops after {count(config.rounds.patience, 'round')} without a gain. {bound}.")
    rounds = [first, *later, *[typical] * (num - len(plans))][done:num]
    whole = f"The whole job ({count(len(rounds), 'round')}{' left' if done else ''})"
    timed = (each for number, each in history.results.items() if not history.is_warm_up(number))
    seconds = [each.seconds for each in timed if not each.untrained]
    if hours := sum(map(gpu_hours_of, [*rounds, verdict])):
        wall = sum(map(wall_hours_of, [*rounds, verdict]))
        lines.append(
            f"{whole}: {rounded_hours(hours)} GPU hours, and {rounded_hours(wall)} of wall-clock time."
        )
    elif seconds:
        lines.append(f"{whole}: about {duration(len(rounds) * seconds[-1])}, at the speed of round {done}.")
    else:
        limit = (
            f", and budget.hours is {config.budget.hours:g}" if config.budget and config.budget.hours else ""
        )
        lines.append(
            f"{whole}: without a known GPU, the time is estimated after round {config.rounds.first_sampled}{limit}."
        )
    policy = model_size(config.model)
    model = saved_bytes(policy, config.train) if policy else 0
    data = sum(need.disk for each in (*rounds, verdict) for need in each if need.stage != "train")
    training = max((need.disk for each in rounds for need in each if need.stage == "train"), default=0)
    weights = training + model * (_KEPT_MODELS if history.is_auto else max(0, len(rounds) - 1))
    growth = "whatever the number of rounds" if history.is_auto else "one model for each round"
    lines.append(f"Its disk: up to {memory(weights)} of weights ({growth}), and {memory(data)} of responses.")
    return lines, data + weights


def _needs(plan: Plan, place: int, config: RunConfig) -> list[Need]:
    """Of a round that has not begun. Later rounds share the starting model's responses with the first."""
    own = set(plan.dependents(["prompts"]) if place else plan.stages)
    if place and not config.rounds.resample:
        own -= set(plan.shared)
    return needs(plan, only=own, redo=own)


def _fitting_rounds(config: RunConfig, typical: list[Need], once: list[Need]) -> int | None:
    """How many rounds the budget pays for; None without a budget or an estimate."""
    budget = config.budget
    limits = ((budget and budget.hours, wall_hours_of), (budget and budget.gpu_hours, gpu_hours_of))
    fitting = [
        1 + max(0, math.floor((limit - cost(once)) / cost(typical)))
        for limit, cost in limits
        if limit and cost(typical)
    ]
    return min(fitting, default=None)
