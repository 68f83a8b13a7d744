"""Which days' data a night reads: its own, and with `missing: keep` and `{date}` that of the days that are not done."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from datetime import date, timedelta

from rayflow.config import PromptSource
from rayflow.config.refresh import RefreshConfig, for_date
from rayflow.core.rows import GivenPrompt, Prompt
from rayflow.errors import DataError
from rayflow.refresh import history
from rayflow.refresh.folder import RefreshFolder
from rayflow.sources.files.hub import is_on_hub
from rayflow.sources.files.locate import data_files, read_rows
from rayflow.sources.read import datasets_of, read
from rayflow.storage.paths import Place, as_place, names_in

_RECENT_ENTRIES = 100


@dataclass(frozen=True)
class Days:
    """The data of a night.

    Attributes:
        sources: by day, the newest first. An empty day has none.
        skipped: the earlier days that the night catches up on, in order; empty ones too.
        per_day: whether every day has data of its own, which adds to the table.
        warnings: about days whose data stays unread, or has changed since it was read.
        sizes: by day, the bytes of its own data.
        undated_tasks: those of a mix's datasets without `{date}`.
    """

    sources: dict[str, PromptSource]
    skipped: tuple[str, ...] = ()
    per_day: bool = False
    warnings: tuple[str, ...] = ()
    sizes: dict[str, int | None] = field(default_factory=dict)
    undated_tasks: frozenset[str] = frozenset()


def days_to_read(config: RefreshConfig, day: str, folder: RefreshFolder, catch_up: bool = True) -> Days:
    """What the night of a day reads; `config` still has `{date}` in its paths.

    Raises:
        DataError: the day's own data is missing.
    """
    own = for_date(config, day).prompts.train
    _check_arrived(config.prompts.train, own, day)
    if config.refresh.missing != "keep":
        return Days({day: own})
    sizes = {day: _size(config, day)}  # before the rows: a file that grows meanwhile is read again
    sources = {day: found} if (found := _with_rows(own)) else {}
    daily = {part.task for part in datasets_of(own) if part not in datasets_of(config.prompts.train)}
    undated = frozenset(part.task for part in datasets_of(own) if part.task and part.task not in daily)
    if own == config.prompts.train or not catch_up:
        return Days(sources, per_day=own != config.prompts.train, sizes=sizes, undated_tasks=undated)
    skipped, absent, warnings = [], [], []
    on_hub = any(is_on_hub(part.path) for part in _leaves(own))
    last = max((each for each in folder.finished_days() if each < day), default=day)
    for earlier in _open_days(config, folder, day):
        source = for_date(config, earlier).prompts.train
        new = [part for part in _leaves(source) if part not in _leaves(own)]
        if not any(_exists(part, on_hub) for part in new):
            absent += [earlier] if earlier > last else []
            continue
        sizes[earlier] = _size(config, earlier)
        try:
            found = _checked(_with_rows(source), GivenPrompt if config.source == "given" else Prompt)
        except DataError as error:
            warnings.append(
                f"{earlier} was skipped, and its data cannot be read; the next refresh retries it. {error}"
            )
            continue
        sources |= {earlier: found} if found else {}
        skipped.append(earlier)
    if grown := [each for each in (*skipped[::-1], day) if has_changed(config, folder, each)]:
        warnings.append(f"The data of {listed(grown)} has changed since its refresh, and is read again.")
    if absent:
        warnings.append(f"No refresh has run for {listed(absent[::-1])}, and there is no data for it.")
    first = _before(day, config.refresh.catch_up_days)
    if last < _before(first, 1):
        warnings.append(
            f"The days after {last} and before {first} were skipped, and refresh.catch_up_days does not reach them. "
            "Raise it, or run each with --date."
        )
    return Days(sources, tuple(reversed(skipped)), True, tuple(warnings), sizes, undated)


def config_of_day(config: RefreshConfig, day: str) -> RefreshConfig:
    """`for_date`. Where daily data has no held-out prompt on that day, the latest day's held-out prompts are used."""
    dated, held_out = for_date(config, day), {}
    for name in ("validation", "evaluation"):
        if getattr(dated.prompts, name) == getattr(config.prompts, name):
            continue
        for back in range(config.refresh.catch_up_days + 1):
            source = getattr(for_date(config, _before(day, back)).prompts, name)
            if _has_prompts(source):
                held_out[name] = source
                break
    return dated.model_copy(update={"prompts": dated.prompts.model_copy(update=held_out)})


def _has_prompts(source: PromptSource) -> bool:
    if not all(_exists(part, on_hub=False) for part in _leaves(source)) or _with_rows(source) is None:
        return False
    return any(isinstance(row, Prompt) for row in read(source, Prompt))


def has_changed(config: RefreshConfig, folder: RefreshFolder, day: str) -> bool:
    """Whether a finished day's own data has another size now, as a file does that was still being written."""
    stored = folder.day_size(day)
    return stored is not None and _size(config, day) not in (None, stored)


def _size(config: RefreshConfig, day: str) -> int | None:
    """None unless days add to the table with data of their own, which is there. Nothing is downloaded."""
    parts = [part for part in _leaves(for_date(config, day).prompts.train) if not is_on_hub(part.path)]
    places = [as_place(part.path).expanduser() for part in parts if part not in _leaves(config.prompts.train)]
    if config.refresh.missing != "keep" or not places or not all(place.exists() for place in places):
        return None
    return sum(map(_bytes_in, places))


def _bytes_in(place: Place) -> int:
    if not place.is_dir():
        return place.stat().st_size
    return sum(_bytes_in(place / name) for name in names_in(place) if not name.startswith(("_", ".")))


def _check_arrived(undated: PromptSource, own: PromptSource, day: str) -> None:
    """The general message for a missing file would suggest the file of another day."""
    for part in _leaves(own):
        if part in _leaves(undated) or is_on_hub(part.path):
            continue
        if not (place := as_place(part.path).expanduser()).exists():
            raise DataError(
                f"Data file '{place.absolute()}' does not exist. Run the refresh for {day} again when its data "
                "has arrived, or correct prompts.train.path."
            )


def listed(days: list[str] | tuple[str, ...]) -> str:
    """Some days within a sentence."""
    return ", ".join(days) if len(days) <= 5 else f"{len(days)} days from {days[0]} to {days[-1]}"


def _open_days(config: RefreshConfig, folder: RefreshFolder, day: str) -> list[str]:
    """The days since the table's first night that are neither done nor discarded, the newest first."""
    nights = {entry.date for entry in history.entries(folder, _RECENT_ENTRIES) if entry.date}
    first = min({day, *nights, *folder.finished_days(), *(name[:10] for name in names_in(folder.attempts))})
    discarded = {each for discard in folder.discarded().values() for each in discard["days"]}
    candidates = (_before(day, back) for back in range(1, config.refresh.catch_up_days + 1))
    return [
        each
        for each in candidates
        if each >= first
        and each not in discarded
        and (folder.day(each) is None or has_changed(config, folder, each))
    ]


def _before(day: str, days: int) -> str:
    return (date.fromisoformat(day) - timedelta(days=days)).isoformat()


def _leaves(source: PromptSource) -> list[PromptSource]:
    return [leaf for part in source.mix for leaf in _leaves(part)] if source.mix else [source]


def _exists(source: PromptSource, on_hub: bool) -> bool:
    """Only where today's data is on the Hub is the Hub asked: "days/2026-11-20" may be a directory or an id."""
    if not (on_hub and is_on_hub(source.path)):
        return as_place(source.path).expanduser().exists()
    try:
        return bool(data_files(source))
    except DataError:
        return False


def _with_rows(source: PromptSource) -> PromptSource | None:
    """The source; None if it is there and holds no row. Rows that cannot be used are rows, and an error later."""
    return source if any(map(_has_rows, _leaves(source))) else None


def _has_rows(source: PromptSource) -> bool:
    place = as_place(source.path).expanduser()
    if not is_on_hub(source.path) and place.is_dir() and _holds_only_markers(place):
        return False
    if all(path.stat().st_size == 0 for path in data_files(source)):
        return False
    return next(read_rows(source), None) is not None


def _holds_only_markers(directory: Place) -> bool:
    """Spark and Hive leave `_SUCCESS` and hidden checksums in the directory of a partition without rows."""
    return all(name.startswith(("_", ".")) for name in names_in(directory))


def _checked(source: PromptSource | None, record: type[Prompt]) -> PromptSource | None:
    """Read to its end now, so that a damaged file of another day does not fail this night.

    Raises:
        DataError: a file cannot be read, or has no usable row.
    """
    if source is not None:
        for part in datasets_of(source):
            usable = deque((row for row in read(part, record) if isinstance(row, Prompt)), maxlen=1)
            if not usable and _has_rows(part):
                raise DataError(f"{part.name} holds no usable prompt.")
    return source
