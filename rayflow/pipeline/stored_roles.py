"""The roles of a job's stages, stored for commands that work without its configuration, plugins and models."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict

from rayflow.errors import ArtifactError
from rayflow.migrate.roles import role_from_name
from rayflow.pipeline.stages.role import Role
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place

FILE = "roles.json"


def store_roles(root: Place, new: Mapping[str, Role]) -> None:
    """Add the roles of a plan's stages. Stages of an earlier plan stay in the directory, so their roles stay too."""
    stored = _read(root)
    roles = stored | dict(new)
    if roles != stored:
        write_json(root / FILE, {name: asdict(role) for name, role in roles.items()})


def read_roles(root: Place, names: Iterable[str]) -> dict[str, Role]:
    """The role of each named stage of the job."""
    stored = _read(root)
    return {name: stored.get(name) or Role(**role_from_name(name)) for name in names}


def _read(root: Place) -> dict[str, Role]:
    try:
        return {name: Role(**role) for name, role in read_json(root / FILE).items()}
    except (ArtifactError, AttributeError, TypeError):  # the next command writes a corrupt file again
        return {}
