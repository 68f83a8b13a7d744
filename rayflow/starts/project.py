"""`rayflow init`: a directory to start a run from, for each kind of reward. The texts are in `templates/`."""

from __future__ import annotations

import math
import re
from pathlib import Path
from typing import Any

import yaml
from jinja2 import Environment, StrictUndefined

from rayflow.config.interpret import settings_yaml
from rayflow.config.reference.json_schema import json_schema_text
from rayflow.config.yaml_reader import parse_yaml
from rayflow.errors import ConfigError
from rayflow.runtime.native_libs import is_installed
from rayflow.starts.night import night_values
from rayflow.starts.table import Fit, Table, fitted
from rayflow.storage.bundled import provided
from rayflow.storage.files import writing

PROJECT, NIGHT = "run.yaml", "night.yaml"
SCHEMA = "rayflow.schema.json"
_TRAIN, _EVALUATION = "prompts.jsonl", "evaluation.jsonl"
_TEMPLATES = Path(__file__).with_name("templates")
_SHIPPED = {
    "constraints": "instructions.yaml",
    "judge": "rubric.yaml",
    "tool_call": "tool-calls.yaml",
}
"""Starts that are a shipped job, by its configuration, which names the prompts."""
_WITH_FUNCTION = ("function", "ensemble")
_PROMPTS_OF = {"ensemble": "function", "chain": "math"}
"""Starts that use the sample prompts of another start."""
_ALIASES = {"rule": "function", "rubric": "judge"}
_VERIFIERS = ("math", "code", "exact", "choice", "json_schema", "json_fields")
"""Starts that train with RAFT, as jobs/choosing.md advises: DPO on right against wrong responses can lower both."""
_WITH_WRONG = ("function", "chain", "by_task")
"""Starts that pair right responses with wrong ones. All others that are no verifiers get `_RSO`."""
_LONG = ("math", "code", "chain", "by_task")
"""Starts whose right responses have steps or a program."""
_RAFT = "{kind: sft}                # rejection sampling fine-tuning (RAFT) on the right responses; or dpo"
_RSO = "{kind: sft_dpo}            # SFT on the better response of each pair, and DPO"
_DPO = (
    "{kind: weighted_sum, parts: [{loss: {kind: dpo, gamma: 0.3}}, {loss: chosen_likelihood}]}"
    "    # DPO with an NLL term; gamma is TRL's beta"
)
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
    folder: Path, reward: str | None = "sentiment", table: Table | None = None
) -> tuple[list[str], list[str]]:
    """Write a commented configuration and its JSON Schema, with sample prompts or for the user's table.

    Returns:
        The files' names, and what to tell the user about the table.

    Raises:
        ConfigError: one of the files is there already, or the table does not fit; nothing was written.
    """
    name = re.sub(r"[^\w.-]+", "-", folder.absolute().name, flags=re.ASCII).strip("-._") or "mine"
    reward = reward and _ALIASES.get(reward, reward)
    fit = None if table is None else fitted(table, reward, folder)
    has_gpu = is_installed("vllm")  # the build for GPUs
    if reward in _SHIPPED and not (fit and fit.feedback):
        files = _shipped(_SHIPPED[reward], name)
        if has_gpu:
            files[PROJECT] = _on_one_gpu(files[PROJECT])
        if fit is not None:
            prompts = {"train": fit.source, "evaluation_fraction": fit.evaluation_fraction}
            files[PROJECT] = settings_yaml(parse_yaml(files[PROJECT]) | {"prompts": prompts})
    else:
        files = _from_templates(reward or (None if fit and fit.feedback else "exact"), name, fit, has_gpu)
    if fit is not None:
        files = {name: text for name, text in files.items() if name not in (_TRAIN, _EVALUATION)}
    files[PROJECT] = _HEADING + ("" if table else _ABOUT_SAMPLES) + "\n" + files[PROJECT]
    there = [name for name in files if (folder / name).exists()]
    if there:
        raise ConfigError(f"{folder / there[0]} already exists. Name another directory, or move the file.")
    if not (folder / NIGHT).exists():
        files[NIGHT] = _rendered(NIGHT, **night_values(parse_yaml(files[PROJECT])))
    files[SCHEMA] = json_schema_text()  # generated, so an earlier one is replaced
    with writing(folder):
        folder.mkdir(parents=True, exist_ok=True)
        for name, content in files.items():
            (folder / name).write_text(content, encoding="utf-8")
    return list(files), fit.told if fit else []


def _on_one_gpu(text: str) -> str:
    for name, pool in _GPU_POOLS.items():
        text = _with_setting(text, f"compute.{name}", _yaml(pool))
    return text


def _with_setting(text: str, path: str, value: str) -> str:
    """YAML with the line of one setting replaced, or added after its block's last line. Other comments stay."""
    *parents, name = path.split(".")
    block: Any = yaml.compose(text, yaml.SafeLoader)
    for parent in parents:
        block = next(child for key, child in block.value if key.value == parent)
    key, old = next((each for each in block.value if each[0].value == name), block.value[-1])
    lines, end = text.splitlines(keepends=True), old.end_mark.line + 1
    start = key.start_mark.line if key.value == name else end
    lines[start:end] = [f"{' ' * key.start_mark.column}{name}: {value}\n"]
    return "".join(lines)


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


def _shipped(config: str, name: str) -> dict[str, str]:
    text = _bundled(f"jobs/configs/{config}")
    text = _with_setting(text, "name", _yaml(name))
    # A demo's fixed rate suits only its own model and prompts.
    text = _with_setting(text, "train.learning_rate", "auto    # tries a few rates, and keeps the best model")
    prompts = parse_yaml(text)["prompts"]
    # Where one file is split by `hash_range`, it is written once, as the training prompts.
    targets = {prompts["train"]["path"]: _TRAIN}
    targets.setdefault(prompts["evaluation"]["path"], _EVALUATION)
    for split, source in prompts.items():
        source.pop("reader_version", None)  # it keeps the split that a demo was measured with
        text = _with_setting(text, f"prompts.{split}", _yaml(source | {"path": targets[source["path"]]}))
    return {target: _bundled(source) for source, target in targets.items()} | {PROJECT: text}


def _from_templates(reward: str | None, name: str, fit: Fit | None, has_gpu: bool) -> dict[str, str]:
    files = _shipped("sentiment.yaml", name)  # its prompts suit any reward that reads no column
    rows = _TEMPLATES / f"{_PROMPTS_OF.get(reward or '', reward)}.jsonl"
    if rows.exists():
        lines = rows.read_text(encoding="utf-8").splitlines(keepends=True)
        files |= {_TRAIN: "".join(lines[:-2]), _EVALUATION: "".join(lines[-2:])}
    if reward in _WITH_FUNCTION:
        files["reward.py"] = _template("reward.py.txt")
    max_tokens = 1024 if reward in _LONG else 48 if reward == "sentiment" else 192
    loss = _RAFT if reward in _VERIFIERS else _DPO if reward in _WITH_WRONG else _RSO
    if fit is not None and fit.max_tokens:
        max_tokens = min(fit.max_tokens, _MOST_TOKENS)
    text = _rendered(
        PROJECT,
        name=name,
        fit=fit,
        reward=reward and _reward_block(reward),
        loss=loss,
        num_candidates=64 if loss == _RSO else 16,
        is_rso=loss == _RSO,
        max_tokens=max_tokens,
        pools=_GPU_POOLS if has_gpu else {"train": {"num_workers": 1}},
    )
    return files | {PROJECT: text}


def _reward_block(reward: str) -> str:
    if reward not in _SHIPPED:
        return _template(f"{reward}.yaml")
    return settings_yaml({"reward": parse_yaml(_bundled(f"jobs/configs/{_SHIPPED[reward]}"))["reward"]})


def _rendered(file: str, **values: Any) -> str:
    environment = Environment(undefined=StrictUndefined, trim_blocks=True, keep_trailing_newline=True)  # noqa: S701
    environment.filters["yaml"] = _yaml
    return environment.from_string(_template(f"{file}.j2")).render(**values)


def _bundled(path: str) -> str:
    return provided(Path(path)).read_text(encoding="utf-8")


def _template(name: str) -> str:
    return (_TEMPLATES / name).read_text(encoding="utf-8")
