"""`rayflow init`: a directory to start a run from, for each kind of reward. The texts are in `templates/`."""

from __future__ import annotations

import math
import os
import re
from pathlib import Path
from typing import Any

import yaml
from jinja2 import Environment, StrictUndefined

from rayflow.config.reference.json_schema import json_schema_text
from rayflow.config.yaml_reader import parse_yaml
from rayflow.errors import ConfigError
from rayflow.models.resolve import check_model_folder
from rayflow.results.run_models import model_named
from rayflow.runtime.native_libs import is_installed
from rayflow.starts import agent
from rayflow.starts.function import OwnReward, own_reward
from rayflow.starts.night import night_values
from rayflow.starts.table import Fit, Table, fitted
from rayflow.storage.bundled import provided
from rayflow.storage.files import writing
from rayflow.training.memory import model_size

PROJECT, NIGHT = "run.yaml", "night.yaml"
SCHEMA = "rayflow.schema.json"
_TRAIN, _EVALUATION = "prompts.jsonl", "evaluation.jsonl"
_TEMPLATES = Path(__file__).with_name("templates")
_SHIPPED = {
    "constraints": "instructions.yaml",
    "judge": "rubric.yaml",
    "tool_call": "tool-calls.yaml",
}
"""Starts that take their model, prompts and reward from a shipped job."""
_WITH_FUNCTION = ("function", "ensemble")
_EXAMPLE_COLUMN = "keyword"
"""The column that the example in `reward.py.txt` reads. A table without it gets another example."""
_PROMPTS_OF = {"ensemble": "function", "chain": "math"}
"""Starts that use the sample prompts of another start."""
_ALIASES = {"rule": "function", "rubric": "judge"}
_LONG = ("math", "code", "chain", "by_task")
"""Starts whose right responses have steps or a program."""
_MOST_TOKENS = 2048
"""Half of the template's context."""
_ONE_GPU = {"num_workers": 1, "num_gpus": 1}
_GPU_POOLS = {"sample": _ONE_GPU | {"in_flight": 4}, "reference": _ONE_GPU, "train": _ONE_GPU}
_HEADING = f"""\
# yaml-language-server: $schema={SCHEMA}
# Edit this file. Then, in this directory:
#   rayflow run {PROJECT} --dry-run    # check the settings and show the plan
#   rayflow run {PROJECT}
# `rayflow settings WORD` searches all settings.
"""
_ABOUT_SAMPLES = """\
# Each line of a prompt file is one prompt: {"messages": [..]} as in the samples, or {"question": ".."}.
# CSV, Parquet and Hub datasets work too: `rayflow init --data PATH` writes a configuration for them.
"""


def write_project(
    folder: Path,
    reward: str | None = "sentiment",
    table: Table | None = None,
    model: str | None = None,
    tools: bool = False,
) -> tuple[list[str], list[str]]:
    """Write a commented configuration and its JSON Schema, with sample prompts or for the user's table.

    Args:
        reward: a start, or the user's own as "module:function". None lets the table's answers decide.
        model: None takes one that fits a laptop.
        tools: the sample task is an agent's.

    Returns:
        The files' names, and what to tell the user about the table.

    Raises:
        ConfigError: one of the files is there already, or the table does not fit; nothing was written.
    """
    name = re.sub(r"[^\w.-]+", "-", folder.absolute().name, flags=re.ASCII).strip("-._") or "mine"
    reward = reward and _ALIASES.get(reward, reward)
    own = own_reward(reward, folder) if reward and ":" in reward else None
    reward = "function" if own else reward
    fit = None if table is None else fitted(table, reward, folder, own.required if own else ())
    if reward == "function" and not own and fit is not None and _EXAMPLE_COLUMN not in fit.columns:
        own = OwnReward({"kind": "function", "function": "reward:score"})
        own.files["reward.py"] = _template("table_reward.py.txt")
        own.told.append("reward.py has only an example. Write your reward there.")
    values = {"name": name, "has_tools": tools, **_model_values(model, folder)}
    if tools:
        default = OwnReward({"kind": "function", "function": "reward:right_number", "verifier": True})
        default.files["reward.py"] = _template("agent_reward.py.txt")
        own, values = own or default, {"model": agent.MODEL} | values
    reward = reward or (None if fit and fit.feedback else "exact")
    files = _from_templates(reward, own, fit, values) | (_agent_files() if tools else {})
    if fit is not None:
        files = {name: text for name, text in files.items() if name not in (_TRAIN, _EVALUATION)}
    files[PROJECT] = _HEADING + ("" if table else _ABOUT_SAMPLES) + "\n" + files[PROJECT]
    there = [name for name in files if (folder / name).exists()]
    if there:
        raise ConfigError(f"{folder / there[0]} already exists. Name another directory, or move the file.")
    if not (folder / NIGHT).exists():
        files[NIGHT] = _rendered(NIGHT, **night_values(parse_yaml(files[PROJECT]), table is not None))
    files[SCHEMA] = json_schema_text()  # generated, so an earlier one is replaced
    with writing(folder):
        folder.mkdir(parents=True, exist_ok=True)
        for name, content in files.items():
            (folder / name).write_text(content, encoding="utf-8")
    return list(files), [*(fit.told if fit else ()), *(own.told if own else ())]


def _agent_files() -> dict[str, str]:
    orders, lines = agent.sample_files()
    return {
        "tools.py": _template("tools.py.txt"),
        "orders.csv": orders,
        _TRAIN: "".join(lines[agent.NUM_HELD_OUT :]),
        _EVALUATION: "".join(lines[: agent.NUM_HELD_OUT]),
    }


def _model_values(model: str | None, folder: Path) -> dict[str, Any]:
    """The template's variables for the user's model.

    Raises:
        ModelError, ArtifactError: there is no such model.
    """
    if model is None:
        return {"is_own_model": False, "size": None}
    check_model_folder(weights := model_named(model))
    size = model_size(weights)
    if os.path.exists(model) and not os.path.isabs(model):
        model = os.path.relpath(model, folder)
    return {"is_own_model": True, "model": model, "size": size and size.parameters}


def _yaml(value: Any) -> str:
    """On one line. A text is always quoted, with its line breaks and control characters escaped."""
    style = '"' if isinstance(value, str) else None
    listed = yaml.safe_dump(
        [value],
        default_style=style,
        default_flow_style=True,
        allow_unicode=True,
        sort_keys=False,
        width=math.inf,
    )
    return listed.strip()[1:-1]


def _sample_prompts(job: dict[str, Any]) -> tuple[dict[str, Any], dict[str, str]]:
    """A shipped job's `prompts` with the project's file names, and those files."""
    prompts = job["prompts"]
    # Where one file is split by `hash_range`, it is written once, as the training prompts.
    targets = {prompts["train"]["path"]: _TRAIN}
    targets.setdefault(prompts["evaluation"]["path"], _EVALUATION)
    for source in prompts.values():
        source.pop("split_rule", None)  # it keeps the split that a demo was measured with
    own = {split: source | {"path": targets[source["path"]]} for split, source in prompts.items()}
    return own, {target: _bundled(source) for source, target in targets.items()}


def _from_templates(
    reward: str | None, own: OwnReward | None, fit: Fit | None, values: dict[str, Any]
) -> dict[str, str]:
    # The prompts of the sentiment job suit any reward that reads no column.
    job = parse_yaml(_bundled(f"jobs/configs/{_SHIPPED.get(reward or '', 'sentiment.yaml')}"))
    prompts, files = _sample_prompts(job)
    rows = _TEMPLATES / f"{_PROMPTS_OF.get(reward or '', reward)}.jsonl"
    if rows.exists():
        lines = rows.read_text(encoding="utf-8").splitlines(keepends=True)
        files |= {_TRAIN: "".join(lines[:-2]), _EVALUATION: "".join(lines[-2:])}
    block = reward and _reward_block(reward)
    if own is not None:
        files, block = files | own.files, f"reward: {_yaml(own.block)}\n"
    elif reward in _WITH_FUNCTION:
        files["reward.py"] = _template("reward.py.txt")
    max_tokens = 1024 if reward in _LONG else 48 if reward == "sentiment" else 192
    if fit is None and reward in _SHIPPED:
        max_tokens = job["sample"]["max_tokens"]
    if fit is not None and fit.max_tokens:
        max_tokens = min(fit.max_tokens, _MOST_TOKENS)
    text = _rendered(
        PROJECT,
        **{"model": job["model"]} | values,
        fit=fit,
        prompts=prompts,
        score_cpus=1 if reward == "judge" else 0.25,
        reward=block,
        max_tokens=max_tokens,
        pools=_GPU_POOLS if is_installed("vllm") else {"train": {"num_workers": 1}},  # the build for GPUs
    )
    return files | {PROJECT: text}


def _reward_block(reward: str) -> str:
    if reward not in _SHIPPED:
        return _template(f"{reward}.yaml")
    blocks = _bundled(f"jobs/configs/{_SHIPPED[reward]}").split("\n\n")
    return next(each for each in blocks if re.search("^reward:", each, re.MULTILINE)) + "\n"


def _rendered(file: str, **values: Any) -> str:
    environment = Environment(undefined=StrictUndefined, trim_blocks=True, keep_trailing_newline=True)  # noqa: S701
    environment.filters["yaml"] = _yaml
    return environment.from_string(_template(f"{file}.j2")).render(**values)


def _bundled(path: str) -> str:
    return provided(Path(path)).read_text(encoding="utf-8")


def _template(name: str) -> str:
    return (_TEMPLATES / name).read_text(encoding="utf-8")
