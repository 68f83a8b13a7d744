"""`rayflow init`: a directory to start a run from, for each kind of reward. The texts are in `templates/`."""

from __future__ import annotations

import re
from pathlib import Path
from string import Template

from rayflow.config.reference.json_schema import json_schema_text
from rayflow.config.yaml_reader import parse_yaml
from rayflow.errors import ConfigError
from rayflow.storage.bundled import provided
from rayflow.storage.files import writing

PROJECT = "run.yaml"
SCHEMA = "rayflow.schema.json"
_TRAIN, _EVALUATION = "prompts.jsonl", "evaluation.jsonl"
_TEMPLATES = Path(__file__).with_name("templates")
_SHIPPED = {
    "sentiment": "sentiment.yaml",
    "constraints": "instructions.yaml",
    "judge": "rubric.yaml",
    "tool_call": "tool-calls.yaml",
}
"""Starts that are a shipped job, by its configuration, which names the prompts."""
_WITH_FUNCTION = ("function", "ensemble")
_PROMPTS_OF = {"ensemble": "function", "chain": "math"}
"""Starts that use the sample prompts of another start."""
_ALIASES = {"rule": "function", "rubric": "judge"}
_VERIFIERS = ("math", "code", "exact", "choice", "json_schema")
"""Starts that train with RAFT, as jobs/choosing.md advises: DPO on right against wrong responses can lower both."""
_RAFT = "{kind: sft}                # rejection sampling fine-tuning (RAFT) on the right responses; or dpo"
_DPO = "{kind: dpo, gamma: 0.1}    # gamma is TRL's beta"
_HEADING = f"""\
# yaml-language-server: $schema={SCHEMA}
# Edit this file and the sample prompts. Then, in this directory:
#   rayflow run {PROJECT} --dry-run    # check the settings and show the plan
#   rayflow run {PROJECT}
# `rayflow settings WORD` searches all settings.
# Each line of a prompt file is one prompt: {{"prompt": ".."}}, or {{"messages": [..]}} as in the samples.
# CSV, Parquet and Hub datasets work too: `rayflow data PATH` shows how their columns are read.

"""


def write_project(folder: Path, reward: str = "sentiment") -> list[str]:
    """Write a commented configuration, its JSON Schema and sample prompts; returns the files' names.

    Raises:
        ConfigError: one of the files is there already; nothing was written.
    """
    name = re.sub(r"[^\w.-]+", "-", folder.absolute().name).strip("-.") or "mine"
    reward = _ALIASES.get(reward, reward)
    files = _shipped(reward, name) if reward in _SHIPPED else _from_templates(reward, name)
    files[PROJECT] = _HEADING + files[PROJECT]
    there = [name for name in files if (folder / name).exists()]
    if there:
        raise ConfigError(f"{folder / there[0]} already exists. Name another directory, or move the file.")
    files[SCHEMA] = json_schema_text()  # generated, so an earlier one is replaced
    with writing(folder):
        folder.mkdir(parents=True, exist_ok=True)
        for name, content in files.items():
            (folder / name).write_text(content, encoding="utf-8")
    return list(files)


def _shipped(reward: str, name: str) -> dict[str, str]:
    text = _bundled(f"jobs/configs/{_SHIPPED[reward]}")
    text = re.sub(r"^name: .*$", f"name: {name}", text, flags=re.MULTILINE)
    # A demo's fixed rate suits only its own model and prompts.
    text = re.sub(r"learning_rate: [0-9].*", "learning_rate: auto", text)
    prompts = parse_yaml(text)["prompts"]
    # Where one file is split by `hash_range`, it is written once, as the training prompts.
    targets = {prompts["train"]["path"]: _TRAIN}
    targets.setdefault(prompts["evaluation"]["path"], _EVALUATION)
    for source, target in targets.items():
        text = text.replace(source, target)
    return {target: _bundled(source) for source, target in targets.items()} | {PROJECT: text}


def _from_templates(reward: str, name: str) -> dict[str, str]:
    files = _shipped("sentiment", name)  # its prompts suit any reward that reads no column
    rows = _TEMPLATES / f"{_PROMPTS_OF.get(reward, reward)}.jsonl"
    if rows.exists():
        lines = rows.read_text(encoding="utf-8").splitlines(keepends=True)
        files |= {_TRAIN: "".join(lines[:-2]), _EVALUATION: "".join(lines[-2:])}
    if reward in _WITH_FUNCTION:
        files["reward.py"] = _template("reward.py.txt")
    loss = _RAFT if reward in _VERIFIERS else _DPO
    text = Template(_template(PROJECT)).substitute(name=name, reward=_template(f"{reward}.yaml"), loss=loss)
    return files | {PROJECT: text}


def _bundled(path: str) -> str:
    return provided(Path(path)).read_text(encoding="utf-8")


def _template(name: str) -> str:
    return (_TEMPLATES / name).read_text(encoding="utf-8")
