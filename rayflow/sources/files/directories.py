"""Which files of a folder are its data: those of one split and of one form."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from pathlib import Path, PurePath

from rayflow.errors import DataError
from rayflow.sources.files.splits import check_one_split, has_split_name, is_of_split
from rayflow.sources.files.suffixes import form_of
from rayflow.storage.paths import Place

_IN_FOLDERS = (("JSON lines", "JSON", "Parquet"), ("Arrow", "CSV", "spreadsheet"), ("text", "archive"))
"""What is read from a folder: of the first group that it has. A README.txt beside JSON is about it, and no data."""
_ABOUT = re.compile(
    r"(dataset_infos?|dataset_dict|state|package(-lock)?|(\w+_)?config|metadata|manifest)\.json|cache-.*\.arrow|"
    r"(readme|licen[cs]e|notice|copying|authors|citation|change(log|s)|requirements|robots)\b.*\.txt|~\$.*",
    re.IGNORECASE,
)
"""Files that lie beside data, and are about it; and those that spreadsheets write while they are open."""


def files_of(path: Path, split: str | None) -> list[Path]:
    """The data files of a folder, sorted: saved Hugging Face data, or files of one form at any depth.

    Args:
        path: the folder.
        split: which split of it; None where it holds one.

    Raises:
        DataError: none, several splits and none is named, or several forms.
    """
    folder = path / split if split is not None and (path / split).is_dir() else path
    names = (found.relative_to(path) for found in folder.rglob("*") if found.is_file())
    return [path / name for name in data_in(path, names, split)]


def data_in(path: Place, files: Iterable[PurePath], split: str | None) -> list[PurePath]:
    """The same of a folder whose files are listed, by their paths in it."""
    if (path / "dataset_dict.json").is_file() and not split:
        splits = ", ".join(json.loads((path / "dataset_dict.json").read_text())["splits"])
        raise DataError(f"'{path}' has several splits: set 'split' to one of {splits}.")
    table = path.parent if path.name == "table" else path
    if (table / "refresh.json").is_file() and (table / "table" / "_delta_log").is_dir():
        raise DataError(
            f"'{path}' is a nightly table, whose files also contain old and held-back rows. Export the released "
            f"version, and use that directory: rayflow table {table} --export DIRECTORY."
        )
    files = list(files)
    if inside := next((name for name in files if "_delta_log" in name.parts), None):
        table = path / "/".join(inside.parts[: inside.parts.index("_delta_log")])
        raise DataError(
            f"'{path}' contains the Delta table '{table}', whose files also hold deleted rows. Name that table in "
            "path, or several tables in a mix."
        )
    own = split is not None and (path / split).is_dir()
    folder = PurePath(str(split) if own else "")
    names = [name.relative_to(folder) for name in files if name.is_relative_to(folder)]
    data = filter(is_data, names)
    if split and not own and not any(has_split_name(name) or is_of_split(name, split) for name in data):
        split = None  # it selects among the rows
    saved = sorted(name for name in names if len(name.parts) == 1 and name.match("data-*.arrow"))
    if saved and (own or not split):
        return [folder / name for name in saved]
    return [folder / name for name in data_among(names, path, None if own else split, is_of_one=own)]


def is_data(name: PurePath) -> bool:
    """Whether a file may hold rows, by its path in its folder."""
    is_hidden = any(part.startswith(".") for part in name.parts)
    return bool(form_of(name.name)) and not _ABOUT.fullmatch(name.name) and not is_hidden


def data_among(
    names: Iterable[PurePath], where: object, split: str | None, is_of_one: bool = False
) -> list[PurePath]:
    """Those of a folder's files that are its data, sorted; hidden folders, such as a download's cache, hold none.

    Args:
        names: all files, by their paths in the folder.
        where: the folder, for messages.
        split: see `files_of`.
        is_of_one: whether all are known to be of one split.

    Raises:
        DataError: see `files_of`.
    """
    known = sorted(filter(is_data, names))
    group = next((forms for forms in _IN_FOLDERS if any(form_of(name.name) in forms for name in known)), ())
    found = [name for name in known if form_of(name.name) in group]
    if split:
        found = [name for name in found if is_of_split(name, split)]
    elif not is_of_one:
        check_one_split(where, found)
    if not found:
        raise DataError(f"'{where}' contains no data" + (f" of split '{split}'." if split else "."))
    first: dict[str, PurePath] = {}
    for name in found:
        first.setdefault(form_of(name.name), name)
    if len(first) > 1:  # the same rows twice, or a file that is no data: nobody can tell which is meant
        named = ", ".join(f"{form} ('{name}')" for form, name in first.items())
        raise DataError(
            f"'{where}' contains files of several formats: {named}. Keep only one format there, or give the path "
            "of a file."
        )
    return found
