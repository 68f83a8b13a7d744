"""What earlier versions wrote, and how it is read today. Whatever a released version has stored opens, whole.

What changed                    What to write
a new setting                   `Earlier(absent=VALUE)` at the field: VALUE does what was done without it
a new name of a setting         `Earlier(names=("old_name",))` at the field
another default of a setting    `Earlier(defaults=(OLD,))` at the field
a default that became None      `Earlier(null=OLD)` at the field, if None does what OLD did wherever that was right
a class or function that moved  a line in `registry.MOVED`
another layout of a file        a higher number in its `versions.Format`, and the step from the number before

So a fingerprint is today what it was when the run was made: a setting is in it under its first name, and only where it
does something else than was done before there was the setting. The names of stages, kinds and columns stay as they are.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from typing import Any

from pydantic import BaseModel

_ALWAYS = object()


@dataclass(frozen=True)
class Earlier:
    """What earlier versions had for a setting: `smoothing: Annotated[float, Earlier(absent=0.0)] = 0.0`.

    Values are written as a configuration file has them, a block with all of its settings.

    Attributes:
        absent: the value that does what versions without the setting did; left out for a setting of the first version.
        names: what it was called, the first name first. They are still understood.
        defaults: what it was if a configuration did not say, in any version but this.
        null: what a fingerprint has in place of None.
    """

    absent: Any = _ALWAYS
    names: tuple[str, ...] = ()
    defaults: tuple[Any, ...] = ()
    null: Any = None

    @property
    def is_newer(self) -> bool:
        """Whether there were versions without the setting."""
        return self.absent is not _ALWAYS


@cache
def _earlier(model: type[BaseModel]) -> dict[str, Earlier]:
    """What is written at the fields of a model, by today's names; most have nothing."""
    return {
        name: each
        for name, field in model.model_fields.items()
        for each in field.metadata
        if isinstance(each, Earlier)
    }


def renamed(model: type[BaseModel], data: Mapping[str, Any]) -> dict[str, Any]:
    """Settings under today's names. Of two names of one setting the later one counts, as of `--set` over a file."""
    today = {old: name for name, earlier in _earlier(model).items() for old in earlier.names}
    return {today.get(key, key): value for key, value in data.items()}


def completed(model: type[BaseModel], data: Mapping[str, Any]) -> dict[str, Any]:
    """Stored settings, with what the missing ones did: a stored configuration has all that there were."""
    newer = {name: earlier.absent for name, earlier in _earlier(model).items() if earlier.is_newer}
    return newer | dict(data)


def fingerprinted(value: Any, dumped: Any) -> Any:
    """Settings as the first version that had them would have written them, for a fingerprint.

    Args:
        value: a model, or what a field of one holds.
        dumped: the same as JSON values; what is left out there is left out here.
    """
    if isinstance(value, BaseModel) and isinstance(dumped, dict):
        found = {}
        for name, setting in dumped.items():
            earlier = _earlier(type(value)).get(name, Earlier())
            setting = earlier.null if setting is None else setting
            if setting != earlier.absent:
                found[(*earlier.names, name)[0]] = fingerprinted(getattr(value, name, None), setting)
        return found
    if isinstance(value, list | tuple) and isinstance(dumped, list):
        return [fingerprinted(*each) for each in zip(value, dumped, strict=True)]
    if isinstance(value, Mapping) and isinstance(dumped, dict):
        return {key: fingerprinted(value.get(key), each) for key, each in dumped.items()}
    return dumped


def former_defaults(config: BaseModel, stored: Mapping[str, Any]) -> dict[str, Any]:
    """Settings that a configuration leaves open, and that a stored one has from an earlier version's defaults.

    Args:
        config: as it was given: what it does not say has today's defaults.
        stored: the settings of the job that is there already, as JSON values.

    Returns:
        The stored values, by dotted path.
    """
    model, found = type(config), {}
    stored = completed(model, renamed(model, stored))
    for name, today in config.model_dump(mode="json").items():
        value, before, earlier = getattr(config, name), stored.get(name), _earlier(model).get(name)
        if inner := _former_within(value, before):
            found |= {f"{name}.{path}": each for path, each in inner.items()}
        elif (
            earlier and name not in config.model_fields_set and before in (*earlier.defaults, earlier.absent)
        ):
            found |= {name: before} if before != today else {}
    return found


def _former_within(value: Any, stored: Any) -> dict[str, Any]:
    """`former_defaults` of a block, or of each block in a mapping or a list; a list's keys are its indices."""
    if isinstance(value, BaseModel) and isinstance(stored, Mapping):
        return former_defaults(value, stored) if _are_alike(value, stored) else {}
    if isinstance(value, list | tuple) and isinstance(stored, list):
        value, stored = dict(enumerate(value)), dict(enumerate(stored))
    if not (isinstance(value, Mapping) and isinstance(stored, Mapping)):
        return {}
    inner = {key: _former_within(each, stored.get(key)) for key, each in value.items()}
    return {f"{key}.{path}": each for key, found in inner.items() for path, each in found.items()}


def as_given(config: BaseModel, dumped: Mapping[str, Any]) -> dict[str, Any]:
    """A configuration's JSON values without the open settings for which `former_defaults` may have others.

    For one that is sent to where the job's folder lies: what is written out there would count as given.
    """
    found = {}
    for name, setting in dumped.items():
        value = getattr(config, name)
        if name in config.model_fields_set or name not in _earlier(type(config)):
            found[name] = _given_within(value, setting)
    return found


def _given_within(value: Any, dumped: Any) -> Any:
    if isinstance(value, BaseModel):
        return as_given(value, dumped)
    if isinstance(value, list | tuple) and isinstance(dumped, list):
        return [_given_within(*each) for each in zip(value, dumped, strict=True)]
    if isinstance(value, Mapping) and isinstance(dumped, dict):
        return {key: _given_within(value.get(key), each) for key, each in dumped.items()}
    return dumped


def _are_alike(block: BaseModel, stored: Mapping[str, Any]) -> bool:
    """Whether two blocks have the same settings: those of one kind, where there are kinds."""
    return getattr(block, "kind", None) == stored.get("kind")
