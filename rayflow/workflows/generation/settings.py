"""A generation's configuration, with the prompt format that its model was trained with."""

from __future__ import annotations

import json
import os
import shlex
from itertools import islice
from typing import Any

from rayflow.config import RunConfig, as_override, load_config, schema_of
from rayflow.config.generate import GenerateConfig
from rayflow.config.interpret import verbatim as as_written
from rayflow.config.job_kinds import RUN
from rayflow.config.load import as_settings, load_options
from rayflow.core.events import inform, warn
from rayflow.engines.schema_support import key_order
from rayflow.errors import ArtifactError, ConfigError
from rayflow.migrate.generations import stored_generation
from rayflow.models.resolve import NO_MODEL, check_model_folder, file_of, is_encoder_decoder, resolve_model
from rayflow.pipeline.prompt_format import (
    FILE,
    SEVERAL,
    prompt_format,
    read_prompt_format,
)
from rayflow.plans.stored import open_plan
from rayflow.report.model_card import format_of_run
from rayflow.results.data_versions import with_data_versions
from rayflow.results.export.origin import trained_original
from rayflow.results.result import (
    keeps_start,
    objection_to,
    refuse_unearned_run,
    result_note,
    run_of_model,
    starting_model,
)
from rayflow.results.stored_config import begun_configs, config_of, job_of
from rayflow.rounds.weights import stored_model
from rayflow.sources.base import RowError
from rayflow.sources.files.locate import read_rows
from rayflow.sources.prompt_template import cell
from rayflow.storage.artifact import fingerprint
from rayflow.storage.paths import Place, as_place
from rayflow.workflows.generation.output import check_columns
from rayflow.workflows.generation.run import build_generation_plan
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.model.serving import required_pointer
from rayflow.workflows.refresh.table.delta import PreferenceTable

_UNNAMED = "generate"
_CHECKED_ROWS = 1000


def generation_config(
    source: str, data: str | None, output: str | None, overrides: list[str]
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
        _advise_environment(config)
    else:
        if not (data and output):
            raise ConfigError("Name the table and the file to write: --data new.csv --output answers.csv.")
        settings = {"name": _UNNAMED} | _inherited(source, place)
        if "runs_dir" not in settings:
            _refuse_code(settings, overrides)
            _refuse_tools(settings, overrides)
        _prefer_transformers(settings)
        if any(each.startswith("prompts.prompt_template=") for each in overrides):
            settings.get("prompts", {}).get("columns", {}).pop("prompt", None)
        config = load_options(as_written(settings), overrides, GenerateConfig, "The generation")
        begun = next(iter(begun_configs(config.root)), None)
        config = _named(_without_unused(with_data_versions(config, begun)))
    _check_files(config)
    return config


def _inherited(source: str, place: Place) -> dict[str, Any]:
    if RefreshFolder.is_one(place):
        folder = RefreshFolder.open(place)
        return _of_refresh(folder, required_pointer(folder).model)
    run = run_of_model(place)
    if not (run or begun_configs(place)):
        check_model_folder(resolve_model(source))
        return {"model": source, **_stored_format(source)}
    root = run or place
    plan = open_plan(root)
    assert isinstance(plan.config, RunConfig)
    trained = plan.artifacts["train"].folder / "model"
    model = (trained_original(place) or place).absolute() if run else trained
    if model.parent.name != trained.parent.name:  # that of an earlier training in this run
        return _of_run(plan.config, str(model), root, _stored_format(str(model)) or format_of_run(plan))
    inform(result_note(root))
    if keeps_start(root):
        return _of_run(plan.config, starting_model(plan.config), root, format_of_run(plan))
    stored_model(plan.artifacts["train"])
    if run is None:
        refuse_unearned_run(root)
    if objection := objection_to(plan.config.root):
        warn(objection, label="Warning:")
    if RefreshFolder.is_one(plan.config.root.parent):
        return _of_refresh(RefreshFolder.open(plan.config.root.parent), str(trained))
    return _of_run(plan.config, str(trained), root, format_of_run(plan))


def _prefer_transformers(settings: dict[str, Any]) -> None:
    """vLLM runs no encoder-decoder. It is the default, also of an SFT run that never sampled."""
    sample = settings.get("sample", {})
    if sample.get("engine", {}).get("kind", "vllm") == "vllm" and is_encoder_decoder(settings["model"]):
        settings["sample"] = sample | {"engine": {"kind": "transformers"}}


def _of_refresh(folder: RefreshFolder, model: str) -> dict[str, Any]:
    stored: list[Place] = [*folder.attempts.glob("*/config.yaml")]
    if not stored:
        raise ArtifactError(
            f"{folder.root} no longer has its settings. Name a copy of its model, {model}, and set "
            "prompts.prompt_template."
        )
    newest = max(stored, key=lambda path: path.stat().st_mtime)
    run = load_config(newest, [], schema_of(newest), stored=True)
    assert isinstance(run, RunConfig)
    rows = PreferenceTable(folder.table).prompts(folder.latest or 0)
    return _of_run(run, model, folder.root, _stored_format(model) or prompt_format(run, rows))


def _stored_format(model: str) -> dict[str, Any]:
    path = None if model == NO_MODEL else file_of(model, FILE)
    return {} if path is None else read_prompt_format(path)


def _refuse_code(settings: dict[str, Any], overrides: list[str]) -> None:
    """A model from elsewhere must not choose a module to import."""
    layout = settings.get("prompts", {}).pop("layout", None)
    if layout is not None and not any(each.startswith("prompts.layout") for each in overrides):
        option = shlex.quote(f"prompts.layout={json.dumps(layout)}")
        raise ConfigError(
            f"This model's prompts were built by a custom layout. If you trust its code, add --set {option}"
        )


def _refuse_tools(settings: dict[str, Any], overrides: list[str]) -> None:
    """The same for its tools. The limits of its training stay, unless the user sets them too."""
    if (environment := settings.pop("environment", None)) is None:
        return
    if not any(each.startswith("environment") for each in overrides):
        raise ConfigError(
            f"This model was trained with tools. If you trust their code, add {_environment_option(environment)}. To "
            "generate without tools, add --set environment=null"
        )
    settings["environment"] = {
        key: value for key, value in environment.items() if key not in ("tools", "factory")
    }


def _advise_environment(config: GenerateConfig) -> None:
    """A generation's own file inherits nothing from its model."""
    if "environment" not in config.model_fields_set and (
        found := _stored_format(config.model).get("environment")
    ):
        warn(
            "The model was trained with tools, and this generation has none. If you trust their code, add "
            f"{_environment_option(found)}",
            label="Warning:",
        )


def _environment_option(environment: dict[str, Any]) -> str:
    return f"--set {shlex.quote(f'environment={json.dumps(environment)}')}"


def _of_run(run: RunConfig, model: str, place: Place, trained: dict[str, Any]) -> dict[str, Any]:
    """`trained` is the model's prompt format."""
    settings, engine = as_settings(run), run.policy_engine.model_dump(mode="json")
    return trained | {
        "model": model,
        "runs_dir": str(place.absolute().parent),
        "sample": trained["sample"] | {"engine": engine},
        "reward": settings["reward"],
        "environment": settings["environment"],
        "compute": {
            key: settings["compute"][key] for key in ("runner", "address", "sample", "score", "nodes")
        },
    }


def _without_unused(config: GenerateConfig) -> GenerateConfig:
    """A new table need not have the answers' column. If it has, that column must stay out of the prompt."""
    source = config.prompts
    if source.prompt_template == SEVERAL:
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
    named = stored_generation(config, _by_content) or _by_content(config)
    plan, outputs = build_generation_plan(named), config.sample.structured_outputs
    if outputs is not None and plan.artifacts["sample"].changes(plan.identities["sample"]):
        # The directory has the same schema with its keys in another order, which a fingerprint ignores.
        order = fingerprint({"order": key_order(outputs.json)})
        return named.model_copy(update={"name": f"{named.name}-{order[:4]}"})
    return named


def _by_content(config: GenerateConfig) -> GenerateConfig:
    """Without `confidence`, an engine may skip the log-probabilities."""
    content = build_generation_plan(config).identities | ({"confidence": {}} if config.confidence else {})
    return config.model_copy(update={"name": f"generate-{fingerprint(content)[:8]}"})


def _check_files(config: GenerateConfig) -> None:
    data, output = (as_place(each).expanduser().absolute() for each in (config.prompts.path, config.output))
    if os.path.realpath(str(data)) == os.path.realpath(str(output)):
        raise ConfigError(f"--output would replace the table {data}. Name another file.")
    if os.path.realpath(str(output)).startswith(f"{os.path.realpath(str(data))}/"):
        raise ConfigError(
            f"--output would become a part of the table {data}. Name a file outside that directory."
        )
    for row in islice(read_rows(config.prompts), _CHECKED_ROWS):
        check_columns(config, row.values)
