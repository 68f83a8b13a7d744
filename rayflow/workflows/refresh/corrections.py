"""Whether the files of a finished day have changed since a refresh read them."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Any

from rayflow.config import PromptSource
from rayflow.config.refresh import RefreshConfig, for_date
from rayflow.migrate.days import has_changed_without_digest, is_stamped_by_log
from rayflow.sources.files.delta import DeltaVersion, delta_version, log_state, snapshot
from rayflow.sources.files.hub import is_on_hub
from rayflow.sources.files.readers import values_of
from rayflow.sources.metadata import json_text
from rayflow.sources.read import datasets_of
from rayflow.storage.artifact import fingerprint
from rayflow.storage.bucket.path import Entry
from rayflow.storage.paths import Place, as_place, local, names_in
from rayflow.workflows.refresh.folder import RefreshFolder


def stamp_of(config: RefreshConfig, day: str) -> dict[str, Any]:
    """What a day's record keeps of its files; empty unless the day has files of its own."""
    data = _data(config, day)
    if data is None:
        return {}
    stamp = {"stat": _stat(data), "digest": _digest(data), "template": config.prompts.train.prompt_template}
    return stamp | ({"by_log": True} if any(isinstance(each, DeltaVersion) for each in data) else {})


def has_changed(config: RefreshConfig, folder: RefreshFolder, day: str) -> bool:
    """A deleted file is no change. Only files with another size or modification time are hashed."""
    record = folder.day_record(day)
    if not record or (config.refresh.missing == "drop" and day != folder.last_day):
        return False
    if (files := _data(config, day, by_log=is_stamped_by_log(record))) is None:
        return False
    if "digest" in record:
        return _stat(files) != record["stat"] and _digest(files) != record["digest"]
    trained = _daily_data(config.prompts.train, for_date(config, day).prompts.train, by_log=False) or ()
    return has_changed_without_digest(
        record, [each for each in trained if not isinstance(each, DeltaVersion)]
    )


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


def _data(config: RefreshConfig, day: str, by_log: bool = True) -> list[Place | DeltaVersion] | None:
    undated, dated = config.prompts, for_date(config, day).prompts
    files = _daily_data(undated.train, dated.train, by_log)
    if files is None or undated.evaluation is None or dated.evaluation is None:
        return files
    return list(dict.fromkeys([*files, *(_daily_data(undated.evaluation, dated.evaluation, by_log) or ())]))


def _daily_data(
    undated: PromptSource, dated: PromptSource, by_log: bool
) -> list[Place | DeltaVersion] | None:
    fixed = {part.path for part in datasets_of(undated)}
    parts = [part for part in datasets_of(dated) if part.path not in fixed and not is_on_hub(part.path)]
    found: list[Place | DeltaVersion] = []
    for part in parts:
        if by_log and (delta := delta_version(part.path, part.revision)):
            found.append(delta)
        elif (place := as_place(part.path).expanduser()).exists():
            found += _files_in(place)
        else:
            return None
    return found if parts else None


def _files_in(place: Place) -> Iterator[Place]:
    if place.is_file():
        yield place
        return
    for name in sorted(names_in(place)):
        if not name.startswith(("_", ".")):
            yield from _files_in(place / name)


def _stat(data: list[Place | DeltaVersion]) -> str:
    def state(each: Place | DeltaVersion) -> list[Any]:
        if isinstance(each, DeltaVersion):
            return log_state(each)
        # `cp -p` and rsync can restore a modification time, but not a disk's time of the last status change.
        stat = each.stat()
        return [stat.st_size, stat.st_mtime_ns, stat.e_tag if isinstance(stat, Entry) else stat.st_ctime_ns]

    return fingerprint({"files": list(map(state, data))})


def _digest(data: list[Place | DeltaVersion]) -> str:
    digest = hashlib.sha256()
    for each in data:
        if isinstance(each, DeltaVersion):
            # A sum over the rows, since a compaction changes their files and their order.
            rows = (json_text(row).encode(errors="replace") for _, row in values_of(snapshot(each)))
            digest.update(str(sum(int.from_bytes(hashlib.sha256(row).digest()) for row in rows)).encode())
            continue
        with local(each).open("rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()[:16]
