"""Wherever a setting names a model, the directory of a run stands for the model that the run has trained."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, TypeVar

from pydantic import BaseModel

from rayflow.config import RunConfig
from rayflow.core.events import inform
from rayflow.endpoints.options import EndpointOptions
from rayflow.errors import ArtifactError
from rayflow.models.resolve import is_hub_id, resolve_model
from rayflow.pipeline.plan import committed_stage
from rayflow.results.result import keeps_start, refuse_unearned_run, result_note, result_run, starting_model
from rayflow.results.stored_config import stored_config
from rayflow.rounds.weights import stored_model
from rayflow.storage.paths import as_place

Settings = TypeVar("Settings", bound=BaseModel)
_KEYS = ("model", "baseline_model", "original_model", "weaker_model")
_MARKS = ("run.json", "rounds.json", "round-1/run.json")


def model_named(name: str) -> str:
    """The result of the run or reward model's training in this directory. Any other name stays as it is.

    Raises:
        ArtifactError: the job has not trained its model yet, or that model is not better than its start.
    """
    place = as_place(resolve_model(name))
    if not name or is_hub_id(name) or not any((place / mark).is_file() for mark in _MARKS):
        return name
    refuse_unearned_run(place)
    inform(result_note(place))
    if keeps_start(place):
        return starting_model(stored_config(result_run(place), RunConfig))
    if (trained := committed_stage(result_run(place), "train")) is None:
        raise ArtifactError(f"{name} is named as a model, but has not trained one. Finish that job first.")
    return str(stored_model(trained))


def with_run_models(settings: Settings, but: Collection[str] = ()) -> Settings:
    """The settings with `model_named` applied at any depth. `but` names settings of the top level to skip.

    An endpoint's `model` is a name on its server, and a plugin's setting may mean anything.
    """
    if isinstance(settings, EndpointOptions):
        return settings
    is_ours, update = type(settings).__module__.startswith("rayflow."), {}
    for key, value in settings:
        is_model = is_ours and key in _KEYS and key not in but and isinstance(value, str)
        if (new := model_named(value) if is_model else _within(value)) != value:
            update[key] = new
    return settings.model_copy(update=update) if update else settings


def _within(value: Any) -> Any:
    if isinstance(value, BaseModel):
        return with_run_models(value)
    if isinstance(value, dict):
        return {key: _within(each) for key, each in value.items()}
    return tuple(map(_within, value)) if isinstance(value, tuple) else value
