"""The roles of a job's stages, stored for commands that work without its configuration, plugins and models."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict

from rayflow.errors import ArtifactError
from rayflow.pipeline.stages.role import ComparedModel, Role
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place

FILE = "roles.json"
_EVALUATION_PREFIXES = ("evaluate", "eval", "policy", "baseline", "verdict", "compare", "kl", "side")
_SIDES: dict[str, ComparedModel] = {
    "policy": "policy",
    "baseline": "baseline",
    "sft": "baseline",
    "target": "baseline",
}


def store_roles(root: Place, new: Mapping[str, Role]) -> None:
    """Add the roles of a plan's stages. Stages of an earlier plan stay in the directory, so their roles stay too."""
    stored = _read(root)
    roles = stored | dict(new)
    if roles != stored:
        write_json(root / FILE, {name: asdict(role) for name, role in roles.items()})


def read_roles(root: Place, names: Iterable[str]) -> dict[str, Role]:
    """The role of each named stage of the job."""
    stored = _read(root)
    return {name: stored.get(name) or _role_from_name(name) for name in names}


def _read(root: Place) -> dict[str, Role]:
    try:
        return {name: Role(**role) for name, role in read_json(root / FILE).items()}
    except (ArtifactError, AttributeError, TypeError):  # the next command writes a corrupt file again
        return {}


def _role_from_name(name: str) -> Role:
    """For a directory without `roles.json`: as much of a role as `rayflow lineage` needs. New names need no case."""
    first, *others = name.split("-")
    if first in ("valid", "bench"):
        return Role("measure", "validation" if first == "valid" else "benchmark")
    if first == "original":
        return Role("measure", "evaluation", "original")
    if first not in _EVALUATION_PREFIXES:
        return Role("source" if first == "sample" and others else "prepare")
    if first in ("evaluate", "verdict"):
        return Role("result", "evaluation")
    if name == "eval-prompts":
        return Role("read", "evaluation")
    side = _SIDES.get(others[-1] if first == "eval" else first, "")
    return Role("score" if others[0] == "score" else "sample", "evaluation", side)
