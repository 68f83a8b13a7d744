"""The local data files of a job: copied into its package, and named in its settings as the cluster will see them.

A refresh with `{date}` in a local path sends that day's data. With `missing: keep` it also sends the
`refresh.catch_up_days` days before it, so that skipped days are read.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from rayflow.config import PromptSource
from rayflow.config.walk import KeyedSettings, Keys, dotted
from rayflow.errors import DataError
from rayflow.sources.files.delta import delta_version
from rayflow.sources.files.hub import is_on_hub
from rayflow.sources.files.locate import data_files
from rayflow.storage.bundled import provided
from rayflow.storage.paths import Place, is_url

INPUTS = "inputs"
DAILY, DAY_DIGEST = "days-", "digest"
"""A source with a file for each day is stored as `days-NAME/DATE/FILE`, beside a file with the hash of its content."""
DATE = "{date}"


@dataclass
class Inputs:
    """Copies data files into a package.

    Attributes:
        folder: the package.
        store: where the cluster will have the copies.
        shared: directories that the cluster sees under the same path; files in them stay there.
        max_bytes: of all data together.
        sent: the local paths of what was copied.
        elsewhere: descriptions of the data that the cluster must reach by itself.
        warnings: about data that stays behind.
    """

    folder: Path
    store: Place
    shared: Sequence[str]
    max_bytes: int
    sent: list[str] = field(default_factory=list)
    elsewhere: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    size: int = 0
    _daily: dict[tuple[Path, str | None], str] = field(default_factory=dict)

    def add(self, keys: Keys, source: PromptSource, days: Sequence[str] = (), run_name: str = "") -> str:
        """Copy a source's data if it is local, and return its path on the cluster.

        Args:
            keys: of the setting.
            source: one file or directory, not a mix.
            days: what `{date}` stands for: the job's day, then earlier days that it may catch up on.
            run_name: keeps the daily files of different refreshes apart.

        Raises:
            DataError: the data is missing, or too large to send.
        """
        is_daily = bool(days) and DATE in source.path
        own = _of_day(source, days[0]) if is_daily else source
        if is_on_hub(own.path) or is_url(own.path):
            self.elsewhere.append(f"data {source.path}" + ("" if is_url(own.path) else " from the Hub"))
            return source.path
        path = _local(source)
        if any(path.is_relative_to(Path(each).expanduser().absolute()) for each in self.shared):
            self.elsewhere.append(f"data {path}")
            return str(path)
        if delta_version(own.path, own.revision):
            if is_daily:
                raise DataError(
                    f"'{own.path}' is in a Delta table. Put it where the nodes can read it, and pass --shared."
                )
            (copy,) = self._counted(keys, source)
            return self.add_files(copy, [copy])
        if not is_daily:
            return self.add_files(path, self._counted(keys, source))
        if (path, source.split) in self._daily:  # both sides of a split must keep one path
            return self._daily[path, source.split]
        directory = re.sub(r"[^\w.-]", "_", f"{DAILY}{run_name}-{dotted(keys[:-1])}")
        self._add_day(keys, own, directory, days[0])
        for day in (day for day in days[1:] if _local(_of_day(source, day)).exists()):
            try:
                self._add_day(keys, _of_day(source, day), directory, day)
            except DataError as error:
                self.warnings.append(
                    f"The data of {day} is not sent, so a skipped {day} stays unread. {error}"
                )
        return self._daily.setdefault((path, source.split), str(self.store / directory / DATE / path.name))

    def add_files(self, path: Path, files: Sequence[Path]) -> str:
        """Copy a file, or the data files of a directory, under the hash of their content; returns the new path.

        The directory's other files are not ours to send, and Ray would heed a .gitignore among them.
        """
        name = f"{_digest(path, files)}-{path.name}"
        self._copy(path, files, name)
        return str(self.store / name)

    def _add_day(self, keys: Keys, source: PromptSource, directory: str, day: str) -> None:
        path = _local(source)
        # Spark and Hive leave only markers in a partition without rows, which is an ordinary day.
        is_empty = path.is_dir() and all(each.name.startswith(("_", ".")) for each in path.iterdir())
        files = [] if is_empty else self._counted(keys, source)
        self._copy(path, files, f"{directory}/{day}/{path.name}")
        target = self.folder / INPUTS / directory / day
        if is_empty:
            (target / path.name).mkdir(parents=True)
            (target / path.name / "_SUCCESS").touch()
        (target / DAY_DIGEST).write_text(f"{_digest(path, files)} {path.name}", encoding="utf-8")

    def _counted(self, keys: Keys, source: PromptSource) -> list[Path]:
        try:
            files = [file.absolute() for file in data_files(source)]
        except DataError as error:
            raise DataError(
                f"{dotted(keys[:-1])}: {error} If only the cluster's nodes have it: --shared DIRECTORY."
            ) from None
        size = self.size + sum(file.stat().st_size for file in files)
        if size > self.max_bytes:
            raise DataError(
                f"{dotted(keys[:-1])}: with '{_local(source)}' the data is larger than {self.max_bytes >> 20} "
                "MiB, too much to send with a job. Put it on storage that the cluster's nodes can read, and "
                "pass --shared DIRECTORY."
            )
        self.size = size
        return files

    def _copy(self, path: Path, files: Sequence[Path], name: str) -> None:
        for file in files:
            target = self.folder / INPUTS / name / file.relative_to(path)  # of a single file, the name itself
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, target)
        self.sent.append(str(path))

    def add_templates(self, found: KeyedSettings, settings: dict[str, Any]) -> None:
        """Copy the judges' own templates, and change the settings; the name of a built-in template is no file."""
        for keys, value in found:
            if (
                keys[-1] == "template"
                and isinstance(value, str)
                and os.path.isfile(os.path.expanduser(value))
            ):
                path = Path(value).expanduser().absolute()
                set_setting(settings, keys, self.add_files(path, [path]))


def _of_day(source: PromptSource, day: str) -> PromptSource:
    return source.model_copy(update={"path": source.path.replace(DATE, day)})


def _local(source: PromptSource) -> Path:
    return provided(Path(source.path).expanduser()).absolute()


def _digest(path: Path, files: Sequence[Path]) -> str:
    digest = hashlib.sha256()
    for file in files:
        digest.update(f"{file.relative_to(path)}\0".encode())
        with file.open("rb") as opened:
            digest.update(hashlib.file_digest(opened, "sha256").digest())
    return digest.hexdigest()[:16]


def set_setting(settings: Any, keys: Keys, value: str) -> None:
    """Change a setting among JSON values."""
    *above, last = keys
    for key in above:
        settings = settings[key]
    settings[last] = value
