"""A test or validation file is read as the training prompts were, so a model is measured on what it has learned."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, TypeVar

from rayflow.config import PromptSource, RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.config.load import read_settings
from rayflow.core.rows import Prompt
from rayflow.errors import RayflowError
from rayflow.results.result import result_run
from rayflow.results.stored_config import begun_configs, stored_config
from rayflow.sources.read import read
from rayflow.storage.paths import as_place

Config = TypeVar("Config", bound=RunConfig)
_OF_PROMPT = ("layout", "chat", "prompt_template", "detect_columns", "assistant_turns", "columns", "split_by")
_OF_TARGET = ("target_column", "target_list", "require_target")
_DEFAULTS = PromptSource(path="-").model_dump(mode="json")
_TRIED_ROWS = 20


def with_training_reading(config: Config, stored: Mapping[str, Any] | None = None) -> Config:
    """`stored` has the settings with which the job began. What they read differently stays different."""
    prompts, before, update = config.prompts, (stored or {}).get("prompts") or {}, {}
    for name in ("validation", "evaluation"):
        if (source := getattr(prompts, name)) is not None:
            kept = _differing(before.get(name), before.get("train"))
            update[name] = read_like(source, prompts.train, kept)
    return config.model_copy(update={"prompts": prompts.model_copy(update=update)})


def with_policy_reading(config: EvaluateConfig) -> EvaluateConfig:
    """The same for the evaluation of a run: like that run's training prompts, or else like its evaluation prompts."""
    source = config.prompts
    if source is None or config.policy.run is None:
        return config
    run = stored_config(result_run(as_place(config.policy.run).expanduser()), RunConfig)
    stored = next((read_settings(path).get("prompts") for path in begun_configs(config.root)), None)
    for like in filter(None, (None if is_of_table(run) else run.prompts.train, run.prompts.evaluation)):
        source = read_like(source, like, _differing(stored, like.model_dump(mode="json")))
    return config.model_copy(update={"prompts": source})


def is_of_table(run: RunConfig) -> bool:
    """Whether a run trains for a night. Its training prompts are the table's finished ones."""
    above = run.root.parent.parent
    return any((each / "refresh.json").is_file() for each in (above, above.parent))


def read_like(source: PromptSource, like: PromptSource, kept: frozenset[str] = frozenset()) -> PromptSource:
    """With the other dataset's settings where it has the default, and is not `kept`.

    A file that these settings cannot read has another layout, and keeps its own.
    """
    own, other = (each.model_dump(mode="json") for each in (source, like))
    for names in (_OF_PROMPT + _OF_TARGET, _OF_PROMPT):
        taken = [name for name in names if name not in kept and own[name] == _DEFAULTS[name] != other[name]]
        if not taken:
            break
        inherited = source.model_copy(update={name: getattr(like, name) for name in taken})
        first_rows = inherited.model_copy(update={"limit": _TRIED_ROWS, "hash_range": None, "without": ()})
        with suppress(RayflowError):
            if any(isinstance(row, Prompt) for row in read(first_rows, Prompt)):
                return inherited
    return source


def _differing(source: Mapping[str, Any] | None, like: Mapping[str, Any] | None) -> frozenset[str]:
    if not (source and like):
        return frozenset()
    return frozenset(name for name in _OF_PROMPT + _OF_TARGET if source.get(name) != like.get(name))
