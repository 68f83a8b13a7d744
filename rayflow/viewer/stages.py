"""The stored stages of a job, found from its directory alone.

Building a `Plan` would import the user's plug-ins and look for the models. Neither need be on the machine that views.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow as pa

from rayflow.errors import ArtifactError
from rayflow.pipeline.stages.role import Role
from rayflow.pipeline.stored_roles import read_roles
from rayflow.runtime.threads import ahead
from rayflow.storage.artifact import COPYING, Artifact, Marker, fingerprint, read_stored, remedy
from rayflow.storage.paths import Place, names_in, width_of

STAGE_DIRECTORY = re.compile(r"\d{2,}-.+")
_FURTHER_DRAW = (Role("sample"), Role("score"))


@dataclass(frozen=True)
class StoredStage:
    """A stage that was begun.

    Attributes:
        description: the content of its `stage.json`.
        manifest: the content of its `manifest.json`; None while it is unfinished.
        begun: modification time of `stage.json` in nanoseconds.
    """

    artifact: Artifact
    description: dict[str, Any]
    manifest: dict[str, Any] | None
    begun: int
    role: Role

    @property
    def name(self) -> str:
        return self.artifact.name

    @property
    def identity(self) -> dict[str, Any]:
        return self.description["identity"]

    @property
    def extra(self) -> dict[str, Any]:
        """The stage's own results; empty while it is unfinished."""
        return (self.manifest or {}).get("extra", {})

    @property
    def may_have_failures(self) -> bool:
        return self.manifest is None or bool(self.manifest["num_failed"])

    def marker(self, shard: int) -> Marker | None:
        """The marker of a shard; None if it is not committed yet.

        Raises:
            ArtifactError: it is damaged, missing in a finished stage, or names a file in another directory.
        """
        shards = self.artifact.shards
        try:
            marker = shards.marker(shard)
        except ArtifactError as error:
            cause: BaseException = error
            while cause.__cause__ is not None:
                cause = cause.__cause__
            if isinstance(cause, FileNotFoundError) and self.manifest is None:
                return None
            raise
        if "/" in marker.file:
            raise ArtifactError(
                f"The marker of shard {shard} in {shards.folder} names a file in another directory. "
                f"{remedy(self.artifact.folder.parent)}"
            )
        shards.remember(shard, marker)
        return marker

    def read(self, shard: int, columns: Collection[str] | None = None) -> pa.Table | None:
        """The rows of a shard; None if it has none yet.

        Raises:
            ArtifactError: it is damaged, or a link out of the job's directory.
        """
        marker, shards = self.marker(shard), self.artifact.shards
        if marker is None or not marker.rows:
            return None
        if not is_inside(shards.folder / marker.file, self.artifact.folder.parent):
            raise ArtifactError(
                f"{shards.folder / marker.file} is a symbolic link out of the run, which is not followed."
            )
        return shards.read(shard, columns)


def is_inside(path: Place, root: Place) -> bool:
    """Whether no symbolic link leads out of `root`."""
    return not (isinstance(path, Path) and isinstance(root, Path)) or path.resolve().is_relative_to(
        root.resolve()
    )


def read_stages(root: Place, only: str = "") -> dict[str, StoredStage]:
    """The stages of a job by name, in order; with `only`, just the stage of that name.

    A changed configuration can leave stages behind that the job no longer has. Those are left out.

    Raises:
        ArtifactError: a stage's description is damaged, or a later version wrote it.
    """
    names = sorted(
        filter(STAGE_DIRECTORY.fullmatch, names_in(root)), key=lambda name: int(name.split("-")[0])
    )
    names = [name for name in names if only in ("", name.partition("-")[2])]
    roles = read_roles(root, (Artifact(root / name).name for name in names))
    read = ahead(lambda name: _read_stage(root / name, roles), names, width_of(root))
    found = [each for each in read if each]
    newest = {each.name: each for each in sorted(found, key=lambda each: each.begun)}
    replaced = {fingerprint(each.identity) for each in found if each is not newest[each.name]}
    replaced -= {fingerprint(each.identity) for each in newest.values()}
    stages = {
        each.name: each
        for each in found
        if each is newest[each.name] and not replaced.intersection(each.identity.get("inputs", {}).values())
    }
    select = stages.get("select")
    return {name: each for name, each in stages.items() if not (select and _is_unused_draw(each, select))}


def _read_stage(directory: Place, roles: Mapping[str, Role]) -> StoredStage | None:
    try:
        begun = (directory / "stage.json").stat().st_mtime_ns
    except (FileNotFoundError, NotADirectoryError):
        return None
    artifact = Artifact(directory)
    manifest = read_stored(directory / "manifest.json") if artifact.committed else None
    if manifest is None and (directory / COPYING).is_file():
        return None
    return StoredStage(artifact, read_stored(directory / "stage.json"), manifest, begun, roles[artifact.name])


def _is_unused_draw(stage: StoredStage, select: StoredStage) -> bool:
    is_further = stage.role in _FURTHER_DRAW and stage.name not in ("sample", "score")
    return is_further and stage.begun < select.begun and stage.name not in select.identity["inputs"]
