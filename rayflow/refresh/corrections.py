"""Whether the files of a finished day have changed since a refresh read them."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Any

from rayflow.config import PromptSource
from rayflow.config.refresh import RefreshConfig, for_date
from rayflow.refresh.folder import RefreshFolder
from rayflow.sources.files.hub import is_on_hub
from rayflow.sources.read import datasets_of
from rayflow.storage.artifact import fingerprint
from rayflow.storage.bucket.path import Entry
from rayflow.storage.paths import Place, as_place, local, names_in


def stamp_of(config: RefreshConfig, day: str) -> dict[str, Any]:
    """What a day's record keeps of its files; empty unless the day has files of its own."""
    files = _files(config, day)
    if files is None:
        return {}
    return {"stat": _stat(files), "digest": _digest(files), "template": config.prompts.train.prompt_template}


def has_changed(config: RefreshConfig, folder: RefreshFolder, day: str) -> bool:
    """A deleted file is no change. Only files with another size or modification time are hashed."""
    record = folder.day_record(day)
    if not record or (config.refresh.missing == "drop" and day != folder.last_day):
        return False
    if (files := _files(config, day)) is None:
        return False
    if "digest" in record:
        return _stat(files) != record["stat"] and _digest(files) != record["digest"]
    if "size" not in record:
        return False
    # Before 0.6.0, a record had only the size of the training data.
    stats = [
        each.stat() for each in _daily_files(config.prompts.train, for_date(config, day).prompts.train) or ()
    ]
    is_later = any(each.st_mtime > record["finished"] for each in stats)
    return is_later or sum(each.st_size for each in stats) != record["size"]


def with_first_template(config: RefreshConfig, folder: RefreshFolder, day: str) -> RefreshConfig:
    """With the `prompt_template` that a day was read with. Another one would move its rows across the split."""
    current = config.prompts.train.prompt_template
    first = {"prompt_template": folder.day_record(day).get("template", current)}
    sources = {
        name: source.model_copy(update=first)
        for name, source in config.prompts
        if isinstance(source, PromptSource) and source.prompt_template == current
    }
    return config.model_copy(update={"prompts": config.prompts.model_copy(update=sources)})


def _files(config: RefreshConfig, day: str) -> list[Place] | None:
    undated, dated = config.prompts, for_date(config, day).prompts
    files = _daily_files(undated.train, dated.train)
    if files is None or undated.evaluation is None or dated.evaluation is None:
        return files
    return list(dict.fromkeys([*files, *(_daily_files(undated.evaluation, dated.evaluation) or ())]))


def _daily_files(undated: PromptSource, dated: PromptSource) -> list[Place] | None:
    fixed = {part.path for part in datasets_of(undated)}
    paths = [part.path for part in datasets_of(dated) if part.path not in fixed and not is_on_hub(part.path)]
    places = [as_place(path).expanduser() for path in paths]
    if not places or not all(place.exists() for place in places):
        return None
    return [file for place in places for file in _files_in(place)]


def _files_in(place: Place) -> Iterator[Place]:
    if place.is_file():
        yield place
        return
    for name in sorted(names_in(place)):
        if not name.startswith(("_", ".")):
            yield from _files_in(place / name)


def _stat(files: list[Place]) -> str:
    # `cp -p` and rsync can restore a modification time, but not a disk's time of the last status change.
    stats = (each.stat() for each in files)
    return fingerprint(
        {
            "files": [
                [s.st_size, s.st_mtime_ns, s.e_tag if isinstance(s, Entry) else s.st_ctime_ns] for s in stats
            ]
        }
    )


def _digest(files: list[Place]) -> str:
    digest = hashlib.sha256()
    for place in files:
        with local(place).open("rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()[:16]
