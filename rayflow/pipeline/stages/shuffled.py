"""A large dataset's rows in the order of their ids, so that a draw reads one shard and not all.

An id is a hash of the content. Each of these shards is therefore a random sample, however the file is sorted.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from rayflow.storage.artifact import Artifact, Shards
from rayflow.storage.files import writing

_MIN_SHARDS = 5
"""A smaller dataset is searched in a few hundredths of a second, and gets no shuffled copy."""
_BYTES_IN_MEMORY = 256 << 20
_NUM_SHARDS = "num_shuffled_shards"


def store_shuffled(rows: Artifact, num_bytes: int) -> dict[str, Any]:
    """Add the shuffled copy to a dataset whose shards are written. Returns what its manifest must hold.

    `num_bytes` is the size of all rows in memory. A dataset that does not fit is sorted in several passes.
    """
    indices = range(rows.num_shards)
    if len(indices) < _MIN_SHARDS:
        return {}
    ids = pa.concat_tables(rows.shards.read(index, ["prompt_id"]) for index in indices)["prompt_id"].sort()
    starts = np.linspace(0, len(ids), min(len(indices), len(ids)) + 1).astype(int)
    shuffled, step = _shards(rows), max(1, _BYTES_IN_MEMORY * len(indices) // max(1, num_bytes))
    with writing(shuffled.folder):
        shuffled.folder.mkdir(parents=True, exist_ok=True)
    for first in range(0, len(starts) - 1, step):
        borders = starts[first : first + step + 1]
        wanted = (pc.field("prompt_id") >= ids[borders[0]]) & (pc.field("prompt_id") <= ids[borders[-1] - 1])
        parts = (rows.shards.read(each).filter(wanted) for each in indices)
        table = pa.concat_tables(parts).sort_by("prompt_id")
        for index, (start, stop) in enumerate(pairwise(borders - borders[0]), first):
            shuffled.write(index, table[start:stop])
    return {_NUM_SHARDS: len(starts) - 1}


def shuffled_shards(rows: Artifact) -> tuple[Shards, int]:
    """The shuffled copy of a committed dataset, and its number of shards; 0 if it has none."""
    return _shards(rows), rows.manifest().extra.get(_NUM_SHARDS, 0)


def _shards(rows: Artifact) -> Shards:
    return Shards(rows.folder / "shuffled")
