"""The prompts that a run has trained on. A loss may take only a part of those that have pairs."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache

import pyarrow as pa
import pyarrow.compute as pc

from rayflow.errors import ArtifactError
from rayflow.storage.paths import Place
from rayflow.viewer.stages import StoredStage, is_inside


@dataclass(frozen=True)
class Trained:
    """The figures of a finished training, and the ids of its prompts."""

    num_prompts: int
    num_pairs: int
    ids: pa.ChunkedArray

    def __contains__(self, prompt_id: str) -> bool:
        return pc.index(self.ids, prompt_id).as_py() >= 0


def trained_in(stage: StoredStage) -> Trained | None:
    """None until the train stage is finished, and once its data is deleted.

    Raises:
        ArtifactError: its data is corrupt.
    """
    path, extra = stage.artifact.folder / "groups.arrow", stage.extra
    if "num_trained" not in extra or not path.is_file() or not is_inside(path, stage.artifact.folder):
        return None
    needs_pair = extra["num_trained"] < extra["num_groups"]
    return Trained(extra["num_trained"], extra["num_pairs"], _ids(path, stage.begun, needs_pair))


@lru_cache(maxsize=4)
def _ids(path: Place, begun: int, needs_pair: bool) -> pa.ChunkedArray:
    """No token is read. `begun` keeps the cache from answering for a stage that was recomputed."""
    try:
        with path.open("rb") as source:
            fields = [
                pa.ipc.open_file(source).schema.get_field_index(name) for name in ("prompt_id", "pairs")
            ]
            groups = pa.ipc.open_file(
                source, options=pa.ipc.IpcReadOptions(included_fields=fields)
            ).read_all()
    except (pa.ArrowException, OSError) as error:
        raise ArtifactError(f"{path} cannot be read, so untrained prompts are not marked: {error}") from error
    has_pair = pc.greater(pc.list_value_length(groups["pairs"]), 0)
    return groups["prompt_id"].filter(has_pair) if needs_pair else groups["prompt_id"]
