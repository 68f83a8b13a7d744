"""The pointer to the model in service: `serving.json` in the table's directory.

It is one file, replaced atomically on a disk and in a bucket, so a reader sees the old model or the new one. It is
changed only under the serving lock, which is held briefly: a rollback does not wait for a night's training.
"""

from __future__ import annotations

import os
import time
from dataclasses import asdict, dataclass, replace
from typing import Any

from rayflow.errors import ArtifactError
from rayflow.models.resolve import base_of, is_hub_id, model_digest, resolve_model
from rayflow.results.export.fixed_path import export_for_service, offered_model
from rayflow.storage.files import numbers, read_json, write_json
from rayflow.storage.paths import Place, as_place
from rayflow.storage.versions import Format
from rayflow.workflows.refresh.folder import RefreshFolder

FORMAT = Format("a pointer to the model in service", 1)
POINTER = "serving.json"
INITIAL = 0
"""The version of the configuration's own `model`. A trained model has the number of its table version."""


@dataclass(frozen=True)
class ServedModel:
    """A model that is or was in service.

    Attributes:
        path: of a trained model relative to the table's directory, which may be moved; else a directory or a Hub id.
        digest: of its content (see `model_digest`).
        parent: the version that it replaced, to which a rollback returns.
        base, base_digest: the configuration's `model` that it descends from, if that is not model 0.
    """

    version: int
    path: str
    digest: str
    parent: int | None = None
    base: str | None = None
    base_digest: str | None = None

    def location(self, folder: RefreshFolder) -> str:
        """What an engine loads."""
        return self.path if self.version == INITIAL else str(folder.root / self.path)


@dataclass(frozen=True, kw_only=True)
class Pointer:
    """The content of `serving.json`.

    Attributes:
        model: the directory, URL or Hub id of the model in service. Nights sample from it and continue it, and the
            file names its export instead, which has the prompt format built in.
        base_model: its base model if it is an adapter; else None.
        version: its number.
        since: Unix time.
        by: "config" for the initial model, "gate", "hand" or "rollback".
        change: counts the changes of the model in service; the deploy hook runs for each.
        previous_model: the model that was in service before the last change.
        served: every model that has been in service.
    """

    model: str
    base_model: str | None
    version: int
    since: float
    by: str
    change: int
    previous_model: str | None
    served: tuple[ServedModel, ...]

    @property
    def exported(self) -> str:
        """What a server loads: the fixed path of the model's job, or else the model itself."""
        return offered_model(self.model)

    def find(self, version: int | None) -> ServedModel | None:
        """The model of this number, if it has been in service."""
        return next((each for each in self.served if each.version == version), None)

    def lineage(self) -> list[ServedModel]:
        """The model in service, the one that it replaced, and so on. Those that were rolled back are not in it."""
        known, found = {each.version: each for each in self.served}, []
        version: int | None = self.version
        while version in known:
            found.append(known.pop(version))
            version = found[-1].parent
        return found

    def to_dict(self) -> dict[str, Any]:
        """As JSON, for servers."""
        return asdict(self) | {"model": self.exported}


def model_in_service(path: str | os.PathLike[str] | Place) -> str:
    """The directory, URL or Hub id of the model that a table's pointer names.

    Raises:
        ArtifactError: it is not a table's directory, or has no pointer.
    """
    return required_pointer(RefreshFolder.open(as_place(path))).model


def read_pointer(folder: RefreshFolder) -> Pointer | None:
    """The pointer; None if no night has run with `refresh.promote`."""
    path = folder.root / POINTER
    if not path.is_file():
        return None
    data = FORMAT.checked(read_json(path), path)
    del data["format"]
    pointer = Pointer(**data | {"served": tuple(ServedModel(**each) for each in data["served"])})
    return replace(pointer, model=pointer.lineage()[0].location(folder))


def required_pointer(folder: RefreshFolder) -> Pointer:
    """The pointer.

    Raises:
        ArtifactError: there is none.
    """
    if (pointer := read_pointer(folder)) is None:
        trained = f" Or name one of the runs in {folder.trained}." if folder.trained.exists() else ""
        raise ArtifactError(
            f"{folder.root} has no model in service. Set refresh.promote in its configuration, and run a refresh."
            f"{trained}"
        )
    return pointer


def pointer_for(folder: RefreshFolder, model: str) -> Pointer:
    """The pointer as it is to be for a configuration with this `model`; nothing is written.

    Once a model has been evaluated, another `model` does not change it (see `is_new_base`).
    """
    model, pointer = resolve_model(model), read_pointer(folder)
    if pointer is not None and pointer.version != INITIAL and pointer.served[0].path == model:
        return pointer
    initial = ServedModel(INITIAL, model, model_digest(model))
    if pointer is None:
        return Pointer(
            model=model,
            base_model=base_of(model),
            version=INITIAL,
            since=time.time(),
            by="config",
            change=0,
            previous_model=None,
            served=(initial,),
        )
    before, served = pointer.served[0], (initial, *pointer.served[1:])
    is_available = before.path != model and (is_hub_id(before.path) or as_place(before.path).exists())
    if initial.digest != before.digest and (
        pointer.version != INITIAL or (is_available and numbers(folder.models))
    ):
        return pointer
    if pointer.version == INITIAL:
        if initial.digest != before.digest:
            pointer = replace(pointer, since=time.time(), by="config", previous_model=before.path)
            pointer = replace(pointer, change=pointer.change + 1) if pointer.change else pointer
        return replace(pointer, model=model, base_model=base_of(model), served=served)
    return replace(pointer, served=served)


def is_new_base(pointer: Pointer, model: str) -> bool:
    """Whether the model in service descends from another model than the configuration's."""
    served, initial, model = pointer.lineage()[0], pointer.served[0], resolve_model(model)
    return model != (served.base or initial.path) and model_digest(model) != (
        served.base_digest or initial.digest
    )


def is_stored(folder: RefreshFolder, pointer: Pointer) -> bool:
    """Whether `serving.json` says exactly this. It does not after the table's directory was moved."""
    return read_pointer(folder) == pointer and read_json(folder.root / POINTER)["model"] == pointer.exported


def store_pointer(folder: RefreshFolder, pointer: Pointer) -> None:
    """Replace `serving.json`; call under the lock."""
    write_json(folder.root / POINTER, pointer.to_dict() | {"format": FORMAT.number})


def put_in_service(folder: RefreshFolder, pointer: Pointer, model: ServedModel, by: str) -> Pointer:
    """Point at another model; call under the lock, with the pointer that was read under it."""
    location = model.location(folder)
    if model.version != INITIAL:
        export_for_service(location)
    served = {each.version: each for each in (*pointer.served, model)}
    changed = Pointer(
        model=location,
        base_model=base_of(location),
        version=model.version,
        since=time.time(),
        by=by,
        change=pointer.change + 1,
        previous_model=pointer.model,
        served=tuple(served.values()),
    )
    store_pointer(folder, changed)
    return changed


def successor(
    folder: RefreshFolder, pointer: Pointer, version: int, location: str, base: str | None
) -> ServedModel:
    """A trained model as the successor of the one in service."""
    model = ServedModel(version, relative_path(folder, location), model_digest(location), pointer.version)
    if base is None or base == pointer.served[0].path:
        return model
    return replace(model, base=base, base_digest=model_digest(base))


def relative_path(folder: RefreshFolder, location: str) -> str:
    """A trained model's path below the table's directory."""
    return location.removeprefix(f"{folder.root}/")
