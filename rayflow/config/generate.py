"""The configuration of `rayflow generate`: a model, a table of prompts, and the file for its responses."""

from __future__ import annotations

from typing import Any

from pydantic import Field, field_validator, model_validator

from rayflow.config.run import ComputeOptions, JobConfig, check_engine, check_room
from rayflow.core.options import EngineOptions, RewardOptions
from rayflow.engines.base import SamplingOptions, is_endpoint
from rayflow.environments.options import EnvironmentOptions, check_sampling
from rayflow.evaluation.answer_format import AnswerFormat
from rayflow.models.chat.template import ChatOptions
from rayflow.sources.options import PromptSource

OUTPUT_SUFFIXES = (".csv", ".jsonl", ".parquet", ".xlsx")
_SHARD_SIZE = 256


class DecodingOptions(SamplingOptions):
    """How responses are generated. The default is greedy decoding.

    Attributes:
        engine: the local inference engine.
    """

    engine: EngineOptions = Field(default={"kind": "vllm"}, validate_default=True)
    num_candidates: int = Field(default=1, gt=0)
    temperature: float = Field(default=0.0, ge=0)
    max_tokens: int = Field(default=512, gt=0)


class GenerateConfig(JobConfig):
    """Adds a model's response to every row of a table.

    Attributes:
        model: the model that responds: a Hub id, or a directory on disk or in a bucket.
        prompts: the table.
        output: the file to write, on disk or in a bucket: .csv, .jsonl, .parquet or .xlsx.
        column: the name of the added column, and the prefix of the other added columns.
        environment: the tools that the model may call. The response is then its final answer.
        best: keep only the candidate with the highest reward.
        confidence: add each response's probability under the model, from 0 to 1.
        expect: the valid responses. A trained model brings its own; null accepts any response that is not empty.
        reward: scores the candidates, with `best`.
        max_failed_fraction: a stage stops if more than this fraction of its rows fail.
    """

    prompts: PromptSource
    output: str
    column: str = Field(default="response", min_length=1)
    sample: DecodingOptions = DecodingOptions()
    chat: ChatOptions = ChatOptions()
    environment: EnvironmentOptions | None = None
    best: bool = False
    confidence: bool = False
    expect: AnswerFormat | None = None
    reward: RewardOptions = Field(default=None, validate_default=True)
    max_failed_fraction: float = Field(default=1.0, ge=0, le=1)
    compute: ComputeOptions = ComputeOptions(min_shard_size=_SHARD_SIZE)

    @field_validator("compute", mode="before")
    @classmethod
    def _with_large_shards(cls, value: Any) -> Any:
        is_open = isinstance(value, dict) and value.get("shard_size") is None
        return {"min_shard_size": _SHARD_SIZE, **value} if is_open else value

    @model_validator(mode="after")
    def _fits(self) -> GenerateConfig:
        sample, source = self.sample, self.prompts
        if not self.output.lower().endswith(OUTPUT_SUFFIXES):
            raise ValueError(f"output '{self.output}' must end with one of {', '.join(OUTPUT_SUFFIXES)}")
        if sample.num_candidates > 1 and not sample.temperature:
            raise ValueError("greedy candidates are all the same: set sample.temperature, such as 0.7")
        if self.best and (self.reward is None or sample.num_candidates == 1):
            raise ValueError(
                "best chooses among candidates: it needs a reward, and sample.num_candidates above 1"
            )
        for name in ("mix", "hash_range", "near_duplicates", "without"):
            if getattr(source, name):
                raise ValueError(f"every row of one table gets a response: remove prompts.{name}")
        if is_endpoint(sample.engine):
            raise ValueError("sample.engine must be a local engine, such as vllm")
        check_sampling(self.environment, sample)
        check_room("sample", sample.engine, sample.max_tokens)
        check_engine("sample.engine", sample.engine, "compute.sample", self.compute.sample)
        return self

    @property
    def sources(self) -> tuple[PromptSource, ...]:
        """The table, with one prompt for each row."""
        return (self.prompts.model_copy(update={"assistant_turns": "last"}),)

    @property
    def response_columns(self) -> list[str]:
        further = () if self.best else range(2, self.sample.num_candidates + 1)
        return [self.column, *(f"{self.column}_{each}" for each in further)]

    @property
    def number_columns(self) -> list[str]:
        """The best response's reward, and the confidences."""
        confidences = [f"{name}_confidence" for name in self.response_columns if self.confidence]
        return [f"{self.column}_reward", *confidences] if self.best else confidences

    @property
    def added_columns(self) -> list[str]:
        """The last one says why a row has no response, or what is wrong with it."""
        return [*self.response_columns, *self.number_columns, f"{self.column}_error"]
