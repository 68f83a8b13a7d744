"""`rayflow init --reward MODULE:NAME`. The module is read, and not imported: that could load a model."""

from __future__ import annotations

import ast
import re
import symtable
from dataclasses import dataclass, field
from importlib.util import decode_source, find_spec
from pathlib import Path
from typing import Any

from rayflow.errors import ConfigError


@dataclass
class OwnReward:
    """The user's reward function or class.

    Attributes:
        block: the setting `reward`.
        required: the function's parameters without a default, where its definition was found.
        files: what the project's directory lacks to import it.
        told: lines for the user.
    """

    block: dict[str, Any]
    required: tuple[str, ...] = ()
    files: dict[str, str] = field(default_factory=dict)
    told: list[str] = field(default_factory=list)


def own_reward(name: str, folder: Path) -> OwnReward:
    """A job imports the module from `folder`, so a file of the working directory is copied there.

    Raises:
        ConfigError: the name has another form, or the module is not valid Python or lacks the function.
    """
    module, _, function = name.partition(":")
    module = module.removesuffix(".py")
    if not re.fullmatch(r"\w+(\.\w+)*:\w+", name := f"{module}:{function}"):
        raise ConfigError(
            f"--reward {name}: write MODULE:FUNCTION, such as mine:score for a function in mine.py."
        )
    reward, (top, *below) = OwnReward({"kind": "function", "function": name}), module.split(".")
    file = Path(top, *below).with_suffix(".py")
    path = next((each for each in (folder / file, *([] if below else [file])) if each.is_file()), None)
    if path is None:
        if not (folder / top).is_dir() and find_spec(top) is None:
            reward.told.append(f"{folder / file} does not exist yet. Write the function {function} there.")
        return reward
    try:
        text = decode_source(path.read_bytes())
        tree, names = ast.parse(text), symtable.symtable(text, str(path), "exec").get_identifiers()
    except (SyntaxError, ValueError) as error:
        raise ConfigError(f"--reward: {path} is not valid Python: {error}.") from None
    if function not in names and not re.search(r"import\s*\*", text):
        raise ConfigError(f"--reward: {path} has no function '{function}'.")
    for node in tree.body:
        if isinstance(node, ast.ClassDef) and node.name == function:
            reward.block = {"kind": name}
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name == function:
            reward.required = _required(node.args)
    if path != folder / file:
        reward.files[file.name] = text
        reward.told.append(f"The job imports {folder / file}, which is a copy of {file}.")
    return reward


def _required(arguments: ast.arguments) -> tuple[str, ...]:
    positional = [*arguments.posonlyargs, *arguments.args]
    keywords = zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
    required = positional[: len(positional) - len(arguments.defaults)]
    return tuple(each.arg for each in (*required, *(each for each, default in keywords if default is None)))
