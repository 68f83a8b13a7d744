"""The checks that only a run or only an evaluation needs. The preflight calls them through the plan."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any

from rayflow.config import PromptSource, RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.core.options import build
from rayflow.errors import ArtifactError, ConfigError
from rayflow.models.resolve import check_model_folder, resolve_model
from rayflow.models.vllm.lora import why_not_served
from rayflow.pipeline.checks.data import check_compared, check_data
from rayflow.pipeline.checks.gold import gold_warnings
from rayflow.pipeline.checks.lengths import short_responses
from rayflow.pipeline.checks.long_prompts import long_prompts
from rayflow.pipeline.checks.models import check_tokens
from rayflow.pipeline.checks.preflight import reads_snapshots
from rayflow.pipeline.checks.settings import check_compares, check_method
from rayflow.pipeline.method import Method
from rayflow.pipeline.plan import JobChecks, Plan
from rayflow.pipeline.stages.base import Stage
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.plans.benchmarks import result_name
from rayflow.plans.ratings_check import check_ratings_are_read
from rayflow.sources.survey import Survey


@dataclass(frozen=True, kw_only=True)
class RunChecks(JobChecks):
    """The checks of a policy's training."""

    method: Method

    def check(self, plan: Plan, pending: Collection[str]) -> None:
        """What else a run names: other models, the reward, and a method and data that go together."""
        config = self.method.config
        others = (
            config.sample.model,
            config.sample.weaker_model,
            *(source.model for source in config.sample.sources),
            config.reference.model,
            config.evaluate.baseline_model,
            config.evaluate.original_model,
            config.evaluate.drift.model if config.evaluate.drift else None,
        )
        for model in set(filter(None, others)):
            check_model_folder(resolve_model(model))
        check_tokens(config)
        _check_adapter_is_served(config, pending)
        is_compared = config.prompts.evaluation or config.train.choose or config.evaluate.validation
        if config.reward is not None and is_compared:
            check_compares(build("reward", config.reward), "reward")
        for name, options in config.evaluate.rewards.items():
            check_compares(build("reward", options), f"evaluate.rewards.{name}")
        check_method(config, self.method)
        if not reads_snapshots(plan):
            check_data(config, self.method)

    def check_stored(self, plan: Plan, name: str) -> None:
        if name == "prompts" and (stored := plan.artifacts[name].identity) is not None:
            _check_benchmarks(self.method.config, stored, plan.identities[name])

    def data_warnings(self, plan: Plan, stage: Stage, survey: Survey) -> Iterable[str]:
        if stage.name == "prompts":
            check_ratings_are_read(self.method, survey)
            return short_responses(self.method.config, survey.first)
        return long_prompts(plan, stage, survey) if isinstance(stage, PromptStage) else ()

    def reward_warnings(self, plan: Plan, source: PromptSource, survey: Survey) -> Iterable[str]:
        is_trained_on = source == getattr(plan.stages.get("prompts"), "source", None)
        return gold_warnings(self.method.config, survey) if is_trained_on else ()


@dataclass(frozen=True, kw_only=True)
class EvaluationChecks(JobChecks):
    """The checks of a comparison of two policies."""

    config: EvaluateConfig

    def check(self, plan: Plan, pending: Collection[str]) -> None:
        """The models of every stage, and the rewards. A template is read when the plan's identities are made."""
        for model in {model for stage in plan.stages.values() for model in stage.models}:
            check_model_folder(resolve_model(model))
        check_compared(self.config)
        for name, options in self.config.rewards.items():
            check_compares(build("reward", options), f"rewards.{name}")
        if self.config.side_by_side is not None:
            judge = build("judge", self.config.side_by_side.judge)
            if not judge.models:
                judge.setup()  # a server's token must be there
                judge.close()


def _check_adapter_is_served(config: RunConfig, pending: Collection[str]) -> None:
    """Refuse benchmarks that are still to be answered with an adapter that vLLM cannot serve."""
    adapter = config.train.adapter
    names = [each.name for each in config.evaluate.benchmarks if result_name(each.name) in pending]
    if not names or adapter is None or config.policy_engine.kind != "vllm":
        return
    if reason := why_not_served(adapter.rank, adapter.kind == "dora"):
        raise ConfigError(
            f"Benchmark '{names[0]}': vLLM cannot sample with an adapter of {reason}. Set "
            f"{config.policy_engine_key}: transformers, or change train.adapter."
        )


def _check_benchmarks(config: RunConfig, stored: dict[str, Any], wanted: dict[str, Any]) -> None:
    """Refuse, with its own advice, a change of benchmarks that would change the stored training prompts."""
    before, now = (dict(identity["config"]) for identity in (stored, wanted))
    excluded, to_exclude = before.pop("without", []), now.pop("without", [])
    if before != now or excluded == to_exclude:
        return
    own = len(config.prompts.train.without)
    names = sorted(each.name for each in config.evaluate.benchmarks if each.decontaminate)
    again = "To train again: --force-stage prompts, or --set name=NEW."
    if len(to_exclude) > max(own, len(excluded)):
        remaining, added = excluded[own:], []
        for name, source in zip(names, to_exclude[own:], strict=False):
            if source in remaining:
                remaining.remove(source)
            else:
                added.append(name)
        raise ArtifactError(
            f"The training prompts of {config.root} are stored, and the questions of {', '.join(added)} were "
            "not removed from them. To keep the training and compute only the benchmark, set decontaminate: "
            f"false, as in {{name: {added[0]}, decontaminate: false}}: the report then counts the training rows "
            f"that hold its questions. {again}"
        )
    if len(excluded) > len(to_exclude):
        raise ArtifactError(
            f"The training prompts of {config.root} were stored without the questions of a benchmark that is no longer "
            f"excluded. To keep the training, list it again under evaluate.benchmarks, with decontaminate: true, or "
            f"under prompts.train.without, as in the run's config.yaml. {again}"
        )
