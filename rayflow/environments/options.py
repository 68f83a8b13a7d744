"""The block `environment` of a job."""

from __future__ import annotations

from typing import Annotated, ClassVar

from pydantic import BeforeValidator, Field, model_validator

from rayflow.core.options import Options
from rayflow.engines.base import SamplingOptions

Target = Annotated[str, Field(pattern=r"^[\w.]+:\w+$")]


class EnvironmentOptions(Options):
    """The tools that the policy may call. Each response is then an episode, and `sample.max_tokens` limits all of it.

    Tools and environments written for TRL's `GRPOTrainer` work unchanged. Editing their code makes stored samples
    stale (see `on_code_change`).

    Attributes:
        tools: functions as "module:function", with type hints and a Google-style docstring. They may be `async`.
        factory: a class as "module:Class", of which each episode gets an instance. `reset(**row)` may return text that
            is added to the prompt. Every other public method is a tool, except `get_reward()`. With a dictionary of
            classes, a row's column `environment` chooses one.
        max_turns: the assistant's turns in an episode. One whose last turn still calls a tool counts as truncated.
        max_output_chars: a tool's result is cut to this length.
        timeout_s: the time limit of one call, in wall-clock seconds. A call that exceeds it fails its episode.
        max_memory_gib: the memory that an episode's tools may allocate; null removes the limit.
        max_concurrent: episodes of one worker that use their tools at the same time. Each has a process.
        max_error_rate: the job stops if more than this fraction of the calls fail; 1 never stops it.
    """

    HARDWARE: ClassVar[frozenset[str]] = frozenset(
        {"timeout_s", "max_memory_gib", "max_concurrent", "max_error_rate"}
    )

    tools: Annotated[
        tuple[Target, ...], BeforeValidator(lambda value: (value,) if isinstance(value, str) else value)
    ] = ()
    factory: Target | None = None
    max_turns: int = Field(default=8, gt=0)
    max_output_chars: int = Field(default=2000, gt=0)
    timeout_s: float = Field(default=60.0, gt=0)
    max_memory_gib: float | None = Field(default=4.0, gt=0)
    max_concurrent: int = Field(default=512, gt=0)
    max_error_rate: float = Field(default=0.95, ge=0, le=1)

    @model_validator(mode="after")
    def _has_tools(self) -> EnvironmentOptions:
        if not self.tools and self.factory is None:
            raise ValueError('name tools: ["module:function"], or factory: "module:Class"')
        return self


def check_sampling(environment: EnvironmentOptions | None, sampling: SamplingOptions) -> None:
    """Refuse the settings that would apply to every turn, and keep the model from calling a tool."""
    for name in ("stop", "min_tokens", "structured_outputs") if environment else ():
        if getattr(sampling, name):
            raise ValueError(f"sample.{name} cannot be combined with environment: remove one of them")
