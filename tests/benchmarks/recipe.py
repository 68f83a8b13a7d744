"""The trials of both sides of `grpo`, measured on prompts that no trial trains on.

The recipe's use rayflow's engine, pairings, losses and optimizer steps in one process, without the decisions of a job.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import tempfile
import time
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np

from jobs.studies.grpo import tasks
from rayflow.engines.base import Generation, SamplingOptions
from rayflow.selection.beta import in_own_betas
from rayflow.selection.rejection import RejectionSampling
from rayflow.training.averaging import write_average
from rayflow.training.backends.single import PlainBackend
from rayflow.training.dataset import GroupFile, TrainingGroup, write_groups
from rayflow.training.job import TrainJob
from rayflow.training.margins import with_largest_margins
from rayflow.training.metrics import TARGET_KL, TASK_KL
from rayflow.training.options import TrainOptions
from rayflow.training.steps import Steps
from tests.benchmarks.grpo_evaluator import DTYPE, Evaluator, read_prompts
from tests.benchmarks.grpo_sides import grpo_points


@dataclass(frozen=True)
class Trial:
    """What a trial may change.

    Attributes:
        pairs: "ends" pairs one best response with one worst, "ties" each best with each worst, "all" every two that
            differ, and "rso" the ends of 8 that rejection sampling has accepted.
        num_points: models that are measured, at equal distances. With several, so is the last two rounds' average.
        train: settings of `TrainOptions`, over the recipe's.
        grpo: the arguments of GRPO's trainer, which then runs in place of the recipe.
    """

    num_rounds: int = 9
    num_prompts: int = 64
    num_candidates: int = 8
    temperature: float = 1.0
    pairs: str = "ties"
    num_points: int = 3
    train: dict[str, Any] = field(default_factory=dict)
    grpo: dict[str, Any] | None = None
    seed: int = 1


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Which trials."""
    parser.add_argument("data", type=Path, help="as for grpo")
    parser.add_argument("task", choices=tasks.TASKS)
    parser.add_argument("trials", nargs="+", type=json.loads, help="""such as '{"pairs": "all"}'""")
    parser.add_argument(
        "--num-held-out", type=int, default=300, help="the validation prompts, and the last training prompts"
    )
    parser.add_argument("--model", help="in place of the task's")
    parser.add_argument("--engine", choices=("vllm", "transformers"), default="vllm")
    parser.add_argument("--output", type=Path, default=Path("runs/grpo"), help="as for grpo")


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Each trial's figures, which are also appended to `trials.jsonl`."""
    tasks.write(arguments.data, arguments.output)
    os.environ.setdefault("PYTHONPATH", str(Path(__file__).parents[2]))
    os.chdir(arguments.output)
    task = tasks.TASKS[arguments.task]
    task = replace(task, model=arguments.model or task.model, engine=arguments.engine)
    train, held_out = (read_prompts(Path(arguments.task, f"{split}.jsonl")) for split in tasks.SPLITS[:2])
    border = len(train) + len(held_out) - arguments.num_held_out
    train, held_out, found = train[:border], held_out + train[border:], []
    with closing(Evaluator(task)) as evaluator:
        trials = _Trials(task, train, evaluator)
        start = evaluator.rows(task.model, held_out)
        for settings in arguments.trials:
            with tempfile.TemporaryDirectory() as scratch:
                models, figures = trials.trained(Trial(**settings), Path(scratch))
                rows = {"start": start} | {
                    name: evaluator.rows(each, held_out) for name, each in models.items()
                }
                print(*rows["last"][:20], sep="\n")
                scores = {name: np.mean([row["score"] for row in own]).round(3) for name, own in rows.items()}
                figures |= {"drift": evaluator.drift(models["last"]), "scores": scores}
            found.append({"task": arguments.task, "model": task.model, "trial": settings, **figures})
            with Path("trials.jsonl").open("a") as file:
                file.write(json.dumps(found[-1]) + "\n")
    return {"trials": found}


class _Trials:
    """Trials on one task. They share the starting model's responses, whose time counts for each."""

    def __init__(self, task: tasks.Task, prompts: list[Any], evaluator: Evaluator) -> None:
        self._task, self._prompts, self._evaluator = task, prompts, evaluator
        self._ordinary, self._first_samples = evaluator.start_responses("train"), {}

    def trained(self, trial: Trial, scratch: Path) -> tuple[dict[str, str], dict[str, Any]]:
        """The directories of the models to measure, by name, and each round's figures."""
        if trial.grpo:
            settings = {"num_points": trial.num_points} | trial.grpo
            points = grpo_points(self._task, scratch, trial.seed, settings, len(self._prompts))
            return _named([each.pop("model") for each in points]), {"points": points}
        recipe = {"loss": "margin_dpo_nll", "batch_size": 8, "stay_close": 1, "precision": DTYPE}
        options = TrainOptions(**recipe | {"learning_rate": "adaptive"} | trial.train)
        model, models, rounds, num_steps = self._task.model, [], [], 0
        for number in range(trial.num_rounds):
            groups, figures = self._sampled(trial, model, number)
            job, backend = (
                TrainJob(options, model, scratch / "groups.arrow", scratch, trial.seed),
                PlainBackend(),
            )
            begin = time.monotonic()
            write_groups(job.groups_path, with_largest_margins(groups.copy, options.loss.top_fraction))
            backend.setup(job)
            steps = Steps(job, GroupFile(job.groups_path), backend)
            steps.ordinary = self._ordinary[num_steps:] + self._ordinary[:num_steps]
            metrics = [steps.run(*each) for each in steps.plans(0)]
            backend.save_model(scratch / str(number), model)
            model, num_steps = str(scratch / str(number)), num_steps + steps.total
            figures |= {
                "training_seconds": round(time.monotonic() - begin),
                "rates": [float(f"{each['learning_rate']:.2g}") for each in metrics],
                "kl": [round(each[TASK_KL], 3) for each in metrics if TASK_KL in each],
                "target": round(metrics[-1].get(TARGET_KL, 0), 3),
            }
            print(figures, flush=True)
            del steps, backend
            gc.collect()  # a trainer is a cycle of references, with gigabytes of weights
            rounds.append(figures)
            models.append(model)
        named = _named(models[::-1][:: max(1, trial.num_rounds // trial.num_points)][::-1])
        if len(named) > 1:
            named["average"] = str(scratch / "average")
            write_average(models[-2], Path(model), 0.5, Path(named["average"]))
        return named, {"rounds": rounds}

    def _sampled(self, trial: Trial, model: str, number: int) -> tuple[list[Any], dict[str, Any]]:
        evaluator, task, begin = self._evaluator, self._task, time.monotonic()
        order = np.random.default_rng(trial.seed).permutation(len(self._prompts))
        places = number * trial.num_prompts + np.arange(trial.num_prompts)
        own = [self._prompts[i] for i in order.take(places, mode="wrap")]
        sampling = SamplingOptions(
            max_tokens=task.max_tokens,
            num_candidates=trial.num_candidates,
            temperature=trial.temperature,
            top_k=0,
        )
        known = {} if number else self._first_samples
        if (key := (trial.seed, trial.num_prompts, trial.num_candidates, trial.temperature)) not in known:
            known[key] = (
                evaluator.generate(model, own, sampling, 100 * trial.seed + number),
                time.monotonic() - begin,
            )
        (sampled, seconds), rng = known[key], np.random.default_rng([trial.seed, number])
        rewards = [evaluator.rewards(each, made) for each, (_, made) in zip(own, sampled, strict=True)]
        groups = [
            ("", _group(trial, prompt.prompt_id, ids, made, scores, rng))
            for prompt, (ids, made), scores in zip(own, sampled, rewards, strict=True)
        ]
        return groups, {
            "reward": round(float(np.mean(rewards)), 3),
            "beaten": round(float(np.mean([each < each.max() for each in rewards])), 3),
            "tokens": round(float(np.mean([len(ids) for _, made in sampled for ids in made.token_ids]))),
            "distinct": round(float(np.mean([len(set(made.responses)) for _, made in sampled])), 1),
            "sampling_seconds": round(seconds),
        }


def _named(models: list[str]) -> dict[str, str]:
    return {f"{place}/{len(models)}": each for place, each in enumerate(models[:-1], start=1)} | {
        "last": models[-1]
    }


def _group(
    trial: Trial, name: str, prompt: Any, made: Generation, rewards: Any, rng: np.random.Generator
) -> TrainingGroup:
    """A prompt's paired responses."""
    accepted = np.arange(len(rewards))
    if trial.pairs == "rso":
        rule = RejectionSampling(RejectionSampling.Config(beta=1.0, num_accepted=8))
        seeds = rng.integers(2**60, size=1, dtype=np.uint64)
        accepted = rule.select(in_own_betas(rewards[None], 0.1), seeds).accepted
    own = rewards[accepted]
    is_pair = own[:, None] > own
    if trial.pairs != "all":
        is_pair &= (own == own.max())[:, None] & (own == own.min())
    pairs = accepted[np.argwhere(is_pair)][: None if trial.pairs in ("all", "ties") else 1]
    kept = np.unique(pairs)
    return TrainingGroup(
        prompt_id=name,
        prompt_token_ids=prompt,
        response_token_ids=tuple(made.token_ids[i] for i in kept),
        rewards=rewards[kept],
        ref_logprobs=made.logprobs[kept],
        pairs=np.searchsorted(kept, pairs),
    )
