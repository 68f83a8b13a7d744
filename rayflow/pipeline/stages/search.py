"""Train at several learning rates on the same groups, and keep the best candidate within the limits.

    NN-train/
      search.json             the candidates that are measured
      search/3e-05/           one training: its checkpoints and metrics, and its model while that may still win
      search/3e-05/x0.5/      one candidate: its average, and the stages that measure it
      model/, metrics.jsonl   the winner's, as in any run

The trainings follow each other on all training workers. The sampler's and the reward's pools measure the candidates.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from rayflow.core.events import inform, warn
from rayflow.core.formatting import duration, percent
from rayflow.core.options import KindOptions
from rayflow.core.rows import Row
from rayflow.core.verdict_rules import Rule
from rayflow.errors import DivergedError
from rayflow.evaluation.verdict import Comparison
from rayflow.models.resolve import CHECKSUMS, fetched
from rayflow.pipeline.stages.base import Stage, StageContext, Step, read_rows
from rayflow.pipeline.stages.drift import drift_of
from rayflow.pipeline.stages.evaluate import EvaluateStage
from rayflow.pipeline.stages.train import TrainStage
from rayflow.pipeline.verdict.comparison import comparison_of, seen_prompts
from rayflow.pipeline.verdict.decide import Evidence, decide
from rayflow.storage.artifact import Artifact, each_shard
from rayflow.storage.files import read_json, replacing, write_json
from rayflow.storage.paths import Place, delete, move
from rayflow.training.memory import model_size
from rayflow.training.metrics import trained_rate
from rayflow.training.options import ADAPTIVE
from rayflow.training.search import (
    DIVERGED,
    Candidate,
    contenders,
    first_rate,
    next_point,
    rate_text,
    tie_margin,
    unmeasured,
    winner,
)

if TYPE_CHECKING:
    from rayflow.losses.base import Needs
    from rayflow.training.dataset import TrainingGroup
    from rayflow.training.job import TrainJob

_TRAINED = "trained.json"
"""Written when a training has ended; holds what its manifest would."""


@dataclass(kw_only=True)
class SearchStage(TrainStage):
    """The train stage of a run that chooses under limits.

    Attributes:
        measuring: the steps that measure a model; with validation, the last one is its `EvaluateStage`.
        rewards: all of the run's, for their guards.
        set_aside: the stage with training prompts that validate instead; None with `prompts.validation`.
        start_is_baseline: whether the starting model needs no measuring, as the candidates are compared with it.
    """

    measuring: Callable[[str], list[Step]]
    rewards: tuple[KindOptions, ...]
    set_aside: str | None
    start_is_baseline: bool

    may_keep_start = True

    def __post_init__(self) -> None:
        super().__post_init__()
        stages = [stage for step in self.inner_steps for stage in step]
        read = {
            name: None for stage in stages for name in stage.inputs if all(name != s.name for s in stages)
        }
        self.inputs = tuple(dict.fromkeys((*self.inputs, *read)))

    @property
    def inner_steps(self) -> Sequence[Step]:
        """As they are for any candidate."""
        return self.measuring(self.model)

    def _groups(self, context: StageContext, wanted: Needs) -> Iterator[TrainingGroup]:
        sources = [context.artifacts[self.set_aside]] if self.set_aside else []
        shards = each_shard(sources) if sources else ()
        skipped = {row.prompt_id for index in shards for row in read_rows(sources, index, Row)}
        return (group for group in super()._groups(context, wanted) if group.prompt_id not in skipped)

    def run(self, context: StageContext) -> dict[str, Any]:
        """Search, or resume the search.

        Returns:
            What `TrainStage.run` returns for the winner's training, and `candidates`.
        """
        job, num_steps, sizes = self._prepare(context)
        folder, size = context.artifact.folder, model_size(self.model) or model_size(fetched(self.model))
        guess = first_rate(self.options, size.parameters if size else 1e9, num_steps)
        state = folder / "search.json"
        candidates = [Candidate(**each) for each in read_json(state)["candidates"]] if state.exists() else []
        options = self.options
        while True:
            if not candidates:
                candidates.append(self._start(context))
            elif point := next_point(candidates, options, guess, num_steps):
                self._delete_losers(
                    folder, candidates, [winner(candidates), *contenders(candidates)], point[0]
                )
                rate, scale = point
                if scale < 1 and (reason := self._why_not_averaged(context, rate)):
                    warn(f"{reason}.", label="No averages are tried:")
                    assert options.choose is not None
                    choose = options.choose.model_copy(update={"scales": ()})
                    options = options.model_copy(update={"choose": choose})
                    continue
                done = num_steps * len({each.learning_rate for each in candidates[1:]})
                candidates.append(self._candidate(context, job, point, num_steps, done))
            else:
                break
            write_json(state, {"candidates": [asdict(each) for each in candidates]})
            if len(candidates) > 1:
                inform(_line(candidates[-1]))
            if unmeasured(candidates) == candidates[-1:]:
                told = f"{candidates[-1].reasons[Rule.FLAT]} A trained model will be kept."
                warn(told, label="The reward cannot tell the models apart.")
        return sizes | self._keep(context, candidates) | {"candidates": [asdict(each) for each in candidates]}

    def _start(self, context: StageContext) -> Candidate:
        start = Candidate(learning_rate=None, scale=0.0, win_rate=0.5, drift=0.0)
        if self.start_is_baseline:
            return start
        if not self.options.validates:
            return replace(start, drift=None)
        return self._measured(context, start, self.model, context.artifact.folder / "search" / "start")

    def _candidate(
        self,
        context: StageContext,
        job: TrainJob,
        point: tuple[float, float],
        num_steps: int,
        steps_done: int,
    ) -> Candidate:
        """Train or average, and measure. A tracker gets the steps of all trainings, numbered through."""
        from rayflow.training.averaging import write_average

        (rate, scale), folder, begin = point, context.artifact.folder, time.monotonic()
        candidate, training = Candidate(learning_rate=rate, scale=scale), self._training(folder, rate)
        model = self._model(folder, rate, scale)
        if scale < 1 and not (model / CHECKSUMS).is_file():
            average = partial(write_average, self.model, training / "model", scale, model)
            context.runner.beside_trainers(average, inform)
        elif scale == 1 and not (training / _TRAINED).exists():
            training.mkdir(parents=True, exist_ok=True)
            choose = self.options.choose if self.options.validates_checkpoints else None
            options = self.options.model_copy(update={"choose": choose})
            options = options if options.is_adaptive else options.model_copy(update={"learning_rate": rate})
            try:
                result = self._train(
                    context, replace(job, options=options, output_dir=training), num_steps, steps_done
                )
            except DivergedError:
                is_named = self.options.learning_rate != "auto"
                if is_named and not self.options.validates:  # no other rate will ever be tried
                    raise
                return replace(candidate, broken={DIVERGED: "the loss or its gradient is not finite"})
            write_json(training / _TRAINED, result)
        if self.options.is_adaptive:
            candidate = replace(
                candidate, learning_rate=trained_rate(self.options, read_json(training / _TRAINED))
            )
        candidate = replace(candidate, training_seconds=time.monotonic() - begin)
        return self._measured(context, candidate, str(model), training / f"x{scale:g}")

    def _measured(self, context: StageContext, candidate: Candidate, model: str, folder: Place) -> Candidate:
        choose, steps, begin = self.options.choose, self.measuring(model), time.monotonic()
        assert choose is not None and choose.limits is not None
        artifacts = context.run_steps(steps, folder) if steps else {}
        evidence = Evidence(drift=drift_of(artifacts), is_validation=True)
        if self.options.validates:
            comparison = self._comparison(context, steps[-1][0], artifacts)
            is_opinion = len(self.rewards) > 1
            evidence = replace(
                evidence,
                second=[comparison] if is_opinion else [],
                training=None if is_opinion else comparison,
            )
        verdict = decide(evidence, choose.limits, self.rewards)
        candidate = replace(
            candidate,
            drift=verdict.drift.kl if verdict.drift else None,
            broken=verdict.broken,
            validation_seconds=time.monotonic() - begin,
        )
        if (result := verdict.deciding) is None:
            return candidate
        return replace(
            candidate,
            win_rate=result.win_rate,
            low=result.low,
            high=result.high,
            reward=result.policy_reward,
            tie_margin=tie_margin(result.win_rate, result.low, result.high),
            has_mean_gain=result.has_mean_gain,
            reasons=verdict.reasons,
        )

    def _comparison(self, context: StageContext, stage: Stage, artifacts: dict[str, Artifact]) -> Comparison:
        assert isinstance(stage, EvaluateStage)
        seen = (
            () if self.set_aside else seen_prompts(artifacts[stage.policy[0]], [context.artifacts["prompts"]])
        )
        return comparison_of(stage, artifacts, seen).shown

    def _why_not_averaged(self, context: StageContext, rate: float) -> str:
        from rayflow.training.averaging import why_not_averaged

        start, trained = self.model, self._model(context.artifact.folder, rate, 1.0)
        return context.runner.beside_trainers(lambda log: why_not_averaged(start, trained), inform)

    def _delete_losers(
        self,
        folder: Place,
        candidates: Sequence[Candidate],
        kept: Sequence[Candidate],
        next_rate: float | None,
    ) -> None:
        """Delete all but `kept`, and the trained models that may still be averaged."""
        rates = {next_rate, *(each.learning_rate for each in kept)}
        for each in candidates[1:]:
            assert each.learning_rate is not None
            delete(self._training(folder, each.learning_rate) / "checkpoints")
            is_needed = each.scale == 1 and each.learning_rate in rates
            if each not in kept and not is_needed:
                delete(self._model(folder, each.learning_rate, each.scale), first=(CHECKSUMS,))

    def _keep(self, context: StageContext, candidates: Sequence[Candidate]) -> dict[str, Any]:
        """Put the winner where a run's model is, and delete the others. Returns the result of its training."""
        from rayflow.training.averaging import write_start

        start, folder = self.model, context.artifact.folder
        best, target = winner(candidates), folder / "model"
        if not (target / CHECKSUMS).is_file():
            delete(target)
            if best.learning_rate is None:
                context.runner.beside_trainers(lambda log: write_start(start, target), inform)
            else:
                move(self._model(folder, best.learning_rate, best.scale), target, last=(CHECKSUMS,))
        self._delete_losers(folder, candidates, (), None)
        if best.learning_rate is None:
            return {"num_steps": 0, "last": {}}
        training = self._training(folder, best.learning_rate)
        with replacing(folder / "metrics.jsonl") as pending:
            pending.write_bytes((training / "metrics.jsonl").read_bytes())
        return read_json(training / _TRAINED)

    def _training(self, folder: Place, rate: float) -> Place:
        """An adaptive rate is known only after its training."""
        return folder / "search" / (ADAPTIVE if self.options.is_adaptive else rate_text(rate))

    def _model(self, folder: Place, rate: float, scale: float) -> Place:
        training = self._training(folder, rate)
        return (training if scale == 1 else training / f"x{scale:g}") / "model"


def candidates_of(train: Artifact) -> list[Candidate]:
    """The candidates of a finished train stage, the starting model first; empty without a search."""
    stored = train.manifest().extra.get("candidates", ()) if train.committed else ()
    return [Candidate(**each) for each in stored]


def _line(candidate: Candidate) -> str:
    parts = [] if candidate.win_rate is None else [f"validation win rate {percent(candidate.win_rate)}"]
    parts += [] if candidate.drift is None else [f"drift {candidate.drift:.3f}"]
    parts.append(duration(candidate.training_seconds + candidate.validation_seconds))
    faults = f"; not eligible: {'; '.join(candidate.faults)}" if candidate.faults else ""
    return f"  rate {candidate.name:<15} {', '.join(parts)}{faults}"
