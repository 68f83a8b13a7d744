"""A generation's configuration, with the prompt format that its model was trained with."""

from __future__ import annotations

import os
from itertools import islice
from typing import Any

from rich.console import Console

from rayflow.config import RunConfig, as_override, load_config, schema_of
from rayflow.config.generate import GenerateConfig
from rayflow.config.job_kinds import RUN
from rayflow.config.load import as_settings, load_options
from rayflow.core.formatting import verbatim
from rayflow.errors import ArtifactError, ConfigError
from rayflow.evaluation.verdict import Outcome
from rayflow.generation.output import check_columns
from rayflow.generation.plan import build_generation_plan
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.plans.stored import open_plan
from rayflow.pipeline.prompt_format import is_chat, system_message
from rayflow.pipeline.run_dir import begun_configs, best_round, config_of, job_of, stored_choice
from rayflow.refresh.folder import RefreshFolder
from rayflow.refresh.model.serving import required_pointer
from rayflow.sources.base import RowError
from rayflow.sources.files.locate import read_rows
from rayflow.sources.prompt_template import cell
from rayflow.storage.artifact import fingerprint
from rayflow.storage.paths import Place, as_place

_UNNAMED = "generate"
_FORMAT = ("prompt_template", "chat", "target_column", "columns")
_OF_PROMPT = ("prompt", "messages", "system", "tools")
_CHECKED_ROWS = 1000
_SEVERAL = "{several templates}"
"""Stands for those of a mixture, until the user chooses one."""


def generation_config(
    source: str, data: str | None, output: str | None, overrides: list[str], console: Console
) -> GenerateConfig:
    """Of a run, a nightly table or a model; or a generation's own YAML file or directory.

    Raises:
        RayflowError: the source has no model, or the table and the output do not fit.
    """
    place = as_place(source).expanduser()
    paths = {"prompts.path": data, "output": output}
    overrides = [*(as_override(key, value) for key, value in paths.items() if value), *overrides]
    if source.endswith((".yaml", ".yml")) or job_of(place) is not RUN:
        config = config_of(place, overrides, GenerateConfig)
    else:
        if not (data and output):
            raise ConfigError("Name the table and the file to write: --data new.csv --output answers.csv.")
        settings = {"name": _UNNAMED} | _inherited(source, place, console)
        config = _named(_without_unused(load_options(settings, overrides, GenerateConfig, "The generation")))
    _check_files(config)
    return config


def _inherited(source: str, place: Place, console: Console) -> dict[str, Any]:
    if RefreshFolder.is_one(place):
        folder = RefreshFolder.open(place)
        model = required_pointer(folder).model
        stored: list[Place] = [*folder.attempts.glob("*/config.yaml")]
        if not stored:
            raise ArtifactError(
                f"{place} no longer has its settings. Name its model, {model}, and set prompts.prompt_template."
            )
        newest = max(stored, key=lambda path: path.stat().st_mtime)
        run = load_config(newest, [], schema_of(newest), stored=True)
        assert isinstance(run, RunConfig)
        settings = _of_run(run, model, place)
        if _is_of_run(as_place(model)):
            _add_format(settings, open_plan(as_place(model).parent.parent))
        return settings
    if _is_of_run(place):
        place = place.parent.parent  # the path that a run prints
    if not begun_configs(place):
        return {"model": source}
    plan = open_plan(best_round(place))
    assert isinstance(plan.config, RunConfig)
    plan.artifacts["train"].manifest()
    if plan.is_untrained or stored_choice(plan.config.root).get("verdict") == Outcome.WORSE:
        what = "a copy of the starting model" if plan.is_untrained else "worse than the starting model"
        console.print(f"[yellow]Warning:[/] the model of {verbatim(place)} is {what}.", soft_wrap=True)
    settings = _of_run(plan.config, str(plan.artifacts["train"].folder / "model"), place)
    _add_format(settings, plan)
    return settings


def _is_of_run(model: Place) -> bool:
    return model.name == "model" and (model.parent.parent / "run.json").exists()


def _add_format(settings: dict[str, Any], plan: Plan) -> None:
    settings["chat"]["system"] = system_message(plan)
    settings["prompts"]["chat"] = is_chat(plan)


def _of_run(run: RunConfig, model: str, place: Place) -> dict[str, Any]:
    settings = as_settings(run)
    train = settings["prompts"]["train"]
    prompts = {key: train[key] for key in _FORMAT if train.get(key) is not None}
    if "columns" in prompts:
        prompts["columns"] = {role: path for role, path in prompts["columns"].items() if role in _OF_PROMPT}
    templates = {part.prompt_template or train["prompt_template"] for part in run.prompts.train.mix}
    if templates:
        prompts["prompt_template"] = templates.pop() if len(templates) == 1 else _SEVERAL
    sample = {key: settings["sample"][key] for key in ("max_tokens", "stop")}
    return {
        "model": model,
        "runs_dir": str(place.absolute().parent),
        "prompts": prompts,
        "chat": settings["chat"],
        "sample": sample | {"engine": run.policy_engine.model_dump(mode="json")},
        "reward": settings["reward"],
        "compute": {
            key: settings["compute"][key] for key in ("runner", "address", "sample", "score", "nodes")
        },
    }


def _without_unused(config: GenerateConfig) -> GenerateConfig:
    """A new table need not have the answers' column. If it has, that column must stay out of the prompt."""
    source = config.prompts
    if source.prompt_template == _SEVERAL:
        raise ConfigError(
            "The run was trained with several templates. Choose one: --set prompts.prompt_template=TEXT."
        )
    try:
        for row in islice(read_rows(source), _CHECKED_ROWS if source.target_column else 0):
            cell(str(source.target_column), row.values)
    except RowError:
        source = source.model_copy(update={"target_column": None})
    return config.model_copy(update={"prompts": source, "reward": config.reward if config.best else None})


def _named(config: GenerateConfig) -> GenerateConfig:
    """By its content, so that the same command resumes and another table or model starts anew."""
    if config.name != _UNNAMED:
        return config
    return config.model_copy(
        update={"name": f"generate-{fingerprint(build_generation_plan(config).identities)[:8]}"}
    )


def _check_files(config: GenerateConfig) -> None:
    data, output = (as_place(each).expanduser().absolute() for each in (config.prompts.path, config.output))
    if os.path.realpath(str(data)) == os.path.realpath(str(output)):
        raise ConfigError(f"--output would replace the table {data}. Name another file.")
    for row in islice(read_rows(config.prompts), _CHECKED_ROWS):
        check_columns(config, row.values)
