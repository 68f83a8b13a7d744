"""Base of every configurable part: a frozen pydantic model whose mistakes come back as sentences."""

from __future__ import annotations

import inspect
from dataclasses import dataclass, field, fields
from functools import cache, lru_cache
from typing import Annotated, Any, ClassVar, TypeVar

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    SerializeAsAny,
    ValidationError,
    ValidationInfo,
    model_validator,
)

from rayflow.core.registry import FAMILIES, resolve, stored_kind
from rayflow.errors import ConfigError
from rayflow.migrate.settings import completed, fingerprinted

STORED = "stored"
"""Context of `model_validate` for what a version of rayflow has written, whichever one."""

KEY_ALIASES = {"decontaminate": "without"}
"""Other accepted names of settings, each with the name that is stored and fingerprinted."""


class Options(BaseModel):
    """A frozen block of settings; an unknown key is an error, never ignored, and so is a number that is not finite."""

    model_config = ConfigDict(frozen=True, extra="forbid", protected_namespaces=(), allow_inf_nan=False)

    HARDWARE: ClassVar[frozenset[str]] = frozenset()
    """Fields that say where or how fast, not what: left out of a stage's fingerprint."""

    @model_validator(mode="before")
    @classmethod
    def _with_stored_names(cls, data: Any, info: ValidationInfo) -> Any:
        """Resolve aliases, and complete what rayflow has stored."""
        if not isinstance(data, dict):
            return data
        data = dict(data)
        for alias, name in key_aliases(cls).items():
            if alias in data and name in data:
                raise ValueError(f"'{alias}' and '{name}' are two names of one setting: remove one")
            if alias in data:
                data[name] = data.pop(alias)
        return completed(cls, data) if info.context == STORED else data

    def identity(self) -> dict[str, Any]:
        """The settings that decide the result, as plain JSON values; the same ones as ever for the same result."""
        return fingerprinted(self, self.model_dump(mode="json", exclude=set(self.HARDWARE)))

    def values_of(self, block: type[BaseModel]) -> dict[str, Any]:
        """The settings that these have in common with a block that they derive from."""
        return {name: value for name, value in self if name in block.model_fields}


def key_aliases(block: type[BaseModel]) -> dict[str, str]:
    """The entries of `KEY_ALIASES` that apply to a block."""
    known = block.model_fields
    return {alias: name for alias, name in KEY_ALIASES.items() if name in known and alias not in known}


class KindOptions(Options):
    """Settings of a registry entry. `kind` names it: a table entry or "module:Class"."""

    kind: str


class InvalidChoiceError(ValueError):
    """The settings of a chosen kind do not fit; keeps their own error, for a message with full key names."""

    def __init__(self, error: ValidationError, model: type[BaseModel]) -> None:
        super().__init__(str(error))
        self.error = error
        self.model = model


DEFAULT_KINDS = {
    "engine": "vllm",
    "selection": "rejection",
    "pairing": "first_round",
    "loss": "sigmoid_norm",
    "layout": "auto",
    "tracker": "none",
}
"""The RSO paper's choices, where the configuration names none; of layouts, the one that the data's keys tell.
A reward or a judge must be named."""


@dataclass(frozen=True)
class Family:
    """Marks a setting that takes any kind of a family, for the settings reference and the JSON Schema."""

    name: str


def _parse(family: str) -> Any:
    def parse(value: Any, info: ValidationInfo) -> Any:
        if isinstance(value, str):
            value = {"kind": value}
        if isinstance(value, KindOptions) and stored_kind(family, value.kind) != value.kind:
            return value.model_copy(update={"kind": stored_kind(family, value.kind)})
        if not isinstance(value, dict):
            return value
        if "kind" not in value and family in DEFAULT_KINDS:
            value = {"kind": DEFAULT_KINDS[family], **value}
        if "kind" not in value:
            known = ", ".join(sorted(FAMILIES[family]))
            raise ValueError(f"needs a 'kind': one of {known}, or 'your_module:YourClass'")
        value = value | {"kind": stored_kind(family, value["kind"])}
        try:
            config = resolve(family, value["kind"]).Config
        except ConfigError as error:
            raise ValueError(str(error)) from error
        try:
            return config.model_validate(value, context=info.context)
        except ValidationError as error:
            raise InvalidChoiceError(error, config) from error

    return BeforeValidator(parse)


EngineOptions = Annotated[SerializeAsAny[KindOptions], _parse("engine"), Family("engine")]
RewardOptions = Annotated[SerializeAsAny[KindOptions] | None, _parse("reward"), Family("reward")]
MemberOptions = Annotated[SerializeAsAny[KindOptions], _parse("reward"), Family("reward")]
"""A reward inside another one: it must be named."""
SelectionOptions = Annotated[SerializeAsAny[KindOptions] | None, _parse("selection"), Family("selection")]
PairingOptions = Annotated[SerializeAsAny[KindOptions] | None, _parse("pairing"), Family("pairing")]
LossOptions = Annotated[SerializeAsAny[KindOptions], _parse("loss"), Family("loss")]
TrackerOptions = Annotated[SerializeAsAny[KindOptions], _parse("tracker"), Family("tracker")]
JudgeOptions = Annotated[SerializeAsAny[KindOptions], _parse("judge"), Family("judge")]
LayoutOptions = Annotated[SerializeAsAny[KindOptions], _parse("layout"), Family("layout")]


def build(family: str, options: KindOptions) -> Any:
    """An instance of the class that `options.kind` names, constructed with its options."""
    chosen: Any = resolve(family, options.kind)
    if not takes_options(chosen):
        raise ConfigError(
            f"{family} kind '{options.kind}' needs an __init__(self, options), which takes its Config."
        )
    return chosen(options)


@lru_cache(maxsize=256)
def takes_options(chosen: Any) -> bool:
    """Whether a class can be made from its options."""
    try:
        inspect.signature(chosen).bind(None)
    except (TypeError, ValueError) as error:
        return not isinstance(error, TypeError)
    return True


Record = TypeVar("Record")


def setting(default: Any) -> Any:
    """A field of a record of needs that `declared` reads from a part's options, not from the part."""
    return field(default=default, metadata={"setting": True})


def declared(record: type[Record], part: object, options: object = None) -> Record:
    """What a part needs, as a dataclass: its attributes of the fields' names, and their defaults where it has none."""
    needs = _needs_of(record)  # type: ignore[arg-type]
    return record(
        **{name: getattr(options if is_set else part, name, default) for name, is_set, default in needs}
    )


@cache
def _needs_of(record: Any) -> tuple[tuple[str, bool, Any], ...]:
    """Each field's name, whether it is a setting, and its default. Rewards are asked for every row."""
    return tuple((each.name, bool(each.metadata), each.default) for each in fields(record))
