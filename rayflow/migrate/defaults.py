"""What a job keeps of its release when its YAML file resumes it: the values that the file meant when the job began."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rayflow.config import JobConfig, RunConfig
from rayflow.config.interpret import Keys, is_read_as
from rayflow.config.refresh import RefreshConfig
from rayflow.migrate.settings import former_defaults
from rayflow.models.resolve import DEMONSTRATION, DEMONSTRATION_ID

_CONTINUAL = "refresh.continual"
_WITH_CONTINUAL = ("evaluate.limits.enforce", "train.choose.limits.enforce")
"""A table that switches to `continual` gets today's defaults of these too."""
_SILENT = (_CONTINUAL, f"{_CONTINUAL}.accumulate", *_WITH_CONTINUAL)


@dataclass(frozen=True)
class Kept:
    """Settings by dotted path, and the sentences that tell the user of them."""

    settings: dict[str, Any]
    notes: list[str]


def kept_settings(config: JobConfig, stored: Mapping[str, Any]) -> Kept:
    """For a configuration that continues the job whose settings are `stored`."""
    defaults = former_defaults(config, stored) | _fixed_rate(config, stored) | _one_pair(config, stored)
    notes = []
    is_table = isinstance(config, RefreshConfig)
    if isinstance(config, RefreshConfig):
        if _CONTINUAL not in defaults and config.refresh.continual is not None:
            defaults = {key: value for key, value in defaults.items() if key not in _WITH_CONTINUAL}
        if _CONTINUAL in defaults and config.refresh.promote is not None:
            notes.append(
                "This table trains on all of its rows, and does not hold drift down. For a steady cost and a bounded "
                "drift, add the line `continual: {}` under `refresh`. To stay as it is, add `continual: null`."
            )
    notes += [
        f"{key} stays {value}, the default of the rayflow version that started {config.name}. Another value needs a "
        "new name."
        for key, value in defaults.items()
        if not (key.endswith((".split_rule", ".guess_pairs")) or (is_table and key in _SILENT))
    ]
    texts = _stored_texts(config.model_dump(mode="json"), stored)
    notes += [
        f"{key} stays {value!r}, as it was read when {config.name} was started. To use the current reading, give the "
        "job a new name."
        for key, value in texts.items()
    ]
    return Kept(defaults | texts | _first_rows(config, stored), notes)


def _fixed_rate(config: JobConfig, stored: Mapping[str, Any]) -> dict[str, Any]:
    """Before 0.8.0, a rate that was not named was a fixed one under every source."""
    if not isinstance(config, RunConfig) or "learning_rate" in config.train.model_fields_set:
        return {}
    former = 1e-4 if config.train.adapter else 1e-5
    is_kept = config.train.is_adaptive and stored.get("train", {}).get("learning_rate") == former
    return {"train.learning_rate": former} if is_kept else {}


def _one_pair(config: JobConfig, stored: Mapping[str, Any]) -> dict[str, Any]:
    """Before 0.8.0, `margin_dpo_nll` had no `nll_tokens`, and its default pairing made one pair."""
    if not isinstance(config, RunConfig) or getattr(config.pair, "tied", None) != "all":
        return {}
    loss, pair = stored.get("train", {}).get("loss", {}), stored.get("pair") or {}
    is_old = loss.get("kind") == "margin_dpo_nll" and loss.get("nll_tokens") is None
    is_kept = is_old and pair.get("kind") == "best_worst" and pair.get("tied", "first") == "first"
    return {"pair.tied": "first"} if is_kept else {}


def _first_rows(config: JobConfig, stored: Mapping[str, Any]) -> dict[str, Any]:
    """Before 0.8.0, a single round with `prompts_per_round` took the dataset's first rows."""
    if type(config) is not RunConfig or config.rounds.num != 1 or config.prompts.train_range:
        return {}
    span = [0, config.rounds.prompts_per_round]
    is_kept = stored.get("prompts", {}).get("train_range") == span
    return {"prompts.train_range": span, "rounds.prompts_per_round": None} if is_kept else {}


def _stored_texts(today: Mapping[str, Any], stored: Mapping[str, Any], keys: Keys = ()) -> dict[str, Any]:
    """The settings that the job has as a text which stands for today's value. Another text would recompute its rows."""
    kept: dict[str, Any] = {}
    for key, value in today.items():
        below, before = (*keys, key), stored.get(key)
        if isinstance(value, dict) and isinstance(before, dict) and not any("." in name for name in value):
            kept |= _stored_texts(value, before, below)
        elif key in stored and (text := _as_stored(value, before, below)) != value:
            kept[".".join(below)] = text
    return kept


def _as_stored(today: Any, stored: Any, keys: Keys) -> Any:
    if isinstance(today, dict) and isinstance(stored, dict):
        return {
            key: _as_stored(each, stored.get(key), (*keys, *key.split("."))) for key, each in today.items()
        }
    if isinstance(today, list) and isinstance(stored, list) and len(today) == len(stored):
        return [_as_stored(*pair, keys) for pair in zip(today, stored, strict=True)]
    if not isinstance(stored, str):
        return today
    # Before 0.3.0 the shipped configurations named this directory, whose weights are not the Hub's.
    is_local_demo = today == DEMONSTRATION_ID and stored.endswith(f"/rayflow/models/{DEMONSTRATION}")
    return stored if is_local_demo or is_read_as(stored, today, keys) else today
