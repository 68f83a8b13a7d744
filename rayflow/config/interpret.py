r"""What typed settings mean, alike for YAML files, `--set` and the Python API: paths, escapes, booleans and names.

This runs once, before validation, and goes by a setting's key. The settings of a plugin are the plugin's to interpret.

- In a path, `$DISK`, `${DISK}` and `${DISK:-/tmp}` are expanded when the configuration is read, and an unset or empty
  variable is an error. A `$` in the name of an existing file is kept. A model's path and `~` are expanded on the node
  that uses them.
- `no`, `off` and `"false"` are false for a boolean, also in `template_kwargs` and `extra`.
- In `stop`, `chat.system`, `chat.thoughts` and `prompt_template`, `\n` is a line break, and `\\n` a backslash and an n.
  `\t` and `\r` are escapes too, unless a lower-case letter follows, so LaTeX such as `\text` and `\neq` is unchanged.
  YAML's double quotes and block scalars have only YAML's own escapes.
- `1.10`, `no` and `2026-01-31` stay strings for a name, split, revision or other string.
- Without quotes, `1e-5` is a number and `None` is null.
- `--set 'chat.system=Rules: be brief'` takes all text after `=`, unless it starts with a quote or `[`.
- A file or a `--set` value is limited to 4 MiB, 50,000 keys and values, and 64 levels. A YAML alias counts as a copy.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Mapping
from typing import Any

from rayflow.config.yaml_reader import EXPONENT, Escaped, Unquoted, Verbatim, as_document
from rayflow.core.options import KEY_ALIASES
from rayflow.errors import ConfigError
from rayflow.storage.variables import expand_variables

Keys = tuple[str, ...]

_PATHS = frozenset({"runs_dir", "path", "without", "run", "folder", "template"})
"""Models are not among them: `resolve_model` expands a model on the machine that loads it."""
_SIDES = (("policy",), ("baseline",))
_WITH_ESCAPES = frozenset({"stop", "system", "prompt_template", "opened", "closed"})
_NAMES = frozenset(
    (
        *("name", "model", "split", "revision", "config", "task", "version", "column", "letters", "encoding"),
        *("project", "experiment", "entity", "space", "title", "notes", "row", "words", "fail_on"),
    )
)
_PASSED_ON = frozenset({"extra", "template_kwargs", "arguments", "schema"})
"""Blocks whose keys belong to a library, a server or a function."""

_CONSTRAINTS = frozenset({"structured_outputs", "schema"})

_LATEX = r"(?:abla|e|eq|eg|ewline|ewpage|ewcommand|oindent|onumber|ot|otin|u|mid|leq|geq)(?![A-Za-z])"
_ESCAPE = re.compile(rf"\\(\\(?=[nrt])|n(?!{_LATEX})|[rt](?![a-z]))")
_CHARACTERS = {"n": "\n", "r": "\r", "t": "\t", "\\": "\\"}
_SWITCH = re.compile(r"(enable|disable|enforce|use|add|is|trust)_")
_BOOLEANS = {"true": True, "false": False}
_SWITCH_WORDS = _BOOLEANS | {"yes": True, "no": False, "on": True, "off": False, "1": True, "0": False}


def interpret(settings: dict[str, Any]) -> dict[str, Any]:
    """Settings as plain values, ready for validation.

    Raises:
        ConfigError: a path uses an unset variable; the message starts with the key.
    """
    return _value(settings, (), in_plugin=False)


def is_text_setting(key: str) -> bool:
    """Whether the setting at a dotted path is text, whatever it looks like."""
    keys = tuple(key.split("."))
    is_text = _is_path(keys) or keys[-1] in _WITH_ESCAPES | _NAMES or keys[-1].endswith("_column")
    return is_text and _PASSED_ON.isdisjoint(keys)


def _is_path(keys: Keys) -> bool:
    # A benchmark has a switch of its own that is called `decontaminate`.
    return (keys[-1] if "benchmarks" in keys else KEY_ALIASES.get(keys[-1], keys[-1])) in _PATHS


def verbatim(value: Any) -> Any:
    """Stored settings, marked so that `interpret` leaves them as they are."""
    if isinstance(value, dict):
        return {key: verbatim(each) for key, each in value.items()}
    if isinstance(value, list):
        return [verbatim(each) for each in value]
    return Verbatim(value) if isinstance(value, str) else value


def settings_yaml(settings: dict[str, Any]) -> str:
    """Interpreted settings as a configuration file. Reading it does not interpret their backslashes a second time."""
    return as_document(_with_final_backslashes(settings))


def _with_final_backslashes(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _with_final_backslashes(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_with_final_backslashes(each) for each in value]
    return Escaped(value) if isinstance(value, str) and _unescaped(value) != value else value


def _value(value: Any, keys: Keys, in_plugin: bool) -> Any:
    if isinstance(value, dict):
        in_plugin = in_plugin or _is_plugin(value)
        keeps_types = in_plugin or not _PASSED_ON.isdisjoint(keys)
        found = {}
        for key, each in value.items():
            if isinstance(key, Unquoted):
                key = key.value if keeps_types and keys[-1:] != ("properties",) else key.text
            if not in_plugin and not _CONSTRAINTS.isdisjoint((*keys, *str(key).split("."))):
                each = _as_spelled(each, str(key).rpartition(".")[2], value.get("type"))
            key = str(key) if isinstance(key, str) else key
            found[key] = _value(each, (*keys, *str(key).split(".")), in_plugin)
        return found
    if isinstance(value, list | tuple):
        return [_value(each, keys, in_plugin) for each in value]
    is_text = not in_plugin and is_text_setting(".".join(keys))
    if isinstance(value, Unquoted):
        return _value(value.text if is_text else value.value, keys, in_plugin)
    if is_text and type(value) is int:  # from Python: {"split": 2024}
        return str(value)
    if not isinstance(value, str):
        return value
    return str(value) if in_plugin or isinstance(value, Verbatim) else _text(value, keys)


def _as_spelled(value: Any, key: str, json_type: Any) -> Any:
    """The allowed texts of a constraint as they were typed. YAML would read `no` as false, and `007` as 7."""
    if isinstance(value, list):
        return [_as_spelled(each, key, json_type) for each in value]
    if not isinstance(value, Unquoted) or key not in (
        "choice",
        "regex",
        "pattern",
        "required",
        "enum",
        "const",
    ):
        return value
    is_json = (
        isinstance(value.value, int | float) and not value.text.isalpha() or value.text.lower() in _BOOLEANS
    )
    keeps_type = key in ("enum", "const") and json_type != "string" and (is_json or json_type == "boolean")
    return value if keeps_type else value.text


def _is_plugin(block: Mapping[str, Any]) -> bool:
    return isinstance(block.get("kind"), str) and ":" in block["kind"]


def _text(text: str, keys: Keys) -> Any:
    if not _PASSED_ON.isdisjoint(keys):
        return _switch(str(text), keys)
    if keys[-1] in _WITH_ESCAPES:
        return _unescaped(text)
    if keys in _SIDES:  # a run or a model; an unset variable is reported for the model
        with contextlib.suppress(ConfigError):
            return expand_variables(str(text))
    if not _is_path(keys) and keys[0] != "parts":
        return str(text)
    try:
        path = expand_variables(str(text))
    except ConfigError as error:
        raise ConfigError(f"{'.'.join(keys)}: {error}") from None
    # Other paths keep their `~`, which is another directory on a cluster.
    return os.path.expanduser(path) if keys[0] == "parts" else path


def _switch(text: str, keys: Keys) -> str | bool:
    """The boolean for a quoted one: to a chat template and to vLLM, the string "false" is true."""
    if len(keys) < 2 or keys[-2] not in ("extra", "template_kwargs", "chat_template_kwargs"):
        return text
    return (_SWITCH_WORDS if _SWITCH.match(keys[-1]) else _BOOLEANS).get(text.lower(), text)


def _unescaped(text: str) -> str:
    if isinstance(text, Escaped) or "\n" in text:
        return str(text)
    return _ESCAPE.sub(lambda found: _CHARACTERS[found[1]], text)


def is_read_as(text: str, value: Any, keys: Keys) -> bool:
    """Whether a text, typed as the setting at `keys`, is read as this other value."""
    if isinstance(value, bool):
        return _switch(text, keys) is value
    if isinstance(value, float):
        return EXPONENT.match(text) is not None and float(text) == value
    if value is None:
        return text == "None"
    return keys[-1] in _WITH_ESCAPES and _unescaped(text) == value
