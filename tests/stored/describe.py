"""What a version lets people write, as JSON: `PYTHONPATH=CHECKOUT python tests/stored/describe.py`.

commands   every command with its options, as its own command line has them
kinds      every kind of every family: all of its settings, their choices, and what a fingerprint holds of them
jobs       every sort of configuration: the same
entries    the files in jobs/
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import typer

import rayflow
from rayflow.cli.app import app
from rayflow.config import RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.config.refresh import RefreshConfig
from rayflow.config.reward import RewardConfig
from rayflow.config.study import StudyConfig
from rayflow.core.registry import FAMILIES, resolve

RULE = {"kind": "rule", "function": "parts:kind"}
REQUIRED: dict[str, dict[str, Any]] = {
    "classifier": {"model": "m"},
    "ranker": {"model": "m"},
    "rule": {"function": "parts:kind"},
    "http": {"url": "http://localhost:1"},
    "ensemble": {"members": [{"reward": RULE}]},
    "by_task": {"tasks": {"a": RULE}},
    "chain": {"members": [{"reward": RULE}, {"reward": {"kind": "math"}}]},
    "judge": {"judge": {"kind": "engine", "model": "m"}},
    "engine": {"model": "m"},
    "openai": {"model": "m", "url": "http://localhost:1"},
}
"""Settings without a default, by kind."""
JOBS: dict[str, tuple[type[Any], dict[str, Any]]] = {
    "run": (RunConfig, {"prompts": {"train": {"path": "p"}}, "reward": RULE}),
    "refresh": (RefreshConfig, {"prompts": {"train": {"path": "p"}}, "reward": RULE}),
    "train-reward": (RewardConfig, {"kind": "classifier", "data": {"train": {"path": "p"}}}),
    "evaluate": (EvaluateConfig, {"prompts": {"path": "p"}, "policy": "m", "rewards": {"proxy": RULE}}),
    "study": (
        StudyConfig,
        {
            "parts": dict.fromkeys(("preferences", "proxy", "run", "evaluation"), "p"),
            "rows": {"a": {"title": "A"}},
        },
    ),
}
"""Every job's configuration, and the least that it asks for."""


def commands(command: Any, path: str = "rayflow") -> Iterator[tuple[str, dict[str, Any]]]:
    """Every command below one, by its words; its options and arguments by their names."""
    for name, below in getattr(command, "commands", {}).items():
        yield from commands(below, f"{path} {name}")
    yield path, {each.opts[0]: _parameter(each) for each in command.params if each.name != "help"}


def _parameter(parameter: Any) -> dict[str, Any]:
    default = None if callable(parameter.default) else parameter.default
    words = (
        get_args(each)
        for each in _inside(parameter.type_descriptor.annotation)
        if get_origin(each) is Literal
    )
    return {
        "names": sorted({*parameter.opts, *parameter.secondary_opts}),
        "required": parameter.required,
        "flag": getattr(parameter, "is_flag", False),
        "repeatable": parameter.multiple or parameter.nargs != 1,
        "choices": [word for each in words for word in each],
        "default": default if isinstance(default, str | int | float | bool | None) else str(default),
    }


def choices(
    model: type[Any], path: str = "", around: tuple[type[Any], ...] = ()
) -> Iterator[tuple[str, list[Any]]]:
    """The words that each setting may have, by dotted path; of a block inside one of its kind (`around`) none."""
    for name, field in model.model_fields.items():
        found = [
            word
            for each in _inside(field.annotation)
            if get_origin(each) is Literal
            for word in get_args(each)
        ]
        if found:
            yield f"{path}{name}", found
        for block in _inside(field.annotation):
            if hasattr(block, "model_fields") and block not in (model, *around):
                yield from choices(block, f"{path}{name}.", (model, *around))


def _inside(annotation: Any) -> list[Any]:
    if get_origin(annotation) is Literal:
        return [annotation]
    return [annotation, *(found for each in get_args(annotation) for found in _inside(each))]


def described(config: Any) -> dict[str, Any]:
    """All settings of a configuration."""
    return {
        "settings": config.model_dump(mode="json"),
        "fingerprinted": config.identity(),
        "choices": dict(choices(type(config))),
    }


def kinds() -> dict[str, dict[str, Any]]:
    """Every kind of every family, with its defaults."""
    return {
        family: {
            kind: described(
                resolve(family, kind).Config.model_validate({"kind": kind, **REQUIRED.get(kind, {})})
            )
            for kind in table
        }
        for family, table in FAMILIES.items()
    }


def main() -> None:
    """Print it."""
    jobs = {
        name: described(schema.model_validate({"name": "a", "model": "m", **least}))
        for name, (schema, least) in JOBS.items()
    }
    entries = sorted(path.name for path in Path(rayflow.__file__).parents[1].glob("jobs/*.py"))
    found = {
        "commands": dict(commands(typer.main.get_command(app))),
        "kinds": kinds(),
        "jobs": jobs,
        "entries": entries,
    }
    print(json.dumps(found, indent=1))


if __name__ == "__main__":
    main()
