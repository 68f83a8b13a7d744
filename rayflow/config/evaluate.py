"""The configuration of `rayflow evaluate`: a policy beside another one, on prompts, by several judges."""

from __future__ import annotations

import math
from typing import Any, Literal

from pydantic import Field, field_validator, model_validator

from rayflow.config.benchmarks import Benchmarks
from rayflow.config.run import (
    ComputeOptions,
    JobConfig,
    PoolOptions,
    check_engine,
    check_engine_within,
    check_reward_names,
    check_room,
)
from rayflow.core.options import EngineOptions, JudgeOptions, MemberOptions, Options
from rayflow.engines.base import SamplingOptions
from rayflow.environments.options import EnvironmentOptions, check_sampling
from rayflow.evaluation.side_by_side import Reading
from rayflow.judges.base import JudgeSampling
from rayflow.models.chat.template import ChatOptions
from rayflow.sources.options import PromptSource
from rayflow.storage.paths import as_place
from rayflow.training.options import LimitOptions


class SideOptions(Options):
    """One side of the comparison. Set exactly one key.

    Attributes:
        model: a model that generates the responses: a Hub id or a local directory.
        run: a run directory. The run's trained model generates the responses.
        responses: a dataset of responses to the same prompts, in a column `responses`, `target` or `completion`.
        target: use the prompts' reference answers as the responses.
        sft: use the SFT policy, which is the evaluation's `model`.
    """

    model: str | None = None
    run: str | None = None
    responses: PromptSource | None = None
    target: bool = False
    sft: bool = False

    @model_validator(mode="before")
    @classmethod
    def _of_word(cls, data: Any) -> Any:
        if isinstance(data, str):
            return {data: True} if data in ("sft", "target") else {_named(data): data}
        return data

    @model_validator(mode="after")
    def _exactly_one(self) -> SideOptions:
        if len(self._given()) != 1:
            raise ValueError(f"give one of {', '.join(SideOptions.model_fields)}")
        return self

    def _given(self) -> list[str]:
        return [name for name in SideOptions.model_fields if getattr(self, name)]

    @property
    def kind(self) -> str:
        """Which of them it is."""
        return self._given()[0]

    @property
    def samples(self) -> bool:
        """Whether a model answers here."""
        return self.kind in ("model", "run", "sft")


def _named(text: str) -> Literal["run", "model"]:
    """What a path names. A run's folder has no config.json, which every model's has."""
    folder = as_place(text).expanduser()
    if (folder / "config.json").exists():
        return "model"
    is_run = (folder / "config.yaml").exists() or any(folder.glob("round-*/config.yaml"))
    return "run" if is_run else "model"


class DrawOptions(SamplingOptions):
    """How both sides generate responses. The two sides are sampled independently.

    Attributes:
        engine: the local inference engine of both sides.
        num_candidates: responses per side and prompt. Each response of one side is compared with each of the other.
        num_baseline_candidates: responses of the baseline, if different from `num_candidates`. More make the win rate
            more precise, and the evaluations of a study share them. Diversity uses the same number from both sides.
    """

    engine: EngineOptions = Field(default={"kind": "vllm"}, validate_default=True)
    num_candidates: int = Field(default=8, gt=0)
    num_baseline_candidates: int | None = Field(default=None, gt=0)

    def drawing(self, side: str) -> SamplingOptions:
        """How the "policy" or the "baseline" draws, without the engine."""
        fields = self.values_of(SamplingOptions)
        if side == "baseline" and self.num_baseline_candidates:
            fields["num_candidates"] = self.num_baseline_candidates
        return SamplingOptions(**fields)

    @property
    def fewest(self) -> int:
        """Responses that both sides have, where both sample."""
        return min(self.num_candidates, self.num_baseline_candidates or self.num_candidates)

    @property
    def is_plain(self) -> bool:
        """Whether responses follow the policy itself, neither tempered nor truncated."""
        whole = self.top_k == 0 and self.top_p == 1 and self.min_p == 0 and self.min_tokens == 0
        return (
            self.temperature == 1 and whole and self.repetition_penalty == 1 and not self.structured_outputs
        )


class DivergenceOptions(Options):
    """The estimate of KL(policy || SFT), from policy samples at temperature 1 without top-k or top-p.

    Attributes:
        num_samples: extra responses per prompt for this estimate. None are generated if `sample` already has these
            sampling settings.
        precision: the dtype of both models' forward passes.
        batch_tokens: padded tokens per forward pass.
    """

    num_samples: int = Field(default=4, gt=0)
    precision: Literal["float32", "bfloat16"] = "float32"
    batch_tokens: int = Field(default=4096, gt=0)


class IntervalOptions(Options):
    """The bootstrap confidence intervals over prompts.

    Attributes:
        confidence: the confidence level of each interval.
        num_resamples: the number of bootstrap resamples.
    """

    confidence: float = Field(default=0.95, gt=0, lt=1)
    num_resamples: int = Field(default=10_000, gt=0)


class EvaluateComputeOptions(ComputeOptions):
    """Workers and hardware, as for a run.

    Attributes:
        judge: the worker pool of the side-by-side judge. If null, it is like `compute.sample`, or one worker without
            a GPU if the judge is an endpoint.
    """

    judge: PoolOptions | None = None


class SideBySideOptions(JudgeSampling):
    """An LLM judge compares one response from each side (AutoSxS).

    Attributes:
        judge: the judge model.
        template: the judge's prompt: "summarization", "helpfulness", "generic", or the path of a custom template.
        num_verdicts: sampled verdicts per item, half of them with the two responses swapped. It must be even.
        num_items: items per prompt. Item i compares response i of the policy with response i of the baseline.
        threshold: how far an item's average verdict must be from a tie to count as a win or a loss.
        reading: what the threshold applies to: "distance" is |avg - 1/2|, and "scaled" is |2 avg - 1|. Both are
            reported.
    """

    judge: JudgeOptions
    template: str = "generic"
    num_verdicts: int = Field(default=8, ge=2, multiple_of=2)
    num_items: int = Field(default=1, gt=0)
    threshold: float = Field(default=0.35, ge=0, lt=1)
    reading: Reading = "distance"

    @model_validator(mode="after")
    def _something_can_be_won(self) -> SideBySideOptions:
        if self.reading == "distance" and self.threshold >= 0.5:
            raise ValueError(
                f"threshold is {self.threshold:g}, and |avg - 1/2| is at most 0.5, so nothing could be won or lost: "
                f"lower it, or set reading: scaled, |2 avg - 1|, up to 1"
            )
        return self


class EvaluateConfig(JobConfig):
    """Compares a policy with a baseline, on prompts and benchmarks.

    Attributes:
        model: the SFT policy. It is the reference of the KL divergence and the default baseline. Its tokenizer counts
            the tokens of dataset responses.
        policy: the policy to evaluate.
        baseline: what the policy is compared with.
        prompts: the evaluation prompts, with targets if a side or a reward needs them. Prompts of another task give a
            cross-task evaluation. If unset, only the benchmarks run.
        benchmarks: benchmarks for the policy and the baseline. If the baseline is not a model, the SFT policy takes
            its place.
        environment: the tools that the policy may call. With it, every sampled response is an episode.
        rewards: rewards by name, such as `proxy` and `gold`. The first one gives the headline result.
        kl: the KL divergence from the SFT policy. If unset, it is measured whenever the policy is a model and there
            are prompts. Set null to skip it.
        side_by_side: a pairwise comparison by an LLM judge.
        limits: what a better policy must keep, as in a run. Drift on ordinary prompts is not measured here.
        max_failed_fraction: a stage stops if more than this fraction of its rows fail.
    """

    policy: SideOptions
    baseline: SideOptions = Field(default="sft", validate_default=True)
    prompts: PromptSource | None = None
    benchmarks: Benchmarks = ()
    sample: DrawOptions = DrawOptions()
    chat: ChatOptions = ChatOptions()
    environment: EnvironmentOptions | None = None
    rewards: dict[str, MemberOptions] = {}
    kl: DivergenceOptions | None = None
    side_by_side: SideBySideOptions | None = None
    interval: IntervalOptions = IntervalOptions()
    limits: LimitOptions | None = None
    max_failed_fraction: float = Field(default=0.05, ge=0, le=1)
    compute: EvaluateComputeOptions = EvaluateComputeOptions()

    @model_validator(mode="before")
    @classmethod
    def _measures_divergence(cls, data: Any) -> Any:
        """Where the policy samples, its divergence is measured unless that is refused."""
        if isinstance(data, dict) and "kl" not in data and isinstance(data.get("policy"), str | dict):
            policy = data["policy"]
            given = {policy} if isinstance(policy, str) else {key for key, value in policy.items() if value}
            samples = not given & {"target", "responses"} and data.get("prompts") is not None
            data = {**data, "kl": {} if samples else None}
        return data

    @field_validator("rewards")
    @classmethod
    def _names_are_plain(cls, rewards: dict[str, Any]) -> dict[str, Any]:
        return check_reward_names(rewards)

    @model_validator(mode="after")
    def _fits(self) -> EvaluateConfig:
        if self.benchmarks and not self.policy.samples:
            raise ValueError("benchmarks need a policy that samples; its responses come from a dataset")
        if self.prompts is None:
            self._check_benchmarks_alone()
        elif not self.rewards and self.side_by_side is None:
            raise ValueError(
                "nothing judges the responses: name a reward under rewards, or a side_by_side judge"
            )
        if self.kl is not None and not self.policy.samples:
            raise ValueError(
                "kl needs a policy that samples; its responses come from a dataset: set kl to null"
            )
        if self.sample.num_baseline_candidates and not self.baseline.samples:
            raise ValueError(
                "sample.num_baseline_candidates needs a baseline that samples; its responses come from a dataset: "
                "remove it"
            )
        if self.policy == self.baseline:
            raise ValueError("policy and baseline are the same")
        check_room("sample", self.sample.engine, self.sample.max_tokens)
        check_sampling(self.environment, self.sample)
        self._check_items()
        self._check_gpus()
        return self

    def _check_benchmarks_alone(self) -> None:
        if not self.benchmarks:
            raise ValueError("prompts is required, unless there are benchmarks")
        needing = {
            "rewards": self.rewards,
            "side_by_side": self.side_by_side,
            "kl": self.kl,
            "a baseline of dataset responses": not self.baseline.samples,
        }
        if given := [name for name, value in needing.items() if value]:
            raise ValueError(f"prompts is required for {given[0]}: set prompts, or keep only the benchmarks")

    def _check_items(self) -> None:
        """Refuse more items a prompt than the sides have responses; how many a file brings is not known here."""
        counts = [
            self.sample.drawing(name).num_candidates if side.samples else 1
            for name, side in (("policy", self.policy), ("baseline", self.baseline))
            if side.samples or side.target
        ]
        if self.side_by_side is not None and self.side_by_side.num_items > min(counts, default=math.inf):
            raise ValueError(
                f"side_by_side.num_items is {self.side_by_side.num_items}, and one of the sides has {min(counts)} "
                "response(s) per prompt: lower it, or raise sample.num_candidates"
            )

    def _check_gpus(self) -> None:
        compute = self.compute
        check_engine("sample.engine", self.sample.engine, "compute.sample", compute.sample)
        for name, reward in self.rewards.items():
            check_engine_within(f"rewards.{name}", reward, "compute.score", compute.score)
        if self.side_by_side is not None:
            key = "compute.sample" if compute.judge is None else "compute.judge"
            check_engine_within(
                "side_by_side.judge", self.side_by_side.judge, key, compute.judge or compute.sample
            )

    @property
    def sources(self) -> tuple[PromptSource, ...]:
        """Every file or folder that rows are read from."""
        files = (self.policy.responses, self.baseline.responses)
        given = (self.prompts, *files, *(benchmark.source for benchmark in self.benchmarks))
        return tuple(source for source in given if source is not None)
