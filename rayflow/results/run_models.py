"""Wherever a setting names a model, the directory of a run stands for the model that the run has trained."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from pydantic import BaseModel

from rayflow.config import RunConfig
from rayflow.config.sample import SourceOptions
from rayflow.config.walk import MODEL_KEYS
from rayflow.core.events import inform, only_listening
from rayflow.endpoints.options import EndpointOptions
from rayflow.errors import ArtifactError
from rayflow.models.resolve import is_hub_id, resolve_model
from rayflow.pipeline.plan import committed_stage
from rayflow.results.export.origin import trained_original
from rayflow.results.result import keeps_start, refuse_unearned_run, result_note, result_run, starting_model
from rayflow.results.stored_config import stored_config
from rayflow.rounds.configs import round_config
from rayflow.rounds.weights import stored_model
from rayflow.storage.paths import as_place

Settings = TypeVar("Settings", bound=BaseModel)
Rename = Callable[[str], str]
_MARKS = ("run.json", "rounds.json", "round-1/run.json")


def model_named(name: str) -> str:
    """The result of the run or reward model's training in this directory. Any other name stays as it is.

    `JOB/model` means the train stage's model too, so that a job has the same fingerprints under each of its names.

    Raises:
        ArtifactError: the job has not trained its model yet, or that model is not better than its start.
    """
    if not _is_of_job(name):
        return name
    place = as_place(resolve_model(name))
    if original := trained_original(place):
        return str(original)
    refuse_unearned_run(place)
    inform(result_note(place))
    if keeps_start(place):
        return starting_model(stored_config(result_run(place), RunConfig))
    if (trained := committed_stage(result_run(place), "train")) is None:
        raise ArtifactError(f"{name} is named as a model, but has not trained one. Finish that job first.")
    return str(stored_model(trained))


def model_if_trained(name: str) -> str:
    """For sizing a cluster, which may come before the named job has run: such a name stays as it is."""
    with suppress(ArtifactError), only_listening():
        return model_named(name)
    return name


def with_run_models(settings: Settings, but: Collection[str] = (), rename: Rename = model_named) -> Settings:
    """The settings with `rename` applied to each model, at any depth. `but` names settings of the top level to skip."""
    settings = _renamed(settings, rename, but)
    if isinstance(settings, RunConfig) and settings.rounds.overrides:
        overrides = tuple(
            block_with_run_models(each, partial(round_config, settings, number, settings.model), rename)
            for number, each in enumerate(settings.rounds.overrides, start=1)
        )
        rounds = settings.rounds.model_copy(update={"overrides": overrides})
        return settings.model_copy(update={"rounds": rounds})
    return settings


def block_with_run_models(
    block: Any, validated: Callable[[], BaseModel], rename: Rename = model_named, key: str = ""
) -> Any:
    """The same for plain values that are validated later, whose keys may be dotted paths.

    Args:
        validated: gives the settings that the block leads to. Only their types show whether a `model` is an
            endpoint's or a plugin's. It is called only if the block names a job's directory.
    """
    if isinstance(block, dict):
        return {
            name: block_with_run_models(each, validated, rename, str(name)) for name, each in block.items()
        }
    if isinstance(block, list):
        return [block_with_run_models(each, validated, rename) for each in block]
    if isinstance(block, str) and key.rpartition(".")[2] in MODEL_KEYS and _is_of_job(block):
        settings = validated()
        is_model = _renamed(settings, lambda name: "" if name == block else name) != settings
        return rename(block) if is_model else block
    return block


def _is_of_job(name: str) -> bool:
    if not name or is_hub_id(name):
        return False
    place = as_place(resolve_model(name))
    return any((place / mark).is_file() for mark in _MARKS) or trained_original(place) is not None


def _renamed(value: Any, rename: Rename, but: Collection[str] = ()) -> Any:
    """An endpoint's `model` is a name on its server, and a plugin's setting may mean anything."""
    if isinstance(value, dict):
        return {key: _renamed(each, rename) for key, each in value.items()}
    if isinstance(value, tuple):
        return tuple(_renamed(each, rename) for each in value)
    if not isinstance(value, BaseModel) or isinstance(value, EndpointOptions):
        return value
    is_ours, update = type(value).__module__.startswith("rayflow."), {}
    for key, each in value:
        is_model = is_ours and key in MODEL_KEYS and key not in but and isinstance(each, str)
        if (new := rename(each) if is_model else _renamed(each, rename)) != each:
            update[key] = new
    if isinstance(value, SourceOptions) and "model" in update:
        update["name"] = value.origin  # every trained model's directory is called `model`
    return value.model_copy(update=update) if update else value
