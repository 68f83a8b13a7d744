"""A run's directory: its name, its mark, and who may write to it now."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from rayflow import __version__
from rayflow.errors import ArtifactError
from rayflow.migrate import door
from rayflow.storage.artifact import Artifact
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.bucket_lock import PROBE, bucket_lock
from rayflow.storage.files import read_json, replacing, write_json, writing
from rayflow.storage.lock import Claim, folder_lock
from rayflow.storage.paths import Place, as_place

if TYPE_CHECKING:  # the viewer's first page loads this module, and must not wait for the settings
    from rayflow.config import JobConfig

_INSIDE = re.compile(
    r"(?<=[^/])/(round-\d+|rows/[^/]+/seed-[^/]+|gold/[^/]+/candidates|trained/version-\d+|attempts/[^/]+/run)$"
)
"""The runs that rounds, studies and refreshes make in their own folders."""
_IN_SEARCH = re.compile(r"/\d\d-train/search(/[^/]+){0,2}$")
_OF_STUDY = re.compile(r"preferences|proxy(-\w+)?|shared")
"""Those right in a study's folder, whose names any run may have."""


def run_name(root: Place) -> str:
    """What tells a run from all others: its folder's path from that of the job that it is a part of, if it is of any.

    "NAME", "NAME/round-2", "STUDY/rows/ROW/seed-1". Names of runs have no slash, so below one folder of
    runs no two are the same.
    """
    top = root = as_place(_IN_SEARCH.sub("", str(root.absolute())))
    while found := _INSIDE.search(str(top)):
        top = as_place(str(top)[: found.start()])
    if _OF_STUDY.fullmatch(top.name) and (top.parent / "config.yaml").exists():
        top = top.parent
    return str(root.absolute()).removeprefix(str(top.parent)).lstrip("/")


def _is_just_begun(root: Place) -> bool:
    """Whether a folder holds no more than what is there before `run.json`, by which a run is known."""
    return all(path.name == ".lock" or path.name.startswith((".run.json.", PROBE)) for path in root.iterdir())


def store_config(config: JobConfig) -> None:
    """Beside the stages that it made, whole or as it was."""
    with replacing(config.root / "config.yaml") as pending:
        pending.write_text(config.to_yaml(), encoding="utf-8")


@contextmanager
def locked(root: Place, doing: str = "") -> Iterator[Claim]:
    """The lock of a directory that exists, on a disk or in a bucket. For `doing`, see `folder_lock`."""
    lock = bucket_lock(root, doing=doing) if isinstance(root, Bucket) else folder_lock(root, doing=doing)
    with lock as claim:
        door.migrate(root, is_own=True)
        yield claim


def mark_run(root: Place) -> None:
    """Write `run.json`, by which a run is known, unless it is there."""
    if not (marker := root / "run.json").exists():
        facts = {"name": root.name, "created": time.time(), "version": __version__}
        write_json(marker, facts | {"format": door.RUN.number})


def is_reused(stage: Artifact) -> bool:
    """Whether another run has spent the time for a finished stage. Such a copy is older than its own run."""
    marker = stage.folder.parent / "run.json"
    return marker.exists() and stage.manifest().started < read_json(marker)["created"]


@contextmanager
def open_run(config: JobConfig) -> Iterator[Place]:
    """The run's folder, locked for this process.

    Raises:
        ArtifactError: the folder holds something else, another version's run, or another process works in it.
    """
    root = config.root
    marker = root / "run.json"
    if root.exists() and not marker.exists() and not _is_just_begun(root):
        raise ArtifactError(
            f"{root} exists and is not a rayflow run. Give the run another name (--set name=...) or another "
            "location (--set runs_dir=...)."
        )
    with writing(root):
        root.mkdir(parents=True, exist_ok=True)
    with locked(root):
        mark_run(root)
        read_json(marker)
        yield root
