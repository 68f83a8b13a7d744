"""Hashes of the stored prompts, by which a night finds those that its new prompts may duplicate without reading them.

Each night adds a Parquet file with its own prompts' keys. The files are a cache: missing keys are computed again, and
other settings of the deduplication get another directory.
"""

from __future__ import annotations

import secrets
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import cached_property
from itertools import islice

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from rayflow.config.refresh import RefreshConfig
from rayflow.core.rows import Prompt
from rayflow.sources.dedup import MAX_CANDIDATES, DedupOptions, DuplicateKeys, exact_key
from rayflow.sources.read import boilerplate_of
from rayflow.storage.artifact import fingerprint
from rayflow.storage.files import replacing
from rayflow.storage.paths import Place, delete, names_in
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import PreferenceTable

_SCHEMA = pa.schema([("prompt_id", pa.string()), ("keys", pa.list_(pa.int64()))])
_GROUP_ROWS = 16_384


class PromptKeys:
    """The `DuplicateKeys` of the prompts in one version of a table."""

    def __init__(self, config: RefreshConfig, version: int) -> None:
        folder = RefreshFolder(config.root)
        self._root, self._table, self.version = folder.prompt_keys, PreferenceTable(folder.table), version
        # A table of answers or pairs is not deduplicated. It only keeps its prompts out of the held-out rows.
        options = config.refresh.dedup if config.selects else DedupOptions(near=None)
        self._keys = DuplicateKeys(options, boilerplate_of(config.prompts.train))
        self._folder = self._root / fingerprint(self._keys.identity())[:16]

    @cached_property
    def ids(self) -> set[str]:
        """Of all rows of the version."""
        return self._table.ids(self.version)

    def missing(self) -> set[str]:
        """The rows whose keys are not stored."""
        return self.ids.difference(*(batch[0].to_pylist() for batch in self._batches("prompt_id")))

    def update(self) -> None:
        """Store the missing keys."""
        if not (missing := self.missing()):
            return
        for name in set(names_in(self._root)) - {self._folder.name}:
            delete(self._root / name)
        self._folder.mkdir(parents=True, exist_ok=True)
        prompts = self._table.prompts(self.version, missing)
        rows = ({"prompt_id": each.prompt_id, "keys": self._keys(each)} for each in prompts)
        with (
            replacing(self._folder / f"{self.version:08d}-{secrets.token_hex(4)}.parquet") as path,
            pq.ParquetWriter(path, _SCHEMA, use_dictionary=False, compression="none") as writer,
        ):
            while group := list(islice(rows, _GROUP_ROWS)):
                writer.write_table(pa.Table.from_pylist(group, _SCHEMA))

    def lookalikes(self, prompts: Iterable[Prompt]) -> set[str]:
        """The rows that share a key with one of these prompts."""
        found = self._holders({key for prompt in prompts for key in self._keys(prompt)})
        return set().union(*found.values())

    def without_stored(self, prompts: Collection[Prompt]) -> list[Prompt]:
        """The prompts that no row has, whatever their case and spacing."""
        found = self._holders(set(map(exact_key, prompts)))
        return [each for each in prompts if exact_key(each) not in found]

    def _holders(self, keys: set[int]) -> dict[int, list[str]]:
        """By key, the first rows that have it. A long instruction gives some keys to a large part of the table."""
        found: dict[int, list[str]] = defaultdict(list)
        wanted, room = np.array(sorted(keys), np.int64), np.full(len(keys), MAX_CANDIDATES)
        for batch in self._batches("prompt_id", "keys") if keys else ():
            own = batch["keys"].flatten().to_numpy()
            places = np.searchsorted(wanted, own).clip(max=len(wanted) - 1)
            is_hit = (wanted[places] == own) & (room[places] > 0)
            ids = batch["prompt_id"].take(pc.list_parent_indices(batch["keys"]).filter(is_hit))
            for place, name in zip(places[is_hit].tolist(), ids.to_pylist(), strict=True):
                if room[place] and name in self.ids:
                    room[place] -= 1
                    found[int(wanted[place])].append(name)
        return found

    def _batches(self, *columns: str) -> Iterator[pa.RecordBatch]:
        for path in self._files():
            with path.open("rb") as file, suppress(pa.ArrowInvalid):  # its rows count as missing
                yield from pq.ParquetFile(file).iter_batches(_GROUP_ROWS, columns=columns)

    def _files(self) -> list[Place]:
        return [self._folder / name for name in sorted(names_in(self._folder)) if not name.startswith(".")]
