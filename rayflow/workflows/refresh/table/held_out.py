"""The prompts that decide a promotion. They stay out of the table, since training on them would inflate a win rate.

With daily files, `held-out/DATE.jsonl` keeps each day's held-out rows, and later gates use them too.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Iterable, Iterator

from rayflow.config import PromptSource
from rayflow.config.refresh import INITIAL_DAY, RefreshConfig, for_date
from rayflow.core.rows import Failure, Prompt
from rayflow.errors import DataError
from rayflow.sources.read import read
from rayflow.storage.artifact import fingerprint
from rayflow.storage.files import replacing, sha256_of
from rayflow.storage.paths import Place, names_in
from rayflow.workflows.refresh.corrections import with_first_template
from rayflow.workflows.refresh.days import Days, has_prompts, has_rows
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.deleted import DeletedRows, text_key
from rayflow.workflows.refresh.table.prompt_keys import PromptKeys
from rayflow.workflows.refresh.table.summaries import Summaries, Summary
from rayflow.workflows.refresh.todo import line, read_back, todo_source

HELD_OUT, DELETED = "in prompts.evaluation", "deleted from the table"


class Exclusions:
    """The held-out and the deleted prompts."""

    def __init__(self, config: RefreshConfig, folder: RefreshFolder) -> None:
        source, self._name, self._held_out = config.prompts.evaluation, config.prompts.train.name, set[str]()
        if config.refresh.promote is not None and source is not None:
            earlier = (each["text_keys"] for each in _summaries_of_days(folder).values())
            self._held_out = set(map(text_key, _usable(source))).union(*earlier)
        self._deleted = folder.deleted_keys()

    def identity(self, keeps_stored: bool) -> dict[str, list[str]]:
        """What decides which stored rows are excluded. With `keeps_stored`, no stored row is held out."""
        return {"held_out": [] if keeps_stored else sorted(self._held_out), "deleted": sorted(self._deleted)}

    def applied(self, rows: Iterable[Prompt | Failure], kept: Collection[str]) -> Iterator[Prompt | Failure]:
        """The rows, with a `Failure` in place of each excluded prompt. The ids in `kept` are never held out."""
        deleted = DeletedRows(self._deleted)
        for row in rows:
            if isinstance(row, Failure):
                yield row
            elif row in deleted:
                yield Failure(prompt_id=row.prompt_id, reason=DELETED, detail=self._name)
            elif self._held_out and row.prompt_id not in kept and text_key(row) in self._held_out:
                yield Failure(prompt_id=row.prompt_id, reason=HELD_OUT, detail=self._name)
            else:
                yield row


def store_held_out(config: RefreshConfig, folder: RefreshFolder, days: Days, table: PromptKeys) -> list[str]:
    """Keep the held-out rows of the days that a night reads, and of earlier days that have no copy yet.

    A prompt that is in the `table` has trained, and is skipped. Returns a warning for each unreadable file.
    """
    table.update()
    deleted, warnings = DeletedRows(folder.deleted_keys()), []
    uncopied = {INITIAL_DAY, *folder.finished_days()}.difference(stored_days(folder))
    configs = {day: with_first_template(config, folder, day) for day in uncopied} | days.configs
    folder.held_out.mkdir(exist_ok=True)
    for day, own in configs.items():
        source = for_date(own, day).prompts.evaluation
        assert source is not None
        try:
            if has_prompts(source):
                rows = table.without_stored(list(_usable(source)))
                write_rows(day_file(folder, day), (row for row in rows if row not in deleted))
            elif day in days.sources and source.name == days.sources[day].name:
                write_rows(day_file(folder, day), ())
        except DataError as error:
            warnings.append(f"The held-out rows of {day} cannot be read. {error}")
    _summaries_of_days(folder, store=True)
    return warnings


def with_held_out_pool(config: RefreshConfig, folder: RefreshFolder, version: int) -> RefreshConfig:
    """The configuration that evaluates a version's model on its day's held-out rows, and on earlier ones."""
    assert config.refresh.promote is not None
    discarded = {day for each in folder.discarded().values() for day in each["days"] if not folder.day(day)}
    last = max(record.date for record in folder.records() if record.version <= version)
    days = [day for day in stored_days(folder)[::-1] if day <= last and day not in discarded]
    if not days:
        return config
    rows = _pool(folder, days, config.refresh.promote.max_held_out)
    if not rows:
        return config
    return _with_source(config, "evaluation", rows, folder.pool(version))


def without_deleted(config: RefreshConfig, folder: RefreshFolder, version: int) -> RefreshConfig:
    """The configuration whose training copies no deleted row from the files of held-out prompts."""
    if not (keys := folder.deleted_keys()):
        return config
    deleted = DeletedRows(keys)
    for part in ("evaluation", "validation"):
        source = getattr(config.prompts, part)
        rows = list(_usable(source)) if source and has_rows(source) else []
        if any(row in deleted for row in rows):
            config = _with_source(
                config, part, [row for row in rows if row not in deleted], folder.pool(version)
            )
    return config


def _with_source(config: RefreshConfig, part: str, rows: list[Prompt], pool: Place) -> RefreshConfig:
    path = pool / f"held-out-{fingerprint({'rows': list(map(line, rows))})[:8]}.jsonl"
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        write_rows(path, rows)
    source = PromptSource.model_validate(todo_source(path))
    return config.model_copy(update={"prompts": config.prompts.model_copy(update={part: source})})


def stored_days(folder: RefreshFolder) -> list[str]:
    """In order."""
    return sorted(name.removesuffix(".jsonl") for name in names_in(folder.held_out) if name[0].isdigit())


def day_file(folder: RefreshFolder, day: str) -> Place:
    return folder.held_out / f"{day}.jsonl"


def write_rows(path: Place, rows: Iterable[Prompt]) -> None:
    with replacing(path) as pending, pending.open("w", encoding="utf-8") as file:
        file.writelines(map(line, rows))


def _usable(source: PromptSource) -> Iterator[Prompt]:
    return (row for row in read(source, Prompt) if isinstance(row, Prompt))


def _summaries_of_days(folder: RefreshFolder, store: bool = False) -> dict[str, Summary]:
    """By day, the `ids` and the `text_keys` of its held-out rows."""
    # A day's file can be rewritten, so its digest is part of the key.
    days = {f"{day} {sha256_of(day_file(folder, day))}": day for day in stored_days(folder)}

    def computed(paths: set[str]) -> Iterator[Summary]:
        for path in paths:
            rows = list(read_back(day_file(folder, days[path])))
            yield {"path": path, "ids": [row.prompt_id for row in rows], "text_keys": [*map(text_key, rows)]}

    summaries = Summaries(folder.summaries / "held-out.parquet")
    found = dict(zip(days.values(), summaries.of(days, computed), strict=True))
    if store:
        summaries.store()
    return found


def _pool(folder: RefreshFolder, days: list[str], bound: int) -> list[Prompt]:
    """The first day's rows, and at most `bound` of the others. A repeated prompt is taken from its first day."""
    summaries = _summaries_of_days(folder)
    ids = [*dict.fromkeys(key for day in days for key in summaries[day]["ids"])]
    # Half are the newest, so that a new topic counts at once. The others are a sample that changes slowly.
    num_newest = len(set(summaries[days[0]]["ids"])) + bound // 2
    chosen = ids[:num_newest] + heapq.nsmallest(bound - bound // 2, ids[num_newest:])
    rows, unread = dict[str, Prompt](), set(chosen)
    for day in days:
        # This is lazy, so a prompt that a file has twice is read only once.
        is_wanted = map(unread.__contains__, summaries[day]["ids"])
        for row in read_back(day_file(folder, day), is_wanted):
            rows[row.prompt_id] = row
            unread.remove(row.prompt_id)
    return [rows[key] for key in chosen]
