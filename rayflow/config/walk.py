"""Every setting of a configuration with the keys that lead to it, and the datasets among them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from pydantic import BaseModel

from rayflow.config import PromptSource
from rayflow.config.benchmarks import BenchmarkOptions

Keys = tuple[str | int, ...]
KeyedSettings = Iterable[tuple[Keys, Any]]
MODEL_KEYS = ("model", "baseline_model", "original_model", "weaker_model", "tokenizer")
"""The settings that name a model by its Hub id or its directory."""


def walk(value: Any, above: Keys = ()) -> Iterator[tuple[Keys, Any]]:
    """Every setting and block inside a configuration, with the keys that lead to it."""
    if isinstance(value, BaseModel):
        inside: Iterable[tuple[str | int, Any]] = (
            (name, getattr(value, name)) for name in type(value).model_fields
        )
    elif isinstance(value, dict):
        inside = value.items()
    else:
        inside = enumerate(value) if isinstance(value, tuple) else ()
    for key, item in inside:
        yield (*above, key), item
        yield from walk(item, (*above, key))


def sources_of(found: Iterable[tuple[Keys, Any]]) -> Iterator[tuple[Keys, PromptSource]]:
    """Every data file or folder that is named, with the keys of its path.

    The rows of a study name theirs unchecked, as {prompts.train: {path: ..}} or {prompts.train.path: ..}.
    """
    for keys, value in found:
        if isinstance(value, PromptSource) and value.mix:
            continue  # its sources come next
        is_of_study = keys[0] == "rows" and str(keys[-1]).split(".")[-1] == "path"
        if isinstance(value, PromptSource):
            source, keys = value, (*keys, "path")
        elif isinstance(value, BenchmarkOptions):
            source, keys = value.source, (*keys, "path")
        elif isinstance(value, str) and (is_of_study or keys == ("refresh", "initial_data")):
            source = PromptSource(path=value)
        else:
            continue
        yield keys, source


def dotted(keys: Keys) -> str:
    """As in --set: prompts.train."""
    return ".".join(map(str, keys))
