"""What a run's stored training prompts have in common, which a request to its model must have too.

`prompt_format.json` holds it next to the weights, as settings of `rayflow generate`.

The file has the template, the system message, `max_tokens` and the known labels, and survives `rayflow merge` and
`rayflow publish`. If the prompts came from a template alone, no other column reaches the model. A custom layout is
code, so a model outside its run uses it only if `prompts.layout` is set. The same holds for the tools that
`environment` names.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any

from rayflow.config import RunConfig
from rayflow.core.options import build
from rayflow.core.registry import FAMILIES
from rayflow.core.rows import Prompt
from rayflow.evaluation.answer_format import AnswerCounts
from rayflow.evaluation.constant import gold_text
from rayflow.models.chat.tool_use import tool_use_of
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows
from rayflow.rewards.verifiers.exact import ExactVerifier
from rayflow.rewards.verifiers.json_fields import JsonFieldsVerifier
from rayflow.storage.artifact import each_shard
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place
from rayflow.storage.versions import Format

FILE = "prompt_format.json"
FORMAT = Format("a model's prompt format", 1)
SEVERAL = "{several templates}"
"""Stands for the templates of a mixture, until the user chooses one."""
_SAMPLE = 200
_OF_SOURCE = {"prompt_template", "target_column", "target_list", "detect_columns"}
_OF_SAMPLE = {"max_tokens", "stop", "structured_outputs"}
_BLOCKS = {"prompts": {*_OF_SOURCE, "chat", "columns", "layout"}, "sample": _OF_SAMPLE}
_OF_ENVIRONMENT = {"tools", "factory", "max_turns", "max_output_chars"}
_OF_PROMPT = ("prompt", "messages", "system", "tools")


def all_prompts(plan: Plan) -> Iterator[Prompt]:
    """Of a finished stage `prompts`."""
    sources = [plan.artifacts["prompts"]]
    return chain.from_iterable(read_rows(sources, index, Prompt) for index in each_shard(sources))


def first_prompts(plan: Plan, number: int = _SAMPLE) -> list[Prompt]:
    """See `all_prompts`."""
    return list(islice(all_prompts(plan), number))


def prompt_format(
    config: RunConfig, prompts: Iterable[Prompt], counts: AnswerCounts | None = None
) -> dict[str, Any]:
    """For a model that was trained on these prompts of `config.prompts.train`. Given their `counts`, few are read."""
    prompts = iter(prompts)
    first = list(islice(prompts, _SAMPLE))
    systems = {_system_of(row) or config.chat.system for row in first}
    chat = config.chat.model_dump(mode="json") | (
        {"system": next(iter(systems))} if len(systems) == 1 else {}
    )
    sample = config.sample.model_dump(mode="json", include=_OF_SAMPLE)
    is_default = config.sample.max_tokens == type(config.sample)().max_tokens
    if is_default and config.source != "sampled" and not config.prompts.evaluation:
        del sample["max_tokens"]  # it has never limited a response
    environment = config.environment
    counts = counts or answer_counts(config, chain(first, prompts))
    expect = counts.format(_separator(config)).model_dump(mode="json")
    return {
        "prompts": _source_format(config, first, len(systems) > 1),
        "chat": chat,
        "sample": sample,
        "expect": expect,
    } | ({"environment": environment.model_dump(mode="json", include=_OF_ENVIRONMENT)} if environment else {})


def write_prompt_format(model: Place, settings: dict[str, Any]) -> None:
    write_json(model / FILE, settings | {"format": FORMAT.number})


def read_prompt_format(path: Place) -> dict[str, Any]:
    """Only the keys that `prompt_format` writes: a downloaded model must not choose an engine, a reward or a file."""
    data = FORMAT.checked(read_json(path), path)
    blocks = {
        name: {k: v for k, v in data.get(name, {}).items() if k in keys} for name, keys in _BLOCKS.items()
    }
    if isinstance(environment := data.get("environment"), dict):
        blocks["environment"] = {key: value for key, value in environment.items() if key in _OF_ENVIRONMENT}
    return blocks | {name: data.get(name, {}) for name in ("chat", "expect")}


def _source_format(config: RunConfig, first: list[Prompt], has_own_systems: bool) -> dict[str, Any]:
    source, kinds = config.prompts.train, {row.prompt is None for row in first}
    settings = source.model_dump(mode="json", include=_OF_SOURCE)
    settings["chat"] = kinds.pop() if len(kinds) == 1 else source.chat
    roles = [role for role in _OF_PROMPT if has_own_systems or role != "system"]
    settings["columns"] = {role: path for role, path in source.columns.items() if role in roles}
    if templates := {part.prompt_template or source.prompt_template for part in source.mix}:
        settings["prompt_template"] = templates.pop() if len(templates) == 1 else SEVERAL
    # The built-in layouts of pairs would demand responses, and a night's own is that of its working files.
    kind = source.layout.kind
    if kind not in FAMILIES["layout"] and not kind.startswith("rayflow."):
        settings["layout"] = source.layout.model_dump(mode="json")
    has_context = any(
        len(row.messages) > 1 + bool(_system_of(row)) or tool_use_of(row.metadata) for row in first
    )
    if settings["prompt_template"] and not (has_own_systems or has_context):
        settings["detect_columns"] = False
    return settings


def _system_of(row: Prompt) -> str | None:
    return row.messages[0]["content"] if row.messages and row.messages[0]["role"] == "system" else None


def answer_counts(config: RunConfig, prompts: Iterable[Prompt]) -> AnswerCounts:
    """Of the right answers that the model learns to repeat. They depend only on `config.source` and the reward."""
    reward = config.reward
    if config.source == "targets":
        return AnswerCounts.of(filter(None, (row.target for row in prompts)), _separator(config))
    is_exact = isinstance(reward, ExactVerifier.Config) and reward.extraction == "whole"
    if reward is None or not (is_exact or isinstance(reward, JsonFieldsVerifier.Config)):
        return AnswerCounts()
    verifier = build("reward", reward)
    return AnswerCounts.of(filter(None, (gold_text(row, verifier) for row in prompts)), _separator(config))


def _separator(config: RunConfig) -> str | None:
    return config.reward.separator if isinstance(config.reward, ExactVerifier.Config) else None
