"""The learning rate of a training that is to end at a given KL from its start, on the task's own responses.

No guessed rate suits both a weak and a tuned model, or 135M and 8B parameters. So the trainer measures how far its
first steps have moved the policy, and scales the rest of its schedule.

The KL is summed over a response. It is measured on 8 to 32 of the prompts that train last, after each of the first
four steps and about 16 times later, with one forward pass each time. The first step takes a quarter of the search's
guess, and the rate stays below 32 times that guess. A training run of four or five steps can end far short of its
target, if its first step has moved the policy more than the later steps do. If that step alone passes twice the target,
the training begins again from a lower guess (see `overshoot`), at most three times.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np
import torch

from rayflow.training.backends.base import Backend, learning_rate
from rayflow.training.dataset import TrainingGroup
from rayflow.training.job import TrainJob
from rayflow.training.memory import model_size
from rayflow.training.metrics import PEAK_RATE, TARGET_KL, TASK_KL, Metrics
from rayflow.training.overshoot import OvershootError
from rayflow.training.pack import Batch, pack
from rayflow.training.search import first_rate

_FIRST_FACTOR = 0.25
"""Of the guessed rate, which may be several times too high. A new Adam's first step is also its largest."""
_MAX_CHANGE, _MAX_RISE = 8.0, 2.0
"""Of the rate, after one measurement. The second bound applies above the guessed rate."""
_FACTORS = (1e-3, 32.0)
"""The upper bound holds a loss that has reached its minimum, which no rate would move any further."""
_MAX_OVERSHOOT, _MAX_RESTARTS = 2.0, 3
"""The first is a multiple of the target. A KL that no lower rate removes is rounding noise, so restarts must end."""
_EARLY_STEPS, _NUM_CHECKS = 4, 16
_RESPONSES, _POSITIONS = 2, 256
"""Of one prompt that are measured. The positions bound the memory of their logits."""


class TaskKl:
    """KL(start || policy) along some of the training responses. Make it while the backend holds the starting model.

    Attributes:
        entropy: the starting model's, in nats per response.
    """

    def __init__(self, groups: Sequence[TrainingGroup], backend: Backend, shared: bool) -> None:
        self._backend = backend
        self._passes: list[tuple[Batch, float]] = []
        entropy = 0.0
        # All workers take equally many passes, since ZeRO-3 gathers the weights for each.
        for first in range(0, len(groups), backend.world_size):
            index = first + backend.rank
            batch, scale = _sampled(groups[index % len(groups)], shared, backend.config.is_encoder_decoder)
            with torch.no_grad():
                top = backend.logprobs(replace(batch, gives_top_tokens=True)).cpu()
            token_ids, logprobs = top.tensor_split([top.shape[1] // 2], dim=1)
            weight = scale / len(groups) if index < len(groups) else 0.0
            entropy -= weight * float((logprobs.exp() * logprobs).sum())
            self._passes.append(
                (replace(batch, top_token_ids=token_ids.long(), top_logprobs=logprobs), weight)
            )
        self.entropy = self._added_up(entropy)

    def __call__(self) -> float:
        """Nats per response, the same on every worker."""
        with torch.no_grad():
            own = sum(weight * float(self._backend.logprobs(batch)) for batch, weight in self._passes)
        return max(0.0, self._added_up(own))

    def _added_up(self, own: float) -> float:
        return float(self._backend.add_up(np.array([own]))[0])


def _sampled(group: TrainingGroup, shared: bool, needs_all: bool) -> tuple[Batch, float]:
    """A pass over evenly spaced tokens, and the factor that turns their sum into a mean response's."""
    responses = [each for place, each in enumerate(group.response_token_ids) if place != group.target]
    responses = responses[:_RESPONSES] or list(group.response_token_ids)
    batch = pack([(group.prompt_token_ids, responses)], shared=shared)
    num_tokens = len(batch.predictors)
    predictors = batch.predictors[:: 1 if needs_all else max(1, math.ceil(num_tokens / _POSITIONS))]
    return replace(batch, predictors=predictors), num_tokens / max(1, len(predictors)) / len(responses)


class StepSize:
    """Scales a schedule of rates. It is a function of the logged steps, so a resumed training takes the same rates.

    Args:
        schedule: each step's rate before scaling.
        target: the KL after the last step.
        may_restart: whether `check_first_step` raises.
    """

    def __init__(self, schedule: Sequence[float], target: float, may_restart: bool = False) -> None:
        self._may_restart = may_restart
        self._schedule, self._target, self._peak = schedule, target, max(schedule)
        self._factor = _FIRST_FACTOR
        self._rates = self._scheduled = 0.0
        self._points = [(0.0, 0.0)]
        """The sum of the rates and the distance from the start, at each measurement."""

    def rate(self, number: int) -> float:
        """Of a step, counted from 1."""
        return self._factor * self._schedule[number - 1]

    def is_due(self, number: int) -> bool:
        """Whether the KL is measured after a step: often at first, when the rate is only a guess."""
        total = len(self._schedule)
        is_early = number < _EARLY_STEPS or number.bit_count() == 1
        return is_early or number == total or number % max(2, total // _NUM_CHECKS) == 0

    def check_first_step(self, kl: float) -> None:
        """Raise `OvershootError` if this KL is far beyond the target, with the rate that would have been right."""
        if self._may_restart and kl > _MAX_OVERSHOOT * self._target:
            # The only step of a training goes all the way. The first of several leaves most of it to the others.
            share = 1.0 if len(self._schedule) == 1 else _FIRST_FACTOR
            raise OvershootError.of(kl, self._target, share * math.sqrt(self._target / kl))

    def record(self, number: int, kl: float | None) -> Metrics:
        """Take note of a finished step, and of the KL if it was measured. Returns the step's metrics."""
        self._rates += self.rate(number)
        self._scheduled += self._schedule[number - 1]
        metrics = {PEAK_RATE: self._peak * self._rates / self._scheduled}
        if kl is None:
            return metrics
        # The root of a KL is a distance, which grows in proportion to the rates while the steps are small.
        self._points.append((self._rates, math.sqrt(kl)))
        if left := math.fsum(self._schedule[number:]):
            missing = math.sqrt(self._target) - math.sqrt(kl)
            wanted = missing / (self._speed() * left)
            highest = min(self._factor * _MAX_CHANGE, _MAX_RISE * max(self._factor, 1.0))
            self._factor = float(np.clip(np.clip(wanted, self._factor / _MAX_CHANGE, highest), *_FACTORS))
        return metrics | {TASK_KL: kl, TARGET_KL: self._target}

    def _speed(self) -> float:
        """Distance per unit of rate. The latest one alone is noisy, so half of the mean one is its floor.

        That mean omits the first step: in half precision, the least change of the weights adds rounding noise.
        """
        (rates, distance), before, first = self._points[-1], self._points[-2], self._points[1]
        latest = (distance - before[1]) / (rates - before[0])
        mean = (distance - first[1]) / (rates - first[0]) if rates > first[0] else 0.0
        return max(latest, mean / 2, sys.float_info.epsilon)

    def replay(self, steps: Sequence[Mapping[str, float]]) -> None:
        """Take note of the steps that a checkpoint has behind it."""
        for step in steps:
            self.record(int(step["step"]), step.get(TASK_KL))


def step_size_of(job: TrainJob, num_steps: int, entropy: float) -> StepSize:
    """For a policy whose responses have this entropy, in nats.

    A sure policy has little to gain and much to lose, and a long response has more tokens that may change.
    """
    size = model_size(job.model_path)
    guess = first_rate(job.options, size.parameters if size else 1e9, num_steps) * math.prod(job.rate_cuts)
    guessed = job.options.model_copy(update={"learning_rate": guess})
    schedule = [learning_rate(guessed, step, num_steps) for step in range(num_steps)]
    target = job.options.target_kl * math.sqrt(max(entropy, 1.0))
    return StepSize(schedule, target, may_restart=len(job.rate_cuts) < _MAX_RESTARTS)
