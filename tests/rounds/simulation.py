"""Jobs of rounds under the real decisions, whose models are only a fraction of right answers."""

from dataclasses import dataclass, replace

import numpy as np

from rayflow.config import RunConfig
from rayflow.core.rows import Verdict
from rayflow.evaluation.verdict import Comparison, Outcome, model_verdict
from rayflow.rounds.decisions import judged, lasting_fall, next_round, peak_of, why_stop
from rayflow.rounds.history import START, History, Result, Scores, Stop
from rayflow.rounds.prompts import validation_size

_PROMPT_SPREAD = 0.4
"""The standard deviation of a prompt's mean reward over its candidates. Most prompts are all right or all wrong."""


def config_of(**changes):
    settings = {"name": "r", "model": "m", "prompts": {"train": {"path": "p"}}, "reward": "exact"}
    return RunConfig.model_validate(settings | {"rounds": {"num": "auto"}} | changes)


AUTO = config_of()


def comparison(policy, baseline, name=""):
    rows = [
        Verdict(
            prompt_id=str(i),
            win_rate=0.5 + ((p > b) - (p < b)) / 2,
            tie_rate=float(p == b),
            policy_reward=p,
            baseline_reward=b,
            policy_tokens=1.0,
            baseline_tokens=1.0,
        )
        for i, (p, b) in enumerate(zip(policy.tolist(), baseline.tolist(), strict=True))
    ]
    return Comparison(name=name, rows=rows, num_resamples=200)


def right_answers(rng, difficulty, accuracy, redrawn=0.3):
    """With fixed prompts and seeds most answers repeat. Each model draws a fraction anew."""
    is_redrawn = rng.random(len(difficulty)) < redrawn
    return (np.where(is_redrawn, rng.random(len(difficulty)), difficulty) < accuracy).astype(float)


@dataclass(frozen=True)
class Job:
    """`accuracies` has each round's true one, and the start's."""

    history: History
    stop: Stop
    accuracies: dict[int, float]

    @property
    def accuracy(self):
        return self.accuracies[self.history.best]

    def is_called_better(self, rng, num_prompts=200):
        difficulty = rng.random(num_prompts)
        evaluated = (
            right_answers(rng, difficulty, self.accuracies[each]) for each in (self.history.chosen, START)
        )
        return model_verdict([comparison(*evaluated)], {}).outcome == Outcome.BETTER


def simulate(rng, gain, *, start=0.2, ceiling=0.8, per_round=64, redrawn=0.3, opinion=None, config=AUTO):
    """`gain(number, size)` is added to the accuracy of the model that a round continues. A whole step has size 1."""
    difficulty, style = rng.random((2, validation_size(per_round)))
    accuracies, answers = {START: start}, {START: right_answers(rng, difficulty, start, redrawn)}
    opinions = {START: right_answers(rng, style, opinion(START))} if opinion else {}

    def scores(number):
        return Scores(
            rewards={"": answers[number].mean()} | ({"o": opinions[number].mean()} if opinion else {})
        )

    history, error = History(is_auto=True, start=scores(START)), _PROMPT_SPREAD / per_round**0.5
    while (stop := why_stop(config, history, "", "")) is None:
        round_ = next_round(config, history)
        number, target = round_.number, round_.target_kl or config.train.target_kl
        size = (target / config.train.target_kl) ** 0.5
        accuracies[number] = min(ceiling, accuracies[round_.start] + gain(number, size))
        answers[number] = right_answers(rng, difficulty, accuracies[number], redrawn)
        peaks = []
        if opinion:
            opinions[number] = right_answers(rng, style, opinion(number))
            peaks = [comparison(opinions[number], opinions[peak_of(history, "o")], "o")]
        sampled = Scores(
            rewards={"": rng.normal(accuracies[round_.start], error)},
            errors={"": error},
            num_prompts=per_round,
        )
        result = Result(
            scores=scores(number), sampled=sampled, learning_rate=1e-5 * size, target_kl=target, beaten=0.2
        )
        against_start = comparison(answers[number], answers[START])
        result = replace(result, beats_start=against_start.is_significant(against_start.gains))
        fall = lasting_fall(history, round_.start, against_start)
        result = judged(result, comparison(answers[number], answers[history.best]), peaks, fall=fall)
        history.put(replace(round_, result=result))
    return Job(history, stop, accuracies)
