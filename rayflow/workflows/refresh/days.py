"""Which days' data a night reads: its own, and with `missing: keep` and `{date}` that of the days that are not done."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from datetime import date, timedelta
from typing import Any

from rayflow.config import PromptSource
from rayflow.config.refresh import INITIAL_DAY, RefreshConfig, for_date
from rayflow.core.rows import Prompt
from rayflow.errors import DataError
from rayflow.pipeline.method import Method
from rayflow.sources.base import OTHER_SPLIT
from rayflow.sources.files.delta import delta_version, log_state
from rayflow.sources.files.hub import is_on_hub
from rayflow.sources.files.locate import data_files, read_rows
from rayflow.sources.read import datasets_of, read
from rayflow.storage.paths import Place, as_place, names_in
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.corrections import has_changed, stamp_of, with_first_template
from rayflow.workflows.refresh.folder import RefreshFolder

_RECENT_ENTRIES = 100


@dataclass(frozen=True)
class Days:
    """The data of a night.

    Attributes:
        sources: by day, the newest first. An empty day has none.
        skipped: the earlier days that the night catches up on, in order; empty ones too.
        per_day: whether every day has data of its own, which adds to the table.
        warnings: about days whose data stays unread, or has changed since it was read.
        stamps: by day, see `stamp_of`.
        configs: by day, the configuration that it is read with.
        undated_tasks: those of a mix's datasets without `{date}`.
    """

    sources: dict[str, PromptSource]
    skipped: tuple[str, ...] = ()
    per_day: bool = False
    warnings: tuple[str, ...] = ()
    stamps: dict[str, dict[str, Any]] = field(default_factory=dict)
    configs: dict[str, RefreshConfig] = field(default_factory=dict)
    undated_tasks: frozenset[str] = frozenset()


def days_to_read(
    config: RefreshConfig, day: str, folder: RefreshFolder, catch_up: bool = True, recompute: bool = False
) -> Days:
    """What the night of a day reads; `config` still has `{date}` in its paths.

    Raises:
        DataError: the day's own data is missing.
    """
    own = for_date(config, day).prompts.train
    _check_arrived(config.prompts.train, own, day)
    is_as_before = config.refresh.missing == "keep" and not recompute
    configs = {day: with_first_template(config, folder, day) if is_as_before else config}
    stamps = {day: stamp_of(configs[day], day)}  # before the rows: a file that grows meanwhile is read again
    if config.refresh.missing != "keep":
        return Days({day: own}, stamps=stamps, configs=configs)
    sources = {day: found} if (found := _with_rows(for_date(configs[day], day).prompts.train)) else {}
    daily = {part.task for part in datasets_of(own) if part not in datasets_of(config.prompts.train)}
    undated = frozenset(part.task for part in datasets_of(own) if part.task and part.task not in daily)
    if own == config.prompts.train or not catch_up:
        return Days(
            sources,
            per_day=own != config.prompts.train,
            stamps=stamps,
            configs=configs,
            undated_tasks=undated,
        )
    skipped, absent, warnings = [], [], []
    on_hub = any(is_on_hub(part.path) for part in _leaves(own))
    last = max((each for each in folder.finished_days() if each < day), default=day)
    for earlier in _open_days(config, folder, day):
        source = for_date(config, earlier).prompts.train
        new = [part for part in _leaves(source) if part not in _leaves(own)]
        if not any(_exists(part, on_hub or earlier == INITIAL_DAY) for part in new):
            if earlier == INITIAL_DAY:
                raise DataError(
                    f"refresh.initial_data: '{source.path}' does not exist. Correct it, or remove it."
                )
            absent += [earlier] if earlier > last else []
            continue
        as_before = with_first_template(config, folder, earlier)
        stamps[earlier] = stamp_of(as_before, earlier)
        try:
            found = _checked(_with_rows(for_date(as_before, earlier).prompts.train), Method(config).prompts)
        except DataError as error:
            warnings.append(
                f"{listed([earlier])} was skipped, and its data cannot be read; the next refresh retries it. {error}"
            )
            continue
        sources |= {earlier: found} if found else {}
        configs[earlier] = as_before
        skipped.append(earlier)
    if grown := [each for each in (*skipped[::-1], day) if has_changed(config, folder, each)]:
        warnings.append(f"The data of {listed(grown)} has changed since its refresh, and is read again.")
    if emptied := [each for each in grown if each not in sources and folder.day_ids(each) and not recompute]:
        warnings.append(
            f"The data of {listed(emptied)} is now empty. Its rows stay, unless you run --recompute."
        )
    if absent:
        warnings.append(f"No refresh has succeeded for {listed(absent[::-1])}, and there is no data for it.")
    first = _before(day, config.refresh.catch_up_days)
    if last < _before(first, 1):
        warnings.append(
            f"The days after {last} and before {first} were skipped, and refresh.catch_up_days does not reach them. "
            "Raise it, or run each with --date."
        )
    return Days(sources, tuple(reversed(skipped)), True, tuple(warnings), stamps, configs, undated)


def config_of_day(config: RefreshConfig, day: str) -> RefreshConfig:
    """`for_date`. Where daily data has no held-out prompt on that day, the latest day's held-out prompts are used."""
    dated, held_out = for_date(config, day), {}
    for name in ("validation", "evaluation"):
        if getattr(dated.prompts, name) == getattr(config.prompts, name):
            continue
        for each in (*(_before(day, back) for back in range(config.refresh.catch_up_days + 1)), INITIAL_DAY):
            source = getattr(for_date(config, each).prompts, name)
            if has_prompts(source):
                held_out[name] = source
                break
    return dated.model_copy(update={"prompts": dated.prompts.model_copy(update=held_out)})


def has_rows(source: PromptSource) -> bool:
    """Whether its files exist, and are not empty."""
    return all(_exists(part, on_hub=False) for part in _leaves(source)) and _with_rows(source) is not None


def has_prompts(source: PromptSource) -> bool:
    """Whether its files exist, and have a usable row."""
    return has_rows(source) and any(isinstance(row, Prompt) for row in read(source, Prompt))


def _check_arrived(undated: PromptSource, own: PromptSource, day: str) -> None:
    """The general message for a missing file would suggest the file of another day."""
    for part in _leaves(own):
        if part in _leaves(undated) or is_on_hub(part.path):
            continue
        if not _exists(part, on_hub=False):
            raise DataError(
                f"Data file '{as_place(part.path).expanduser().absolute()}' does not exist. Run the refresh for {day} "
                "again when its data has arrived, or correct prompts.train.path."
            )


def listed(days: list[str] | tuple[str, ...]) -> str:
    """Some days within a sentence."""
    days = ["refresh.initial_data" if each == INITIAL_DAY else each for each in days]
    return ", ".join(days) if len(days) <= 5 else f"{len(days)} days from {days[0]} to {days[-1]}"


def _open_days(config: RefreshConfig, folder: RefreshFolder, day: str) -> list[str]:
    """The days since the table's first night that are not done, and corrected days of any age. The newest is first."""
    nights = {entry.date for entry in history.entries(folder, _RECENT_ENTRIES) if entry.date}
    first = min({day, *nights, *folder.finished_days(), *(name[:10] for name in names_in(folder.attempts))})
    discarded = {each for discard in folder.discarded().values() for each in discard["days"]}
    candidates = (_before(day, back) for back in range(1, config.refresh.catch_up_days + 1))
    initial = [INITIAL_DAY] if config.refresh.initial_data else []
    days = {
        each
        for each in (*(each for each in candidates if each >= first), *initial)
        if folder.day(each) is None
    }
    earlier = (each for each in (*folder.finished_days(), *initial) if each < day)
    days |= {each for each in earlier if has_changed(config, folder, each)}
    dropped = {each for each in days & discarded if each != INITIAL_DAY and folder.day(each) is None}
    return sorted(days - dropped, reverse=True)


def _before(day: str, days: int) -> str:
    return (date.fromisoformat(day) - timedelta(days=days)).isoformat()


def _leaves(source: PromptSource) -> list[PromptSource]:
    return [leaf for part in source.mix for leaf in _leaves(part)] if source.mix else [source]


def _exists(source: PromptSource, on_hub: bool) -> bool:
    """Only where today's data is on the Hub is the Hub asked: "days/2026-11-20" may be a directory or an id."""
    if not (on_hub and is_on_hub(source.path)):
        # With column mapping, a partition has no directory.
        delta = delta_version(source.path, source.revision)
        return bool(delta and log_state(delta)) or as_place(source.path).expanduser().exists()
    try:
        return bool(data_files(source))
    except DataError:
        return False


def _with_rows(source: PromptSource) -> PromptSource | None:
    """The source; None if it is there and holds no row. Rows that cannot be used are rows, and an error later."""
    if not any(map(_has_rows, _leaves(source))):
        return None
    is_outside = (not isinstance(row, Prompt) and row.reason == OTHER_SPLIT for row in read(source, Prompt))
    return None if source.hash_range is not None and all(is_outside) else source


def _has_rows(source: PromptSource) -> bool:
    place = as_place(source.path).expanduser()
    is_plain = not is_on_hub(source.path) and not delta_version(source.path, source.revision)
    if is_plain and place.is_dir() and _holds_only_markers(place):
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
