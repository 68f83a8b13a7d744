"""A refresh's `model` may be the directory of a run. The number of its train stage depends on the run's settings."""

from __future__ import annotations

from collections.abc import Callable

from rayflow.config.refresh import RefreshConfig
from rayflow.errors import ConfigError
from rayflow.models.resolve import resolve_model
from rayflow.plans.evaluation import result_model
from rayflow.results.result import keeps_start, objection_to, refuse_unearned_run, result_note, result_run
from rayflow.results.run_models import model_named, with_run_models
from rayflow.results.stored_config import begun_configs
from rayflow.storage.paths import as_place
from rayflow.workflows.refresh.folder import RefreshFolder


def with_trained_model(config: RefreshConfig, warn: Callable[[str], None]) -> RefreshConfig:
    """The configuration with the run's model in place of the run. Only the first night asks whether it is better."""
    config = with_run_models(config, but=["model"])
    place = as_place(resolve_model(config.model)).absolute()
    if not begun_configs(place):
        if "/" in config.model and place.parent == config.root.parent and not place.exists():
            raise ConfigError(
                f"model: the run {config.model} does not exist yet. Train it first with `rayflow run`, or set model "
                "to the model that the nights start from."
            )
        return config.model_copy(update={"model": model_named(config.model)})  # it may be `JOB/model`
    # A refused night leaves the table's directory, with only its history.
    if not RefreshFolder(config.root).last_config:
        refuse_unearned_run(place)
        if keeps_start(place):
            warn(result_note(place))
        elif objection := objection_to(result_run(place)):
            warn(f"Warning: {objection}")
    return config.model_copy(update={"model": result_model(place)})
