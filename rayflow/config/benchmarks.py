"""The settings of a benchmark, and the presets. A benchmark is a dataset, a reward and sampling settings."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field, field_validator, model_validator

from rayflow.core.options import KindOptions, LayoutOptions, MemberOptions, Options
from rayflow.engines.base import SamplingOptions
from rayflow.rewards.verifiers.base import VerifierOptions
from rayflow.sources.options import PromptSource
from rayflow.sources.prompt_template import QUESTION, template_fields

MAX_BENCHMARKS = 12
"""Each has six stages, and the directory of a stage has a number of two digits."""
SAMPLING_TEMPERATURE = 0.7

_MATH = "{question}\n\nSolve the problem step by step, and put the final answer in \\boxed{{}}."


@dataclass(frozen=True)
class Preset:
    """A published benchmark: where it is on the Hugging Face Hub, its verifier, and how it is asked."""

    title: str
    dataset: str
    config: str | None
    split: str
    verifier: str
    max_tokens: int
    prompt_template: str | None = None
    task_ids: tuple[int, int] | None = None


PRESETS = {
    "ifeval": Preset("IFEval", "google/IFEval", None, "train", "constraints", 1280),
    "gsm8k": Preset("GSM8K", "openai/gsm8k", "main", "test", "math", 512, _MATH),
    "math500": Preset("MATH-500", "HuggingFaceH4/MATH-500", None, "test", "math", 1024, _MATH),
    "humaneval": Preset("HumanEval", "openai/openai_humaneval", None, "test", "code", 512),
    "mbpp": Preset("MBPP", "google-research-datasets/mbpp", "full", "test", "code", 512, None, (11, 510)),
}


class BenchmarkOptions(Options):
    """One benchmark: a preset, a preset with other settings, or a custom `path` and `reward`.

    Attributes:
        name: a preset, or the name of a custom benchmark. It also names the benchmark's stages.
        path: the dataset: a file, a directory, a Hub id or a bucket URL. A preset supplies it.
        config: the configuration of a Hub dataset that has several.
        split: the dataset's split.
        revision: a branch, tag or commit of a Hub dataset.
        layout: the dataset's format. By default it is detected from the columns.
        encoding: the encoding of text files, such as cp1252. If unset, it is detected.
        chat: whether questions are rendered with the chat template. True for presets; otherwise detected if unset.
        limit: use only the first N questions. If unset, all questions.
        reward: the reward that verifies a response. A preset supplies it. A verifier also checks truncated responses,
            unless its `truncated` is set.
        min_reward: the lowest reward at which a response counts as right.
        prompt_template: the prompt, with `{question}` and any `{column}`. If null, the question alone. The math
            presets have their own template.
        task_ids: the first and last `task_id` of the benchmark. If null, every row. `mbpp` uses 11 to 510.
        max_tokens: the maximum number of tokens in a response. `ifeval` uses 1280, and `math500` uses 1024.
        num_samples: responses per model and question.
        temperature: the sampling temperature. If unset, greedy for one sample and 0.7 for several.
        top_p: the cumulative probability of nucleus sampling; 1 disables it.
        top_k: sample from the k most probable tokens; 0 disables this.
        stop: strings that end a response.
        seed: the sampling seed. It is independent of the run's seed, so every round and run has the same baseline.
        max_model_len: the context length for this benchmark, which then starts its own engine. If unset, the run's.
        decontaminate: drop training rows that contain one of the benchmark's questions. If false, they are only
            counted.
    """

    name: str = Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9_-]*$")
    path: str = Field(min_length=1)
    config: str | None = None
    split: str | None = None
    revision: str | None = None
    layout: LayoutOptions = Field(default={"kind": "auto"}, validate_default=True)
    encoding: str | None = None
    chat: bool | None = None
    limit: int | None = Field(default=None, gt=0)
    reward: MemberOptions
    min_reward: float = 1.0
    prompt_template: str | None = None
    task_ids: tuple[int, int] | None = None
    max_tokens: int = Field(default=512, gt=0)
    num_samples: int = Field(default=1, gt=0)
    temperature: float | None = Field(default=None, ge=0)
    top_p: float = Field(default=1.0, gt=0, le=1)
    top_k: int = Field(default=0, ge=0)
    stop: tuple[Annotated[str, Field(min_length=1)], ...] = ()
    seed: int = Field(default=0, ge=0)
    max_model_len: int | None = Field(default=None, gt=0)
    decontaminate: bool = True

    @model_validator(mode="before")
    @classmethod
    def _with_preset(cls, data: Any) -> Any:
        data = {"name": data} if isinstance(data, str) else data
        if not isinstance(data, dict) or not isinstance(data.get("name"), str):
            return data
        preset = PRESETS.get(data["name"])
        if preset is None:
            if not data.get("path") or not data.get("reward"):
                raise ValueError(
                    f"'{data['name']}' is not a preset ({', '.join(PRESETS)}). A custom benchmark needs "
                    "name, path and reward"
                )
            return data
        reward = data.get("reward") or {}
        defaults = {
            "path": preset.dataset,
            "chat": True,
            "max_tokens": preset.max_tokens,
            "prompt_template": preset.prompt_template,
            "task_ids": preset.task_ids,
        }
        reward = {"kind": preset.verifier, **reward} if isinstance(reward, Mapping) else reward
        return defaults | data | {"reward": reward}

    @field_validator("reward")
    @classmethod
    def _verifies_truncated(cls, reward: KindOptions) -> KindOptions:
        """Published harnesses check a truncated response as it stands."""
        if isinstance(reward, VerifierOptions) and "truncated" not in reward.model_fields_set:
            return reward.model_copy(update={"truncated": "verify"})
        return reward

    @field_validator("prompt_template")
    @classmethod
    def _has_named_fields(cls, template: str | None) -> str | None:
        if template is None:
            return None
        fields = template_fields(template)
        if QUESTION not in fields or not all(field.isidentifier() for field in fields):
            raise ValueError(
                "needs {question}, and may have {column} for other columns; write a literal brace twice: {{}}"
            )
        return template

    @model_validator(mode="after")
    def _is_consistent(self) -> BenchmarkOptions:
        PromptSource(path=self.path, encoding=self.encoding)
        if self.num_samples > 1 and self.temperature == 0:
            raise ValueError(
                f"temperature 0 would give {self.num_samples} equal samples: raise it, or set num_samples to 1"
            )
        if self.task_ids is not None and self.task_ids[0] > self.task_ids[1]:
            raise ValueError("task_ids is [first, last], and the first is above the last")
        if self.task_ids is not None and self.layout.kind != "auto":
            raise ValueError("task_ids needs the default layout: remove layout, or set task_ids to null")
        return self

    @property
    def title(self) -> str:
        """Its name in a report."""
        return PRESETS[self.name].title if self.name in PRESETS else self.name

    @property
    def source(self) -> PromptSource:
        """The whole dataset: `limit` and `task_ids` choose among its rows afterwards."""
        settings = self.values_of(PromptSource) | {"limit": None, "prompt_template": None}
        preset = PRESETS.get(self.name)
        if preset is not None and self.path == preset.dataset:
            settings |= {"config": self.config or preset.config, "split": self.split or preset.split}
        return PromptSource(**settings)

    @property
    def sampling(self) -> SamplingOptions:
        """How both models answer."""
        default = SAMPLING_TEMPERATURE if self.num_samples > 1 else 0.0
        return SamplingOptions(
            num_candidates=self.num_samples,
            temperature=default if self.temperature is None else self.temperature,
            top_k=self.top_k,
            top_p=self.top_p,
            max_tokens=self.max_tokens,
            stop=self.stop,
        )


def _as_list(value: Any) -> Any:
    return [value] if isinstance(value, str | dict) else value or ()


def _distinct(benchmarks: tuple[BenchmarkOptions, ...]) -> tuple[BenchmarkOptions, ...]:
    names = [benchmark.name for benchmark in benchmarks]
    if repeated := [name for name in names if names.count(name) > 1]:
        raise ValueError(f"'{repeated[0]}' is listed twice")
    if len(names) > MAX_BENCHMARKS:
        raise ValueError(f"a job takes {MAX_BENCHMARKS} at most: give the others to `rayflow evaluate`")
    return benchmarks


Benchmarks = Annotated[tuple[BenchmarkOptions, ...], BeforeValidator(_as_list), AfterValidator(_distinct)]
