"""The checkpoints of a training on Ray, and the stop at one of them when more workers have room."""

from __future__ import annotations

import contextlib
import json
import os
import re
import secrets
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rayflow.errors import (
    ArtifactError,
)
from rayflow.migrate.checkpoints import unlisted_checkpoints
from rayflow.pipeline.runners.ray.nodes import (
    ask_for_places,
    give_back,
    num_ready,
)
from rayflow.storage.files import read_json, sync, write_json
from rayflow.training.checkpoints import (
    CheckpointStore,
    committed_folder,
    warn_of_damage,
    write_checksums,
    wrong_files,
)

if TYPE_CHECKING:
    from ray.util.placement_group import PlacementGroup


POLL_S = 0.5


PREFIX = "checkpoint_"
"""Ray Train's own; what the local runner writes begins otherwise, and neither goes on from the other's."""
_LIST, _EARLIER_LIST = "checkpoint_manager_snapshot.json", "earlier-checkpoints.json"
"""Ray Train's list of its checkpoints, and a copy of ours as it was before the newest one."""


class MoreRoomError(Exception):
    """A group that had lost workers has room for them again."""


@dataclass
class GrowingStore:
    """A `CheckpointStore` around another, for a group that may have lost workers.

    Attributes:
        store: keeps the checkpoints.
        num_missing: workers that the group has fewer than was asked for. Once there is room for any, all workers raise
            `MoreRoomError` behind a checkpoint.
        resources: of each worker.
    """

    store: CheckpointStore
    num_missing: int
    resources: Mapping[str, float]
    _places: Sequence[PlacementGroup] = ()

    def save(self, step: int, write: Callable[[Path], None]) -> None:
        """See `CheckpointStore.save`."""
        import ray.train
        from ray.train.collective import broadcast_from_rank_zero

        self.store.save(step, write)
        if self.num_missing:
            more = ray.train.get_context().get_world_rank() == 0 and num_ready(self._places, POLL_S) > 0
            if broadcast_from_rank_zero(more):
                give_back(self._places)
                ray.train.get_all_reported_checkpoints()  # returns when this one is among them
                raise MoreRoomError

    def newest(self) -> contextlib.AbstractContextManager[Path | None]:
        """See `CheckpointStore.newest`.

        From here on the first worker asks for room for those that are missing: a cluster needs minutes to grow. Not
        before the group has its own places, which it would take.
        """
        import ray.train

        if self.num_missing and ray.train.get_context().get_world_rank() == 0:
            self._places = ask_for_places(self.num_missing, self.resources)
        return self.store.newest()

    def steps(self) -> list[int]:
        """See `CheckpointStore.steps`."""
        return self.store.steps()


class RayStore:
    """A `CheckpointStore` of the worker that it is made in; `folder` is that of the run in Ray Train's storage."""

    def __init__(self, folder: str | Path) -> None:
        self.folder = Path(folder)

    def save(self, step: int, write: Callable[[Path], None]) -> None:
        """See `training.checkpoints.CheckpointStore.save`; waits until every worker has written.

        A checkpoint counts once all workers have reported it; of a try that was killed before, `newest` removes what
        is there.
        """
        import ray.train
        from ray.train import Checkpoint, CheckpointUploadMode
        from ray.train.collective import broadcast_from_rank_zero

        rank = ray.train.get_context().get_world_rank()
        if rank == 0:
            self._keep_list()
        name = f"{PREFIX}step-{step:08d}-{secrets.token_hex(4)}"
        folder = self.folder / broadcast_from_rank_zero(name if rank == 0 else None)
        _write_part(folder, rank, write)
        ray.train.report(
            {"step": step},
            checkpoint=Checkpoint.from_directory(folder),
            checkpoint_upload_mode=CheckpointUploadMode.NO_UPLOAD,
        )

    @contextlib.contextmanager
    def newest(self) -> Iterator[Path | None]:
        """See `training.checkpoints.CheckpointStore.newest`; all workers look at it together."""
        import ray.train

        saved = [each.checkpoint for each in ray.train.get_all_reported_checkpoints()]
        saved = saved or [
            ray.train.Checkpoint.from_directory(each) for each in unlisted_checkpoints(self.folder)
        ]
        if ray.train.get_context().get_world_rank() == 0:
            self._clear_strays({Path(checkpoint.path).name for checkpoint in saved})
        for checkpoint in reversed(saved):
            with checkpoint.as_directory() as folder:
                if _is_intact(Path(folder), checkpoint.path):
                    yield Path(folder)
                    return
        yield None

    def steps(self) -> list[int]:
        """See `training.checkpoints.CheckpointStore.steps`."""
        return sorted(int(folder.name.split("-")[1]) for folder in self.folder.glob(f"{PREFIX}*step-*"))

    def _keep_list(self) -> None:
        if (listed := _listed(self.folder / _LIST)) is not None:
            write_json(self.folder / _EARLIER_LIST, listed)

    def mend_list(self) -> None:
        """Before training goes on: put the earlier list in the place of one that was cut short.

        Ray Train writes its list in place, so a kill or a full disk may leave half of one, with which it cannot begin.
        The newest checkpoint is lost then; where nothing earlier is whole, training begins anew.
        """
        path = self.folder / _LIST
        if not path.exists() or _listed(path) is not None:
            return
        earlier = _listed(self.folder / _EARLIER_LIST) or {}
        named = set(re.findall(rf"{PREFIX}step-\d+-[0-9a-f]+", json.dumps(earlier)))
        if named and all((self.folder / name).is_dir() for name in named):
            write_json(path, earlier)
        else:
            path.unlink()

    def _clear_strays(self, kept: set[str]) -> None:
        """Delete the folders of checkpoints that not all workers came to report."""
        for folder in self.folder.glob(f"{PREFIX}*"):
            if folder.is_dir() and folder.name not in kept:
                shutil.rmtree(folder, ignore_errors=True)


def _write_part(checkpoint: Path, rank: int, write: Callable[[Path], None]) -> None:
    """One worker's files of a checkpoint, with a list of their checksums."""
    own = checkpoint / f"worker-{rank}"
    with committed_folder(own) as partial:
        write(partial)
        write_checksums(partial, f"checksums-{rank:05d}.json")
    _merge(own, checkpoint)


def _listed(path: Path) -> dict[str, Any] | None:
    """A list of checkpoints; None where there is none that is whole."""
    with contextlib.suppress(ArtifactError):
        return read_json(path)
    return None


def _merge(own: Path, folder: Path) -> None:
    """Move a worker's files beside the others': within one file system, so that nothing is copied."""
    folders = {folder}
    for path in sorted(own.rglob("*")):
        target = folder / path.relative_to(own)
        if path.is_dir():
            target.mkdir(exist_ok=True)
            folders.add(target)
        else:
            os.replace(path, target)
    for each in folders:
        sync(each)  # the files are on the disk; their new places must be before the checkpoint is reported
    shutil.rmtree(own)


def _is_intact(folder: Path, name: str) -> bool:
    """Whether a checkpoint is what was saved: each worker reads a part of it, and all get the same answer."""
    import ray.train
    import torch
    from ray.train.collective import barrier

    context = ray.train.get_context()
    rank, world_size = context.get_world_rank(), context.get_world_size()
    own = wrong_files(folder, rank, world_size)
    barrier()  # has no limit of time, as torch's collectives have
    found: list[list[str]] = [[]] * world_size
    torch.distributed.all_gather_object(found, own)
    wrong = sorted({file for each in found for file in each})
    if wrong and rank == 0:
        warn_of_damage(name, wrong)
    return not wrong
