"""Which files a source means, and their rows in order."""

from __future__ import annotations

import difflib
import hashlib
import re
import tarfile
import zipfile
import zlib
from collections.abc import Iterator
from functools import lru_cache, partial
from itertools import takewhile
from lzma import LZMAError
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import unquote

import pyarrow as pa

from rayflow.errors import DataError
from rayflow.sources.columns.names import is_asked, is_known
from rayflow.sources.files.csv_reader import SheetRow
from rayflow.sources.files.delta import delta_version, snapshot
from rayflow.sources.files.directories import data_in, files_of
from rayflow.sources.files.hub import hub_data, is_on_hub
from rayflow.sources.files.readers import doubt_of, values_of
from rayflow.sources.files.shared_rows import is_sharing, shared
from rayflow.sources.files.splits import is_of_split
from rayflow.sources.files.suffixes import FORMS, PACKED
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.bundled import provided
from rayflow.storage.paths import as_place, is_url, local

if TYPE_CHECKING:
    from rayflow.sources.options import PromptSource

_SHARED_ROWS = 25_000
"""More than a survey reads. Checks that read on share their records instead (see `shared_reader`)."""


class RawRow(NamedTuple):
    """A row as the file holds it, and where it stands: `number` counts the file's rows from 1."""

    path: PurePath
    number: int
    values: dict[str, Any]


def task_name(source: PromptSource) -> str:
    """What `SOURCE_COLUMN` holds for the rows of a source in a mix."""
    if source.task is not None:
        return source.task
    if is_on_hub(source.path):
        return source.path
    name = PurePath(source.path)
    while name.suffix.lower() in (*FORMS, *PACKED):
        name = name.with_suffix("")
    return name.name


def source_digest(source: PromptSource) -> str:
    """Content hash of the files behind a source, so that a changed file is noticed; of the hub's data, its commit.

    Raises:
        DataError: nothing readable is there.
    """
    if is_on_hub(source.path) and not source.without:
        return hub_data(source).digest
    digest = hashlib.sha256()
    for part in (*source.mix, *source.without):
        digest.update(source_digest(part).encode())
    if is_on_hub(source.path):
        digest.update(hub_data(source).digest.encode())
    elif delta := delta_version(source.path, source.revision):
        digest.update(delta.digest.encode())
    elif source.path:
        for path in data_files(source):
            digest.update(_digest_of(path, path.stat().st_size, path.stat().st_mtime_ns))
    return digest.hexdigest()[:16]


@lru_cache(maxsize=10_000)
def _digest_of(path: Path, size: int, changed: int) -> bytes:
    """SHA-256 of a file, read once by this process for as long as its size and its last change are the same."""
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").digest()


def data_files(source: PromptSource) -> list[Path]:
    """The data files behind a source, sorted.

    Raises:
        DataError: nothing there, or of an unknown form.
    """
    if source.mix:
        return [path for part in source.mix for path in data_files(part)]
    if delta := delta_version(source.path, source.revision):
        return [snapshot(delta)]
    if is_url(source.path):
        return _fetched(Bucket.of(source.path), source.split)
    path = provided(Path(source.path).expanduser())
    if path.is_file():
        return [path]
    if path.is_dir():
        return files_of(path, source.split)
    if is_on_hub(source.path):
        return hub_data(source).fetch()
    raise DataError(f"Data file '{path.absolute()}' does not exist. {_missing(source.path)}")


def _fetched(place: Bucket, split: str | None) -> list[Path]:
    """This machine's copies of the data files in a bucket; other splits, and what else lies there, are not fetched."""
    names = [entry.name for entry in place.entries()]
    if not names:
        if not place.is_file():
            raise DataError(f"Data file '{place}' does not exist. Correct the path.")
        return [local(place)]
    chosen = [name.as_posix() for name in data_in(place, map(PurePath, names), split)]
    folder = local(place, set(chosen).__contains__)
    return [folder / name for name in chosen]


def _missing(given: str) -> str:
    """What to do about a path where nothing is, as it was written."""
    if "*" in given:
        return "A path has no wildcards. Name a directory, or give a list of datasets."
    path = Path(given).expanduser()
    siblings = [p.name for p in path.parent.iterdir()] if path.parent.is_dir() else []
    if near := difflib.get_close_matches(path.name, siblings, n=1, cutoff=0.75):
        return f"Did you mean '{path.parent / near[0]}'?"
    if path.is_absolute():
        return "Correct the path."
    return (
        "A relative path is resolved against the current directory. Run the command from the directory with the "
        "data or, to resume a run, from the directory where the run was started."
    )


def split_of_rows(source: PromptSource) -> str | None:
    """The source's `split` where it selects within its files; None where it has selected the files."""
    if source.split is None or is_on_hub(source.path):
        return None
    if as_place(source.path).expanduser().is_file():
        return source.split
    own = set(PurePath(source.path).parts) | set(Path(source.path).expanduser().absolute().parts)
    names = (PurePath(*(part for part in path.parts if part not in own)) for path in data_files(source))
    return None if any(is_of_split(name, source.split) for name in names) else source.split


def read_rows(source: PromptSource, keeps_empty: bool = False) -> Iterator[RawRow]:
    """All rows of a source that is no mix, in order. A sheet's rows of empty cells come only with `keeps_empty`.

    Raises:
        DataError: a file is not there, or cannot be read.
    """
    files = data_files(source)
    read = partial(_read_rows, source, files, keeps_empty)
    if not is_sharing() or source.layout.kind != "auto":  # a plugin may change its rows
        yield from read()
        return
    stamps = tuple((path, path.stat().st_size, path.stat().st_mtime_ns) for path in files)
    key = source.path, source.split, source.encoding, keeps_empty, stamps
    yield from shared(key, read, lambda row: len(repr(row.values)), _SHARED_ROWS)


def _read_rows(source: PromptSource, files: list[Path], keeps_empty: bool) -> Iterator[RawRow]:
    names: list[str] | None = None
    part = split_of_rows(source)
    for path, partition in zip(files, _partitions(source, files), strict=True):
        try:
            number = 0
            for where, values in values_of(path, part, source.encoding):
                if isinstance(values, SheetRow) and values.is_empty and not keeps_empty:
                    continue
                number += 1
                if number == 1:
                    names = _header(values)
                if number == 1 and names is not None:
                    continue
                row = _named(values, names)
                for name, value in partition.items():
                    row.setdefault(name, value)
                yield RawRow(where, number, row)
        except (
            pa.ArrowException,
            zipfile.BadZipFile,
            tarfile.TarError,
            zlib.error,
            LZMAError,
            OSError,
            ValueError,
            OverflowError,
            EOFError,
        ) as error:
            # Arrow's dates may lie beyond Python's, which is an OverflowError.
            raise DataError(f"Data file '{path}' cannot be read: {error}") from error


def _partitions(source: PromptSource, files: list[Path]) -> list[dict[str, Any]]:
    """The columns that each Parquet file's directories hold, as in `country=de/`."""
    own, found = PurePath(source.path).parts, list[dict[str, Any]]()
    for path in files:
        is_read = path.suffix == ".parquet" and path.name not in own
        names = takewhile(
            lambda name: "=" in name and name not in own, path.parent.parts[::-1] if is_read else ()
        )
        cells = (map(unquote, name.split("=", 1)) for name in list(names)[::-1])
        found.append({key: None if value == "__HIVE_DEFAULT_PARTITION__" else value for key, value in cells})
    texts = {
        key
        for each in found
        for key, value in each.items()
        if value and not re.fullmatch(r"0|-?[1-9]\d*", value)
    }
    return [{key: int(v) if v and key not in texts else v for key, v in each.items()} for each in found]


def _header(values: Any) -> list[str] | None:
    """The names in a first row that is a list of nothing else, as pandas writes a table's values; None of any other."""
    is_list = isinstance(values, list) and all(isinstance(each, str) for each in values)
    return values if is_list and any(map(is_asked, values)) and all(map(is_known, values)) else None


def _named(values: Any, names: list[str] | None) -> dict[str, Any]:
    """A row under names: its own, a header's, or, of texts in turn, those that a user and an assistant say."""
    if isinstance(values, dict):
        return values
    if names is not None and isinstance(values, list) and len(values) == len(names):
        return dict(zip(names, values, strict=True))
    is_exchange = (
        isinstance(values, list) and len(values) > 1 and all(isinstance(each, str) for each in values)
    )
    return {"messages" if is_exchange else "prompt": values}


def doubts(source: PromptSource) -> list[str]:
    """What to check of files whose encoding was guessed, with their names."""
    if source.mix:
        return [told for part in source.mix for told in doubts(part)]
    if source.encoding is not None:
        return []
    told = ((path, doubt_of(path)) for path in data_files(source))
    return [f"{path}: {said}" for path, said in told if said]
