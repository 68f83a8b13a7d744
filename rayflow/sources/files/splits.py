"""Which split a file or a row belongs to, as its name or its folders tell."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from pathlib import PurePath
from typing import Any

from rayflow.errors import DataError
from rayflow.sources.columns.names import standard
from rayflow.sources.files.csv_reader import SheetRow

_HELD_OUT = r"test(?:ing|set)?|validation|valid|val|dev(?:el|elopment|set)?|eval(?:uation)?|held[-_ ]?out|hold[-_ ]?out"
_SPLIT = re.compile(
    rf"(^|[-_. ])(?P<split>(train(?:ing|set)?|{_HELD_OUT})\d?(_[^-.]*)?)([-. ]|$)", re.IGNORECASE
)
"""In "train.jsonl", "test_prefs-00000-of-00001.parquet", "colours-train.arrow", or in a folder's name."""
_IS_HELD_OUT = re.compile(rf"({_HELD_OUT})\d?([-_. ]|$)", re.IGNORECASE)
_PART = re.compile(r"-\d+-of-\d+$")
"""Behind the name of a split that lies in several files."""
HUB_SPLITS = {
    "train": "train|training",
    "validation": "validation|valid|dev|val",
    "test": "test|testing|eval|evaluation",
}
_HUB_SHARD = re.compile(r"data/(?P<split>[^/]+?)-\d{5}-of-\d{5}[^/]*")


def hub_split(files: Sequence[PurePath], split: str) -> list[PurePath]:
    """A split's files in a Hub dataset without a card's list, as the `datasets` library finds them.

    The first rule that matches any file decides: names of shards, of directories, or of files. Else all are `train`.
    """
    shards = {file: found["split"] for file in files if (found := _HUB_SHARD.fullmatch(file.as_posix()))}
    if shards:
        return [file for file, name in shards.items() if name == split]
    for parts in (slice(None, -1), slice(-1, None)):
        by_split = {
            name: [
                file
                for file in files
                if any(
                    re.search(rf"(^|[-._ 0-9])({keywords})([-._ 0-9]|$)", part) for part in file.parts[parts]
                )
            ]
            for name, keywords in HUB_SPLITS.items()
        }
        if any(by_split.values()):
            return by_split.get(split, [])
    return list(files) if split == "train" else []


def is_of_split(file: PurePath, split: str) -> bool:
    """Whether a file is named after a split, as "train.jsonl" or "colours-train-0.arrow", or lies in its folder."""
    return re.search(rf"(^|[-_. ]){re.escape(split)}[-. ]", file.name) is not None or split in file.parts[:-1]


def has_split_name(file: PurePath) -> bool:
    """Whether a file, or a folder of it, has the usual name of any split."""
    return any(map(_SPLIT.search, file.parts))


def is_held_out(split: str) -> bool:
    """Whether a split is there to measure by, and not to learn from."""
    return _IS_HELD_OUT.match(split) is not None


def check_one_split(where: object, files: Iterable[PurePath | str]) -> None:
    """Nobody means to read a test split with the training split, or with files that are of no split by their names.

    Raises:
        DataError: the files' names, or their folders', are those of several splits.
    """
    splits: set[str] = set()
    others: set[str] = set()
    for file in map(PurePath, files):
        found = [split["split"] for part in file.parts if (split := _SPLIT.search(part))]
        splits.update(found)
        if not found:
            others.add(_PART.sub("", file.name.split(".")[0]))
    if len(splits) > 1 or (others and any(map(is_held_out, splits))):
        names = sorted(splits) + sorted(others)[: 1 if splits else 0]
        raise DataError(f"'{where}' has several splits: set 'split' to one of {', '.join(names)}.")


def split_in(row: dict[str, Any]) -> Any:
    """What a row says of its split, in a column of that name; None where it says nothing."""
    name = _split_column(tuple(row))
    return None if name is None else row.get("split") or row[name]


@lru_cache(maxsize=256)
def _split_column(names: tuple[str, ...]) -> str | None:
    return next((name for name in names if standard(name) == "split"), None)


def with_splits(path: PurePath, split: str | None, rows: Iterable[Any]) -> Iterator[Any]:
    """Rows of a single file, each with its `split` where one is asked for; `sources.read` leaves the others out.

    Raises:
        DataError: a row does not.
    """
    for row in rows:
        is_empty = isinstance(row, SheetRow) and row.is_empty
        if split is not None and not is_empty and not (isinstance(row, dict) and split_in(row)):
            raise DataError(
                f"'split: {split}' selects among a directory's files, a spreadsheet's sheets, or rows with a "
                f"'split' column, but '{path}' has no splits. Remove the setting."
            )
        yield row
