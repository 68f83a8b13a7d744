"""The settings of earlier releases: which ones they lacked, their defaults, and their spellings.

A block is named by the class that declares the setting. Values are written as a configuration file has them.
`Options` reads these tables, so this module imports nothing of the package.
"""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from functools import cache
from typing import Any

from pydantic import BaseModel

Table = dict[str, dict[str, Any]]

_NO_CHAT: dict[str, Any] = {"system": None, "template_kwargs": {}, "thoughts": []}

ADDED: Table = {
    "EvaluateConfig": {"benchmarks": [], "chat": _NO_CHAT, "limits": None, "environment": None},
    "GenerateConfig": {"chat": _NO_CHAT, "confidence": False, "expect": None, "environment": None},
    "ContinualOptions": {"accumulate": False},
    "GateOptions": {"max_rescore_drift": 0.5, "max_reversed": 0.05},
    "PromoteOptions": {"stalled_after": 7, "max_held_out": 500},
    "RefreshConfig": {"on_code_change": "recompute"},
    "RefreshOptions": {
        "promote": None,
        "catch_up_days": 30,
        "continual": None,
        "initial_data": None,
        "feedback": None,
    },
    "RetentionOptions": {"models": None},
    "RewardConfig": {"chat": _NO_CHAT},
    "ComputeOptions": {
        "min_shard_size": 8,
        "sources": {},
        "resident_workers": "auto",
        "evaluate_on_trainers": False,
        "fused_layers": "auto",
    },
    "EvaluationOptions": {
        "temperature": None,
        "benchmarks": [],
        "engine": None,
        "rewards": {},
        "drift": None,
        "limits": None,
        "original_model": None,
        "seed": None,
        "validation": None,
    },
    "JobConfig": {"on_code_change": "stop", "notify": None, "budget": None},
    "RewardComputeOptions": {"min_shard_size": 256},
    "NodeOptions": {"gpu": None, "memory_gib": None},
    "PromptOptions": {"train_range": None, "train_size": None, "evaluation_fraction": None},
    "RoundOptions": {
        "warm_up": None,
        "patience": 4,
        "on_harm": "discard",
        "on_reward_change": "stop",
        "prompts_per_round": None,
    },
    "RunBudget": {"hours": None, "gpu_hours": None},
    "RunConfig": {
        "budget": None,
        "chat": _NO_CHAT,
        "environment": None,
        "pair_limits": {"max_length_difference": None, "distinct": False},
    },
    "SampleOptions": {"weaker_model": None, "sources": [], "thoughts": "auto", "logprobs": "needed"},
    "SourceOptions": {"min_tokens": None},
    "RowOptions": {"num_seeds": None},
    "StudyConfig": {"proxies": {}, "gains": {}},
    "EndpointOptions": {"requests_per_minute": None, "tokens_per_minute": None, "price": None},
    "SamplingOptions": {
        "min_tokens": 0,
        "min_p": 0.0,
        "repetition_penalty": 1.0,
        "stop": [],
        "structured_outputs": None,
    },
    "VllmEngine.Config": {"head_dtype": None},
    "EngineJudge.Config": {"template_kwargs": {}},
    "SigmoidNorm.Config": {"noise": 0.0, "correct": False, "label_temperature": None},
    "MarginDpoNll.Config": {"nll_tokens": None},
    "ChatOptions": _NO_CHAT,
    "AllPairs.Config": {"max_pairs": None},
    "BestWorst.Config": {"tied": "first"},
    "Delta.Config": {"chosen": [], "rejected": []},
    "PointwiseOptions": {"guards": None},
    "ClassifierReward.Config": {"chat_template": None, "truncation": None, "pooling": "last_token"},
    "HttpReward.Config": {"protocol": "rayflow", "tokenizer": None, "extra": {}, "max_length": None},
    "RankerReward.Config": {"template": None, "letters": [" A", " B"]},
    "RuleReward.Config": {
        "arguments": {},
        "verifier": False,
        "reasoning": None,
        "timeout_s": 60.0,
        "in_process": False,
        "trial": True,
    },
    "ConclusiveOptions": {"guards": None},
    "ExactVerifier.Config": {"list_in_text": None, "separator": None},
    "MathVerifier.Config": {"decimal_separator": None},
    "HttpOptions": {"outage_s": 900.0, "rate_limit_s": 900.0, "token_header": None},
    "All.Config": {"shortfall": "keep", "max_resamples": 2},
    "MinRewardOptions": {"min_reward": None},
    "Gumbel.Config": {"beta_by_task": {}},
    "RejectionSampling.Config": {"beta_by_task": {}, "ceiling": None, "pilot": None},
    "PromptSource": {
        "chat": None,
        "prompt_template": None,
        "target_column": None,
        "target_list": "first",
        "require_target": False,
        "partly_labelled": False,
        "detect_columns": True,
        "guess_pairs": True,
        "encoding": None,
        "revision": None,
        "config": None,
        "mix": [],
        "weight": None,
        "near_duplicates": None,
        "without": [],
        "task": None,
        "assistant_turns": None,
        "hash_range": None,
        "split_by": None,
        "reward_column": None,
        "columns": {},
        "reward_values": {},
    },
    "Trackio.Config": {"private": True},
    "ChoiceOptions": {
        "limits": None,
        "scales": [0.7, 0.5, 0.3],
        "first_rate": None,
        "max_trainings": 5,
        "validate_models": True,
    },
    "LimitOptions": {"allow": [], "enforce": ["copying", "shortening"]},
    "TrainOptions": {
        "rounding": "stochastic",
        "adapter": None,
        "stay_close": 0.0,
        "stay_close_seed": 0,
        "target_kl": 0.5,
    },
}
"""Each setting that a release lacked, with the value that does what that release did.

A stored configuration without the setting has this value, and a fingerprint omits it. So a new setting changes no
fingerprint, and no stage, table row or cached response has to be mapped.
"""

FORMER_DEFAULTS: Table = {
    "PromoteOptions": {"max_benchmark_drop": [0.01], "max_guard_rise": [0.05]},
    "ComputeOptions": {"shard_size": [8, 256]},
    "EndpointOptions": {"timeout_s": [60.0]},
    "HttpOptions": {"max_retries": [5]},
    "PromptSource": {"split_rule": ["exact"]},
}
"""Defaults that a job keeps if it began with them. A default that was wrong belongs in `corrections` instead."""

_FINGERPRINTED_AS: Table = {
    "ReferenceOptions": {"precision": "bfloat16"},
    "TrainOptions": {"precision": "bfloat16"},
    "TransformersEngine.Config": {"dtype": "bfloat16"},
    "VllmEngine.Config": {"dtype": "bfloat16"},
}
"""What a fingerprint has in place of None, which has replaced this default."""

_MOVED = {
    "rayflow.sources.hh:HelpfulHarmless": "hh",
    "rayflow.sources.tldr:Tldr": "tldr",
    "rayflow.sources.ultrafeedback:UltraFeedback": "ultrafeedback",
    "rayflow.sources.groups:Groups": "groups",
    "rayflow.sources.ranked:Ranked": "ranked",
    "rayflow.sources.trl:Trl": "trl",
    "rayflow.sources.prompts:Prompts": "prompts",
    "rayflow.sources.auto:Auto": "auto",
    "rayflow.rewards.judge:JudgeReward": "judge",
    "rayflow.rewards.classifier:ClassifierReward": "classifier",
    "rayflow.refresh.todo:Todo": "rayflow.workflows.refresh.todo:Todo",
}
_FIRST_NORMALIZING_READER = 3


def respelled(value: Any) -> Any:
    """Settings in today's spelling. The YAML file that began a job passes through here, so it still resumes the job."""
    if isinstance(value, list):
        return [respelled(each) for each in value]
    if not isinstance(value, dict):
        return _MOVED.get(value, value) if isinstance(value, str) else value
    block = {key: respelled(each) for key, each in value.items()}
    if block.keys() & {"path", "mix"} and isinstance(block.get("reader_version"), int):
        is_exact = block.pop("reader_version") < _FIRST_NORMALIZING_READER
        block.setdefault("split_rule", "exact" if is_exact else "normalized")
    if block.get("kind") == "classifier" and block.get("input_format") == "legacy":
        block["input_format"] = "auto"
    return block


@cache
def _declarers(model: type[BaseModel]) -> dict[str, str]:
    """The class that declares each setting of a block; a plugin's own settings have none."""
    declared = {name: each for each in reversed(model.__mro__) for name in inspect.get_annotations(each)}
    return {
        name: each.__qualname__ for name, each in declared.items() if each.__module__.startswith("rayflow.")
    }


def _entries(table: Table, model: type[BaseModel]) -> dict[str, Any]:
    return {
        name: table[owner][name] for name, owner in _declarers(model).items() if name in table.get(owner, ())
    }


def completed(model: type[BaseModel], stored: Mapping[str, Any]) -> dict[str, Any]:
    """A stored block, with the settings that its release lacked."""
    return _entries(ADDED, model) | dict(stored)


def has_history(model: type[BaseModel], name: str) -> bool:
    """Whether a job may keep another value of a setting than today's default."""
    return name in _entries(ADDED, model) or name in _entries(FORMER_DEFAULTS, model)


def fingerprinted(value: Any, dumped: Any) -> Any:
    """Settings as the first release that had them would have written them.

    Args:
        value: a block, or what a field of one holds.
        dumped: the same as JSON values; what is omitted there is omitted here.
    """
    if isinstance(value, BaseModel) and isinstance(dumped, dict):
        added, for_none = _entries(ADDED, type(value)), _entries(_FINGERPRINTED_AS, type(value))
        return {
            name: fingerprinted(
                getattr(value, name, None), for_none.get(name) if setting is None else setting
            )
            for name, setting in dumped.items()
            if name not in added or setting != added[name]
        }
    if isinstance(value, list | tuple) and isinstance(dumped, list):
        return [fingerprinted(*each) for each in zip(value, dumped, strict=True)]
    if isinstance(value, Mapping) and isinstance(dumped, dict):
        return {key: fingerprinted(value.get(key), each) for key, each in dumped.items()}
    return dumped


def former_defaults(config: BaseModel, stored: Mapping[str, Any]) -> dict[str, Any]:
    """The settings that a configuration leaves unset, and that its stored job has from an earlier release's defaults.

    Returns:
        The stored values, by dotted path.
    """
    model, kept = type(config), dict[str, Any]()
    added, former = _entries(ADDED, model), _entries(FORMER_DEFAULTS, model)
    stored = completed(model, stored)
    for name, today in config.model_dump(mode="json").items():
        before = stored.get(name)
        was_default = before in former.get(name, ()) or (name in added and before == added[name])
        if inner := _former_within(getattr(config, name), before):
            kept |= {f"{name}.{path}": each for path, each in inner.items()}
        elif was_default and before != today and name not in config.model_fields_set:
            kept[name] = before
    return kept


def _former_within(value: Any, stored: Any) -> dict[str, Any]:
    """`former_defaults` of a block, or of each block in a mapping or a list; a list's keys are its indices."""
    if isinstance(value, BaseModel) and isinstance(stored, Mapping):
        return former_defaults(value, stored) if getattr(value, "kind", None) == stored.get("kind") else {}
    if isinstance(value, list | tuple) and isinstance(stored, list):
        value, stored = dict(enumerate(value)), dict(enumerate(stored))
    if not (isinstance(value, Mapping) and isinstance(stored, Mapping)):
        return {}
    inner = {key: _former_within(each, stored.get(key)) for key, each in value.items()}
    return {f"{key}.{path}": each for key, paths in inner.items() for path, each in paths.items()}
