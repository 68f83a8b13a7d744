"""Hashes of the stored prompts, by which a night finds those that its new prompts may duplicate without reading them.

Each data file has an Arrow file with its prompts' keys, in sorted order. The files are a cache: missing keys are
computed again, and other settings of the deduplication get another directory.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from contextlib import suppress
from itertools import filterfalse

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from rayflow.config.refresh import RefreshConfig
from rayflow.core.rows import Prompt
from rayflow.sources.dedup import MAX_CANDIDATES, DedupOptions, DuplicateKeys, exact_key
from rayflow.sources.read import boilerplate_of
from rayflow.storage.artifact import fingerprint
from rayflow.storage.files import replacing
from rayflow.storage.paths import delete, names_in
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import PreferenceTable


class PromptKeys:
    """The `DuplicateKeys` of the prompts in one version of a table."""

    def __init__(self, config: RefreshConfig, version: int) -> None:
        self._root = RefreshFolder(config.root)
        self._table, self._version = PreferenceTable(self._root.table), version
        # A table of answers or pairs is not deduplicated. It only keeps its prompts out of the held-out rows.
        options = config.refresh.dedup if config.selects else DedupOptions(near=None)
        self._keys = DuplicateKeys(options, boilerplate_of(config.prompts.train))
        self._folder = self._root.prompt_keys / fingerprint(self._keys.identity())[:16]
        self._files = self._files_of(version)

    def update(self) -> None:
        """Store the missing keys, and delete those that neither the newest nor the promoted version needs."""
        for name in set(names_in(self._root.prompt_keys)) - {self._folder.name}:
            delete(self._root.prompt_keys / name)
        stored = set(names_in(self._folder))
        self._folder.mkdir(parents=True, exist_ok=True)
        for name in filterfalse(self._is_whole, self._files):
            rows = self._computed(name, stored - self._files.keys())
            with replacing(self._folder / name) as path, pa.ipc.new_file(path, rows.schema) as writer:
                writer.write_batch(rows)
        for name in stored.difference(*map(self._files_of, {self._table.head, self._root.latest or 0})):
            (self._folder / name).unlink(missing_ok=True)

    def lookalikes(self, prompts: Iterable[Prompt]) -> set[str]:
        """The rows that share a key with one of these prompts."""
        found = self._holders({key for prompt in prompts for key in self._keys(prompt)})
        return set().union(*found.values())

    def without_stored(self, prompts: Collection[Prompt]) -> list[Prompt]:
        """The prompts that no row has, whatever their case and spacing."""
        found = self._holders(set(map(exact_key, prompts)))
        return [each for each in prompts if exact_key(each) not in found]

    def _files_of(self, version: int) -> dict[str, str]:
        """The data files, by the names of their keys' files. The names of one partition begin alike."""
        paths = (path.rpartition("/") for path in sorted(self._table.data_files(version)))
        return {
            f"{fingerprint({'partition': partition})[:8]}-{name}.arrow": f"{partition}/{name}"
            for partition, _, name in paths
        }

    def _holders(self, keys: set[int]) -> dict[int, list[str]]:
        """By key, the first rows that have it. A long instruction gives some keys to a large part of the table."""
        found: dict[int, list[str]] = defaultdict(list)
        wanted, room = np.array(sorted(keys), np.int64), np.full(len(keys), MAX_CANDIDATES)
        for name in self._files if keys else ():
            if (rows := self._read(name)) is None:
                rows = self._computed(name)
            first, end = (np.searchsorted(rows["key"].to_numpy(), wanted, side) for side in ("left", "right"))
            counts = np.minimum(end - first, room)
            for place in np.flatnonzero(counts):
                found[int(wanted[place])] += rows["prompt_id"].slice(first[place], counts[place]).to_pylist()
            room -= counts
        return found

    def _computed(self, name: str, others: Iterable[str] = ()) -> pa.RecordBatch:
        """The keys of a data file.

        A changed row makes the table copy the rest of its file. The copies take their keys from the `others`.
        """
        prompts = {
            each.prompt_id: each for each in self._table.prompts(self._version, files=[self._files[name]])
        }
        known: dict[str, list[int]] = {}
        for rows in filter(None, (self._read(each) for each in others if each[:8] == name[:8])):
            own = pa.table(rows.filter(pc.is_in(rows["prompt_id"], pa.array(prompts.keys()))))
            known |= zip(
                *own.group_by("prompt_id").aggregate([("key", "list")]).to_pydict().values(), strict=True
            )
        keys = {key: known.get(key) or self._keys(each) for key, each in prompts.items()}
        lists = pa.array(keys.values(), pa.list_(pa.int64()))
        ids = pa.DictionaryArray.from_arrays(lists.value_parent_indices().cast(pa.int32()), [*keys])
        return pa.record_batch({"key": lists.flatten(), "prompt_id": ids}).sort_by("key")

    def _is_whole(self, name: str) -> bool:
        with suppress(FileNotFoundError, pa.ArrowInvalid), (self._folder / name).open("rb") as file:
            return pa.ipc.open_file(file).num_record_batches == 1
        return False

    def _read(self, name: str) -> pa.RecordBatch | None:
        with suppress(FileNotFoundError, pa.ArrowInvalid):
            return pa.ipc.open_file((self._folder / name).read_bytes()).get_batch(0)
        return None
