"""The `sample` block of a run: which models answer the training prompts, and with which settings."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any, Literal

from pydantic import (
    BeforeValidator,
    Field,
    ValidationError,
    ValidationInfo,
    model_serializer,
    model_validator,
)

from rayflow.core.options import STORED, EngineOptions, KindOptions, Options
from rayflow.engines.base import SamplingOptions, endpoint_model, is_endpoint
from rayflow.migrate.settings import completed

POLICY = "policy"
"""The default name of the source that is the run's own model."""

PARAMETERS = (
    "temperature",
    "top_k",
    "top_p",
    "min_tokens",
    "min_p",
    "repetition_penalty",
    "stop",
    "structured_outputs",
)
"""The sampling parameters that an endpoint is sent only if the user has set them."""

ThoughtsMode = Literal["auto", "keep", "drop"]

_NAME_LENGTH = 64
_StopStrings = Annotated[
    tuple[Annotated[str, Field(min_length=1)], ...],
    BeforeValidator(lambda value: (value,) if isinstance(value, str) else value),
]


class SourceOptions(Options):
    """One model that generates responses. A setting that is unset has its value from `sample`.

    Attributes:
        name: identifies the source's responses in exports and reports. If unset, "policy" or the name of the model.
        engine: an endpoint, or a local engine other than `sample.engine`.
        model: a Hub id or a local directory. If unset, the policy. For an endpoint, set `engine.model` instead.
        num_candidates: responses per prompt from this source.
        max_tokens: the maximum number of tokens in a response from this source.
        min_tokens: EOS is suppressed until a response from this source has this many tokens.
        temperature: the sampling temperature of this source; 0 is greedy.
        top_k: sample from the k most probable tokens; 0 disables this.
        top_p: the cumulative probability of nucleus sampling; 1 disables it.
        min_p: drop tokens whose probability is below this fraction of the most probable token's; 0 disables this.
        repetition_penalty: values above 1 penalize repeated tokens.
        stop: strings that end a response from this source.
        thoughts: whether this source's reasoning traces are trained on. See `sample.thoughts`.
        template_kwargs: arguments for a local model's chat template. They replace `chat.template_kwargs`.
    """

    name: str | None = Field(default=None, pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]*$", max_length=_NAME_LENGTH)
    engine: EngineOptions | None = None
    model: str | None = None
    num_candidates: int | None = Field(default=None, gt=0)
    max_tokens: int | None = Field(default=None, gt=0)
    min_tokens: int | None = Field(default=None, ge=0)
    temperature: float | None = Field(default=None, ge=0)
    top_k: int | None = Field(default=None, ge=0)
    top_p: float | None = Field(default=None, gt=0, le=1)
    min_p: float | None = Field(default=None, ge=0, le=1)
    repetition_penalty: float | None = Field(default=None, gt=0)
    stop: _StopStrings | None = None
    thoughts: ThoughtsMode | None = None
    template_kwargs: dict[str, Any] | None = None

    @model_validator(mode="after")
    def _fits_engine(self) -> SourceOptions:
        if self.engine is None or not is_endpoint(self.engine):
            return self
        if self.model is not None:
            raise ValueError(
                "model names local weights, and an endpoint's model is engine.model: remove model"
            )
        if self.template_kwargs is not None:
            raise ValueError(
                "an endpoint applies its own chat template: for a vLLM server, move template_kwargs to "
                "engine.extra.chat_template_kwargs"
            )
        return self

    @property
    def origin(self) -> str:
        """The name, or its default."""
        if self.name is not None:
            return self.name
        if self.engine is not None and is_endpoint(self.engine):
            return origin_of(endpoint_model(self.engine))
        return POLICY if self.model is None else origin_of(self.model)


@dataclass(frozen=True, kw_only=True)
class Source:
    """A source with the settings that it inherits.

    Attributes:
        key: where the configuration has it, for messages.
        model: of a local source; None for the policy and for an endpoint.
        parameters: those of `PARAMETERS` that the user has set, as JSON values.
    """

    name: str
    key: str
    engine: KindOptions
    model: str | None
    sampling: SamplingOptions
    parameters: dict[str, Any]
    thoughts: ThoughtsMode
    template_kwargs: dict[str, Any] | None

    @property
    def is_endpoint(self) -> bool:
        """Whether a server answers."""
        return is_endpoint(self.engine)

    @property
    def settings(self) -> dict[str, Any]:
        """How it samples, as JSON values; of an endpoint only what is sent."""
        if not self.is_endpoint:
            return self.sampling.identity()
        return self.sampling.model_dump(include={"num_candidates", "max_tokens"}) | self.parameters

    @property
    def model_name(self) -> str | None:
        """The local model or the endpoint's; None for the policy."""
        return endpoint_model(self.engine) if self.is_endpoint else self.model


class SampleOptions(SamplingOptions):
    """How candidates are generated, and by which models.

    Attributes:
        engine: a local inference engine, or an endpoint whose model generates the responses instead of the policy.
        model: the local model that generates the candidates. If unset, the run's `model`.
        weaker_model: a second model that generates the same number of candidates. `pair: delta` then prefers the
            responses of `model` over this model's.
        sources: several models, local or behind endpoints, that each generate responses to every prompt.
        thoughts: what happens to another model's reasoning trace when its response is re-tokenized for the policy.
            "keep" writes it with the policy's markers, "drop" trains on the answer only, and "auto" keeps it if the
            policy is a reasoning model.
        seed: the sampling seed. If unset, the run's `seed`. Set it so that runs with different seeds train on the
            same responses.
        logprobs: when the engine returns log-probabilities: "always", or as "needed" by `reference` and the report.
            On GPUs, "needed" skips the others, because they can cost vLLM up to a third of its throughput.
    """

    engine: EngineOptions = Field(default={"kind": "vllm"}, validate_default=True)
    model: str | None = None
    weaker_model: str | None = None
    sources: tuple[SourceOptions, ...] = ()
    thoughts: ThoughtsMode = "auto"
    seed: int | None = Field(default=None, ge=0)
    logprobs: Literal["needed", "always"] = "needed"

    @model_validator(mode="before")
    @classmethod
    def _with_stored_names(cls, data: Any, info: ValidationInfo) -> Any:
        """As of all options, but a sampling parameter that is not stored stays unset. Its default is what was done."""
        if not isinstance(data, dict) or info.context != STORED:
            return data
        return {
            key: value for key, value in completed(cls, data).items() if key in data or key not in PARAMETERS
        }

    @model_serializer(mode="wrap")
    def _without_unset_parameters(self, dump: Callable[[SampleOptions], dict[str, Any]]) -> dict[str, Any]:
        """A default that was written out would count as set when it is read again, and be sent to the endpoint."""
        data = dump(self)
        if not any(source.is_endpoint for source in self.resolved_sources):
            return data
        return {key: value for key, value in data.items() if key not in self.unset_parameters}

    @model_validator(mode="after")
    def _names_each_model_once(self) -> SampleOptions:
        local = next((key for key in ("model", "weaker_model") if getattr(self, key) is not None), None)
        if self.sources and local:
            raise ValueError(
                f"{local} and sources both name the generating model: make {local} an entry of sources"
            )
        if is_endpoint(self.engine) and self.sources:
            raise ValueError(
                "with sources, engine is the default engine of local models: move the endpoint to an entry of "
                "sources, as in {name: teacher, engine: {kind: openai, ..}}"
            )
        if is_endpoint(self.engine) and local:
            raise ValueError(
                f"{local} names local weights, and engine is an endpoint, whose model is engine.model: remove {local}, "
                "or list both under sources"
            )
        names = [source.origin.lower() for source in self.sources]
        if twice := next((name for name in names if names.count(name) > 1), None):
            raise ValueError(f"two sources are called '{twice}': give each a different name")
        self.resolved_sources  # noqa: B018 - checks each source with the values that it inherits
        return self

    @property
    def unset_parameters(self) -> set[str]:
        """Those of `PARAMETERS` that have their defaults because the user has not set them."""
        return set(PARAMETERS) - self.model_fields_set

    @property
    def resolved_sources(self) -> tuple[Source, ...]:
        """The entries of `sources`, or the endpoint that `engine` names; none where `model` or the policy samples."""
        if not self.sources and is_endpoint(self.engine):
            return (self._resolved(SourceOptions(engine=self.engine), "sample"),)
        return tuple(self._resolved(each, f"sample.sources.{i}") for i, each in enumerate(self.sources))

    def _resolved(self, source: SourceOptions, key: str) -> Source:
        own = {name: value for name, value in source.values_of(SamplingOptions).items() if value is not None}
        try:
            sampling = SamplingOptions(**self.values_of(SamplingOptions) | own)
        except ValidationError as error:  # valid alone, but not with the values that the source inherits
            reason = error.errors()[0]["msg"].removeprefix("Value error, ")
            raise ValueError(f"{key.removeprefix('sample.')}: {reason}") from None
        given = {name for name in PARAMETERS if name in own or name in self.model_fields_set}
        values = sampling.model_dump(mode="json", include=given)
        return Source(
            name=source.origin,
            key=key,
            engine=source.engine or self.engine,
            model=source.model,
            sampling=sampling,
            parameters={name: value for name, value in values.items() if value not in ([], None)},
            thoughts=source.thoughts or self.thoughts,
            template_kwargs=source.template_kwargs,
        )

    @property
    def has_other_models(self) -> bool:
        """Whether the block names who answers, instead of leaving that to the policy."""
        return bool(self.resolved_sources or self.model or self.weaker_model)

    @property
    def num_drawn(self) -> int:
        """Candidates that a prompt gets at first, from all models together."""
        if self.sources:
            return sum(source.sampling.num_candidates for source in self.resolved_sources)
        return self.num_candidates * (1 if self.weaker_model is None else 2)

    @property
    def longest_response(self) -> int:
        """The highest `max_tokens` of a candidate."""
        return max((source.sampling.max_tokens for source in self.resolved_sources), default=self.max_tokens)

    def drawing(self, num_candidates: int | None = None) -> SamplingOptions:
        """Only how responses are drawn, with another number of them if given."""
        fields = self.values_of(SamplingOptions)
        return SamplingOptions(**fields | ({"num_candidates": num_candidates} if num_candidates else {}))


def origin_of(model: str) -> str:
    """A model's name without its path or organization, fit for the name of a directory."""
    name = re.sub(r"[^A-Za-z0-9._-]", "-", model.rstrip("/").rpartition("/")[2])
    return name.strip("._-")[:_NAME_LENGTH] or "model"
