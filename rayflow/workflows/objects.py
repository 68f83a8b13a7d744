"""Functions and tables among settings that come from Python.

A job's settings are text, so each object is replaced by the name of a file or a module. Resuming, the command line
and Ray then need nothing from the process that had the object.
"""

from __future__ import annotations

import functools
import hashlib
import inspect
import re
import sys
import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from types import ModuleType
from typing import Any

import numpy as np

from rayflow.config import JobConfig, PromptSource
from rayflow.config.interpret import interpret, verbatim
from rayflow.config.load import as_overrides, overridden, plain, read_settings
from rayflow.core.events import inform
from rayflow.errors import ConfigError
from rayflow.pipeline.user_code.object_digest import describe
from rayflow.pipeline.user_code.standalone import import_path, name_of, standalone
from rayflow.results.result import history_of_round, run_of_model
from rayflow.results.stored_config import begun_configs
from rayflow.rewards.functions.columns import expects_reasoning
from rayflow.rewards.functions.parameters import LIST_NAMES
from rayflow.sources.columns.names import is_asked
from rayflow.sources.files.suffixes import form_of
from rayflow.sources.in_memory import is_table_object, store_table
from rayflow.storage.bounded_yaml import MAX_DEPTH
from rayflow.storage.inputs import store_input
from rayflow.storage.owner import is_table
from rayflow.storage.paths import Place, as_place
from rayflow.storage.variables import typed_place

Keys = tuple[str, ...]
_DATASET = re.compile(
    r"(rounds\.overrides\.\d+\.)?"
    r"((prompts|data)(\.(train|validation|evaluation))?|evaluate\.drift\.prompts|(policy|baseline)\.responses)"
    r"((\.mix|\.without|\.decontaminate)?\.\d+)*(\.path)?"
    r"|(evaluate\.)?benchmarks\.\d+\.path"
)
"""The settings that take a dataset. Anywhere else a list is a setting's own value."""
_IN_MEMORY = "rayflow_functions"
"""The module under which `score` finds functions."""


@dataclass(frozen=True)
class Objects:
    """Replaces the objects among settings.

    Attributes:
        runs_dir: where their files go. It is called only if there is an object.
        has_splits: whether `prompts` holds `train` and others, as in a run, or is itself a dataset.
        is_quiet: whether notices go unseen.
    """

    runs_dir: Callable[[], Place]
    has_splits: bool = False
    is_quiet: bool = False

    def replaced(self, settings: Any) -> Any:
        """A configuration, or overrides by their dotted paths, with names in place of objects."""
        return (
            _replaced(settings, (), self._function, self._table)
            if isinstance(settings, Mapping)
            else settings
        )

    def _table(self, table: Any, keys: Keys) -> Any:
        is_whole = self.has_splits and keys in (("prompts",), ("data",))
        keys = (*keys, "train") if is_whole else keys
        path = str(store_table(table, self.runs_dir(), ".".join(keys)))
        if keys[-1] == "path":
            return path
        return {"train": {"path": path}} if is_whole else {"path": path}

    def _function(self, function: Any, keys: Keys, block: Mapping[str, Any]) -> dict[str, Any]:
        if (path := import_path(function)) is not None and "." not in path[1]:
            return {"function": ":".join(path)}
        try:
            module = standalone(function)
        except ConfigError as error:
            raise ConfigError(f"{'.'.join(keys)} ({name_of(function)}): {error}") from None
        # The file's name is in the fingerprint. It follows the setting, so an edit is an edit of the same code.
        name, data = re.sub(r"\W", "_", "_".join(keys), flags=re.ASCII) + ".py", module.source.encode()
        digest = hashlib.sha256(data).hexdigest()
        file, is_new = store_input(self.runs_dir(), digest, name, lambda path: path.write_bytes(data))
        if is_new:
            texts = f", with the texts in {', '.join(module.texts)}" if module.texts else ""
            notice = f"The function {module.name} is stored in {file}{texts}."
            inform(notice)
            if texts and self.is_quiet:  # no rule knows every secret, so the user must see what was copied
                warnings.warn(notice, stacklevel=1)
        return {"function": f"{file}:{module.name}"}


def runs_dir_of(config: Any, overrides: Mapping[str, Any] | Sequence[str]) -> Place:
    """A job's runs_dir, before its settings can be checked. `config` may also be the source of a generation."""
    if isinstance(config, Mapping):
        settings = {"runs_dir": plain(config["runs_dir"])} if "runs_dir" in config else {}
    elif (place := typed_place(config)).suffix in (".yaml", ".yml"):
        settings = read_settings(place)
    else:
        job = (run_of_model(place) or place).absolute()
        job = job.parent if history_of_round(job) else job
        is_job = job.is_dir() and (begun_configs(job) or is_table(job))
        settings = {"runs_dir": verbatim(str(job.parent))} if is_job else {}
    if isinstance(overrides, Mapping):
        overrides = {"runs_dir": overrides["runs_dir"]} if "runs_dir" in overrides else {}
    given = overridden(settings, as_overrides(overrides)).get("runs_dir")
    runs_dir = interpret({"runs_dir": given or JobConfig.model_fields["runs_dir"].default})["runs_dir"]
    return as_place(str(runs_dir)).expanduser().absolute()


def in_this_process(reward: Any) -> Any:
    """A reward whose functions are called as they are in memory. Nothing is written."""
    return _replaced(reward, ("reward",), _registered, lambda table, keys: table)


def _registered(function: Any, keys: Keys, block: Mapping[str, Any]) -> dict[str, Any]:
    module = sys.modules.setdefault(_IN_MEMORY, ModuleType(_IN_MEMORY))
    name = re.sub(r"\W", "_", "_".join((name_of(function), *keys[1:])))
    in_process = block.get("in_process", block.get("timeout_s") is None)
    # A child process has the variables as they were at its start. A new object starts a new child.
    setattr(module, name, function if in_process else functools.partial(function))
    found = {"function": f"{_IN_MEMORY}:{name}", "in_process": in_process}
    return found | (
        {"reasoning": True} if block.get("reasoning") is None and _reads_reasoning(function) else {}
    )


def _reads_reasoning(function: Any) -> bool:
    """The default of the setting `reasoning`, which a run finds in the function's file."""
    if {*LIST_NAMES, "solution_str"}.isdisjoint(inspect.signature(function).parameters):
        return False
    if (path := import_path(function)) is not None:
        return expects_reasoning(":".join(path))
    lines, used = describe(function, getattr(function, "__module__", "__main__"))
    return any("think>" in line for line in lines) or any(name.split(".")[0] == "trl" for name, _ in used)


def _replaced(
    value: Any,
    keys: Keys,
    function: Callable[[Any, Keys, Mapping[str, Any]], dict[str, Any]],
    table: Callable[[Any, Keys], Any],
) -> Any:
    def inside(each: Any, *below: str) -> Any:
        return _replaced(each, (*keys, *below), function, table)

    if len(keys) > MAX_DEPTH:  # loading the settings reports it
        return value
    if _DATASET.fullmatch(".".join(keys)) and (is_table_object(value) or _is_rows(value, keys)):
        return table(value, keys)
    if _is_reward(keys) and isinstance(value, type):
        if (path := import_path(value)) is None or not hasattr(value, "Config"):
            raise ConfigError(
                f"{'.'.join(keys)} is the class {value.__name__}. Pass a function or a callable instance. A plugin "
                "class, which has a Config, must be defined in a module."
            )
        return {"kind": ":".join(path)}
    if callable(value) and keys[-1:] == ("function",):
        return function(value, keys[:-1], {})["function"]
    if callable(value) and _is_reward(keys):
        return inside({"function": value})
    if isinstance(value, list | tuple) and _is_reward(keys) and any(map(callable, value)):
        return inside({"kind": "ensemble", "members": value})  # their sum, as in TRL
    if isinstance(value, list | tuple) and keys[-1:] == ("members",):
        value = _named_members(value)
    if isinstance(value, Mapping):
        if callable(value.get("function")):
            value = {"kind": "function", **value, **function(value["function"], keys, value)}
        return {key: inside(each, *str(key).split(".")) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [inside(each, str(index)) for index, each in enumerate(value)]
    return value


def _named_members(members: Sequence[Any]) -> list[Any]:
    """Members need distinct names, and a function has one."""
    named, names = [], set()
    for index, member in enumerate(members):
        if callable(member) or isinstance(member, str) or (isinstance(member, Mapping) and "kind" in member):
            member = {"reward": member}
        reward = member.get("reward") if isinstance(member, Mapping) else None
        if callable(function := reward.get("function") if isinstance(reward, Mapping) else reward):
            name = name_of(function)
            member = {"name": f"{name}_{index + 1}" if name in names else name, **member}
            names.add(member["name"])
        named.append(member)
    return named if names else list(members)


def _is_reward(keys: Keys) -> bool:
    return keys[-1:] == ("reward",) or keys[-2:-1] in (("rewards",), ("tasks",))


def _is_rows(value: Any, keys: Keys) -> bool:
    """Whether a list holds rows. In place of a dataset, a list may also be a mix of datasets."""
    if not isinstance(value, list | tuple) or keys[-1] == "path":
        return isinstance(value, list | tuple | np.ndarray)
    first = value[0] if value else ""
    if isinstance(first, str):  # names of files are a mistake, which must not become two short prompts
        return not value or not all(
            isinstance(each, str) and " " not in each and form_of(each) for each in value
        )
    if isinstance(first, Mapping) and not is_table_object(first):
        has_prompt = any(is_asked(str(key)) for key in first.keys() - PromptSource.model_fields.keys())
        return has_prompt or {"path", "mix"}.isdisjoint(first)
    if isinstance(first, list | tuple):  # a chat's messages, and not the rows of one dataset in a mix
        return bool(first) and isinstance(first[0], Mapping) and "role" in first[0]
    return not is_table_object(first)
