"""What a refresh has to do: which prompts are computed, which rows stay, and why.

An attempt at a date is planned (plan.json), computed (run/, a run of the pipeline), written (one entry of the
table's log), judged and promoted, and then done (done.json). Killed at any moment it is taken up again by the
next call for the same date, unless the configuration has changed so that its rows would be others.

The plan is decided once, written down in the attempt's folder, and then only carried out, so that a refresh
that is resumed after a kill does the same work even if the data files have grown meanwhile.

    checked.txt    ids of the stored rows that were checked, unless all were. The others stay as they are
    carried.txt    ids of the checked rows that stay as they are
    restored.txt   ids of rows that come back from the promoted version, where a later one had replaced them
    todo.jsonl     prompts to compute
    pending.txt    "id day" of every prompt whose row is not promoted, with the day on which it was first computed
    days.txt       "id day" of every row of the daily files that were read
    dropped.jsonl  prompts that were left out, with reasons
    plan.json      identity, counts and a fingerprint of the filters that all rows have passed; written last
"""

from __future__ import annotations

import json
import sys
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field
from itertools import chain, islice
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from rayflow.config import PromptSource
from rayflow.config.refresh import RefreshConfig
from rayflow.core.rows import SOURCE_COLUMN, Example, Failure, Prompt
from rayflow.errors import DataError
from rayflow.pipeline.method import Method
from rayflow.plans.benchmarks import training_source
from rayflow.sources.dedup import Deduplicator
from rayflow.sources.given import EVERY_DAY, UNTIL, dated, grouped, without_days
from rayflow.sources.read import deduplicator, read
from rayflow.storage.artifact import differences, fingerprint
from rayflow.storage.files import read_json, replacing, write_json
from rayflow.storage.paths import Place, delete
from rayflow.workflows.refresh.days import Days
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.day_rows import DayRows
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.examples import as_prompt
from rayflow.workflows.refresh.table.held_out import Exclusions
from rayflow.workflows.refresh.table.known_rows import (
    KnownRow,
    is_outdated,
    known_rows,
    oldest_off_policy,
)
from rayflow.workflows.refresh.table.prompt_keys import PromptKeys
from rayflow.workflows.refresh.table.recipe import (
    Recipe,
    columns_digest,
    content_of,
    needs_of_reward,
    recipe_of,
)
from rayflow.workflows.refresh.table.tallies import Tallies
from rayflow.workflows.refresh.todo import line, read_back

NEW, HELD_BACK, ROLLED_BACK, RECOMPUTE = "new", "held back", "rolled back", "recompute"
TODO, PENDING = "todo.jsonl", "pending.txt"
DAYS, CHECKED = "days.txt", "checked.txt"
EARLIER = "earlier-policies.json"
FILES = ("carried.txt", "restored.txt", TODO, PENDING, DAYS, "dropped.jsonl")
"""What a decision is written to, beside plan.json; only TODO, PENDING and DAYS are read once its attempt is done."""
_MAX_ANNOUNCED, _MAX_ANNOUNCED_CHARACTERS = 5_000, 5_000_000
"""Of new prompts whose shingles are held in memory: about 100 MB."""


@dataclass(frozen=True)
class Base:
    """What a refresh starts from (see `base.base_of`).

    Attributes:
        table: the table.
        head: its newest version; None before there is a table.
        latest: the promoted one; None before the first promotion.
        maker: the attempt that wrote the newest version which a refresh wrote. Prompts of its `todo` that the version
            lacks have failed. None before the first refresh.
        unjudged: the attempt that wrote the head, unless the gate held that back. Of the rows that are not promoted,
            only this attempt's are carried over.
        undone: other unpromoted or rolled back versions whose prompts are still owed, the newest first.
        discarded: by prompt id, the newest version at the time when the prompt was discarded.
        reusable: the versions whose responses may be scored again instead of being sampled anew.
        is_suspect: whether the last attempts' responses were rejected, so that their runs' are not reused either.
        rescores: whether the head was held back and its responses are to be reused.
    """

    table: PreferenceTable
    head: int | None = None
    latest: int | None = None
    maker: Attempt | None = None
    unjudged: str | None = None
    undone: tuple[int, ...] = ()
    discarded: Mapping[str, int] = field(default_factory=dict)
    reusable: tuple[int, ...] = ()
    is_suspect: bool = False
    rescores: bool = False

    def is_discarded(self, prompt_id: str, version: int) -> bool:
        """Whether a prompt of an unpromoted version is dropped. Data that has brought it again since then counts."""
        return version <= self.discarded.get(prompt_id, -1)


@dataclass(frozen=True)
class Request:
    """What a night asks of the table.

    Attributes:
        date: its day, ISO.
        days: the data to read.
        recompute: compute the day's rows again, although they are up to date.
        earlier_policies: models that were in service before, as in `Recipe.identity`. Their rows stay.
        resample: the fraction of the table to sample again, among those rows.
        pools_held_out: see `RefreshConfig`. A stored row then stays, and is not held out.
    """

    date: str
    days: Days
    recompute: bool = False
    earlier_policies: frozenset[str] = frozenset()
    resample: float = 0.0
    pools_held_out: bool = False

    @property
    def replaced_days(self) -> list[str]:
        """The days whose files replace their stored rows. Log rotation may empty a file, so that takes `recompute`."""
        return (
            sorted({*self.days.sources, *([self.date] if self.recompute else [])})
            if self.days.per_day
            else []
        )


class Changes:
    """Sorts prompts into what becomes of them, and writes that down.

    Args:
        config: what was asked for.
        recipe: of today.
        base: what is there.
        request: the night's.
        folder: the attempt's.
    """

    def __init__(
        self, config: RefreshConfig, recipe: Recipe, base: Base, request: Request, folder: Place
    ) -> None:
        self._config = config
        self._base = base
        self._request = request
        self._folder = folder
        self._columns = needs_of_reward(config).columns
        self._root = RefreshFolder(config.root)
        self._day_rows = DayRows(self._root, base.maker.day_ids(request.replaced_days) if base.maker else {})
        self._exclusions = Exclusions(config, self._root)
        filters = self._exclusions.identity(request.pools_held_out)
        self._filters = fingerprint(filters | {"dedup": config.selects and config.refresh.dedup.identity()})
        table, earlier = base.table, request.earlier_policies
        self._is_head_of_maker = base.maker is not None and table.written(base.maker.name) == base.head
        self._resampled = oldest_off_policy(table, base.latest, recipe, earlier, request.resample)
        self._num_rows = table.num_rows(base.head) if base.head else 0
        self._touched = self._touched_rows(base.head or 0) if self._has_checked_rows(recipe) else None
        self._head = self._promoted = known_rows(
            table, base.head, recipe, self._columns, earlier, self._touched
        )
        if base.latest != base.head:
            self._promoted = known_rows(table, base.latest, recipe, self._columns, earlier, self._touched)
        self._first_days = base.maker.pending() if base.maker and base.latest != base.head else {}
        self._own_ids: set[str] = set()
        self._undone_ids: set[str] = set()
        self._kept: set[str] = set()
        self._todo: Counter[str] = Counter()
        self._dropped: Counter[str] = Counter()
        self._totals = Counter(carried=0 if self._touched is None else self._num_rows - len(self._head))

    def write(self, identity: dict[str, Any], settings: dict[str, Any]) -> dict[str, Any]:
        """Decide, and write the files; returns what plan.json holds.

        Args:
            identity: what the decision follows from, by which a resumed attempt is recognised.
            settings: what each part of the recipe is made of, for the version's record.

        Raises:
            DataError: the data holds no usable prompt.
        """
        with ExitStack() as stack:
            files = {
                Path(name).stem: stack.enter_context(
                    stack.enter_context(replacing(self._folder / name)).open("w", encoding="utf-8")
                )
                for name in FILES
            }
            dedup = stack.enter_context(deduplicator(self._config.prompts.train, self._config.refresh.dedup))
            kept = self._head.keys() | self._promoted.keys() if self._request.pools_held_out else ()
            items = self._exclusions.applied(self._prompts(), kept)
            for item in self._announced(items, dedup) if self._config.selects and self._head else items:
                failure = item if isinstance(item, Failure) else None
                # A dataset may have several answers or pairs for one prompt.
                if isinstance(item, Prompt) and self._config.selects:
                    failure = dedup.check(item, self._is_stored(item))
                if failure is not None:
                    self._dropped[failure.reason] += 1
                    files["dropped"].write(json.dumps(asdict(failure), ensure_ascii=False) + "\n")
                    continue
                assert isinstance(item, Prompt)
                where = self._place(item)
                files[where].write(line(item) if where == "todo" else f"{item.prompt_id}\n")
                if (first_day := self._first_day(item.prompt_id, where)) is not None:
                    files["pending"].write(f"{item.prompt_id} {first_day}\n")
                self._totals[where] += 1
                self._kept.add(item.prompt_id)
            files["days"].writelines(self._day_rows.lines())
        if self._touched is not None:
            with replacing(self._folder / CHECKED) as path:
                path.write_text("".join(f"{key}\n" for key in self._head), encoding="utf-8")
        if not (self._kept or self._totals["carried"]) and self._request.days.sources:
            raise DataError(
                f"{self._config.prompts.train.name} holds no usable prompt: {dict(self._dropped)}."
            )
        data: dict[str, Any] = {"identity": identity, "settings": settings, "counts": self._counts()}
        data["days"] = [*self._request.days.skipped, self._request.date]
        data["stamps"], data["replaced_days"] = self._request.days.stamps, self._request.replaced_days
        data["filters"] = self._filters
        write_json(self._folder / "plan.json", data)
        return data

    def _has_checked_rows(self, recipe: Recipe) -> bool:
        """Whether the stored rows have passed tonight's filters and recipe, so that most need not be read."""
        base = self._base
        if self._config.refresh.missing != "keep" or base.undone or not self._is_head_of_maker:
            return False
        assert base.maker is not None and base.head is not None
        if (base.maker.plan or {}).get("filters") != self._filters:
            return False
        recipes = {each.recipe for each in Tallies(self._root).of(base.head)}
        return not any(is_outdated(each, recipe, self._request.earlier_policies) for each in recipes)

    def _touched_rows(self, head: int) -> set[str]:
        """The stored prompts that tonight's data has, has lost or may duplicate, and those that are not promoted."""
        base, request, table = self._base, self._request, self._base.table

        def prompts() -> Iterator[Prompt]:
            rows = (row for day, source in request.days.sources.items() for row in self._rows(day, source))
            return (row for row in chain(rows, self._last_todo()) if isinstance(row, Prompt))

        ids = {row.prompt_id for row in prompts()}
        stored = table.ids(head, among=ids)
        touched = stored | self._resampled
        if self._config.selects and ids != stored:
            new = (row for row in prompts() if row.prompt_id not in stored)
            touched |= PromptKeys(self._config, head).lookalikes(new)
        # Only a row that was computed on a day or later can have that day's votes.
        days = [request.date, *(request.replaced_days if self._config.source == "given" else ())]
        touched |= table.ids(head, pc.field("date") >= min(days))
        if (latest := base.latest or 0) != head:
            later = [name for name, version in table.versions_by_attempt().items() if version > latest]
            _, added = table.changed_files(latest, head)
            touched |= table.ids(head, pc.field("attempt").isin(later), files=added)
            touched |= table.lost_ids(latest, head)
        return touched | self._day_rows.removed(request.replaced_days)

    def _is_stored(self, prompt: Prompt) -> bool:
        return prompt.prompt_id in self._head or prompt.prompt_id in self._promoted

    def _announced(
        self, items: Iterator[Prompt | Failure], dedup: Deduplicator
    ) -> Iterator[Prompt | Failure]:
        """The same items. The new prompts come last, and if they are few, `dedup` learns of them in advance."""
        for item in items:
            if isinstance(item, Prompt) and not self._is_stored(item):
                rest = [item, *islice(items, _MAX_ANNOUNCED)]
                if len(rest) <= _MAX_ANNOUNCED and sum(map(_length, rest)) <= _MAX_ANNOUNCED_CHARACTERS:
                    dedup.expect(each for each in rest if isinstance(each, Prompt))
                yield from chain(rest, items)
            else:
                yield item

    def _place(self, prompt: Prompt) -> str:
        """Which file a prompt belongs into."""
        key, wanted = prompt.prompt_id, (content_of(prompt), columns_digest(prompt.metadata, self._columns))
        row, before = self._head.get(key), self._promoted.get(key)
        is_held_back = row is not None and not self._is_promoted(key) and row.attempt != self._base.unjudged
        candidates = {"carried": None if is_held_back else row, "restored": before}
        reasons = []
        for where, known in candidates.items():
            if known is not None:
                reasons.append(known.outdated_by(*wanted) or self._forced(key, known))
                if reasons[-1] is None:
                    return where
        unknown = HELD_BACK if is_held_back else ROLLED_BACK if key in self._undone_ids else NEW
        self._todo[str(reasons[0]) if reasons else unknown] += 1
        return "todo"

    def _is_promoted(self, key: str) -> bool:
        """Whether the head's row of a prompt is the one that readers have."""
        before = self._promoted.get(key)
        return before is not None and before.attempt == self._head[key].attempt

    def _forced(self, key: str, row: KnownRow) -> str | None:
        """Why a row that is up to date is computed all the same."""
        if self._request.recompute and (row.date == self._request.date or key in self._own_ids):
            return RECOMPUTE
        return "policy" if row.is_off_policy and key in self._resampled else None

    def _first_day(self, key: str, where: str) -> str | None:
        """The gate judges each day's rows by themselves, so that a later day's cannot dilute them."""
        if where == "restored" or (where == "carried" and self._is_promoted(key)):
            return None
        is_unpromoted = key in self._head and not self._is_promoted(key)
        return self._first_days.get(key, self._head[key].date if is_unpromoted else self._request.date)

    def _prompts(self) -> Iterator[Prompt | Failure]:
        """All prompts, those that the table has first: a newcomer never displaces the prompt it resembles."""
        seen = set()
        for item in self._read():
            if isinstance(item, Prompt):
                seen.add(item.prompt_id)
                if item.prompt_id in self._head:
                    yield item
        self._totals["read"] = len(seen)
        if self._config.refresh.missing == "keep":
            # A log's rows lose the votes of a day instead.
            removed = self._day_rows.removed(
                self._request.replaced_days if self._config.source != "given" else ()
            )
            yield from self._missing(seen | removed)
        yield from (
            item for item in self._read() if isinstance(item, Failure) or item.prompt_id not in self._head
        )

    def _read(self) -> Iterator[Prompt | Failure]:
        """The data of all days. Of a prompt that several days have, the newest day's counts."""
        if self._config.source == "given":
            yield from self._read_given()
            return
        request, taken = self._request, set[str]()
        for day, source in request.days.sources.items():
            is_own = day == request.date
            for item in self._rows(day, source):
                if isinstance(item, Prompt):
                    row = self._promoted.get(item.prompt_id)
                    if item.prompt_id in taken:
                        continue
                    if (
                        not is_own
                        and row is not None
                        and self._day_rows.is_superseded(item.prompt_id, day, row.date)
                    ):
                        continue
                    if len(request.days.sources) > 1:
                        taken.add(item.prompt_id)
                    if is_own and request.recompute and request.days.per_day:
                        self._own_ids.add(item.prompt_id)
                yield item

    def _rows(self, day: str, source: PromptSource) -> Iterator[Prompt | Failure]:
        prompts = self._config.prompts.model_copy(update={"train": source})
        source, days = (
            training_source(self._config.model_copy(update={"prompts": prompts})),
            self._request.days,
        )
        undated = days.undated_tasks if days.per_day else ()
        for row in read(source, Method(self._config).prompts, undated_tasks=undated):
            if days.per_day and isinstance(row, Prompt) and row.columns.get(SOURCE_COLUMN) not in undated:
                self._day_rows.add(day, row.prompt_id)
            yield as_prompt(row) if isinstance(row, Example) else row

    def _read_given(self) -> Iterator[Prompt | Failure]:
        """With `missing: keep`, a prompt's new responses join those that readers have of it."""
        days, base = self._request.days, self._base

        def rows() -> Iterator[Prompt | Failure]:
            for day, source in sorted(days.sources.items()):
                for row in self._rows(day, source):
                    if not days.per_day or isinstance(row, Failure):
                        yield row
                    elif rest := without_days(row, [] if day == max(days.sources) else [EVERY_DAY]):
                        yield dated(rest, day)

        def stored(version: int) -> Iterator[Prompt]:
            ids = self._promoted.keys() & {row.prompt_id for row in rows() if isinstance(row, Prompt)}
            for row in self._without_own_days(base.table.prompts(version, ids)):
                if rest := without_days(row, [EVERY_DAY] if days.undated_tasks else []):
                    yield dated(rest, UNTIL + self._promoted[row.prompt_id].date)

        if self._config.refresh.missing != "keep" or base.latest is None:
            return grouped(rows())
        return grouped(chain(stored(base.latest), rows()))

    def _without_own_days(self, prompts: Iterator[Prompt]) -> Iterator[Prompt]:
        """A day of a log that is read again replaces the responses and ratings that it brought."""
        request = self._request
        if self._config.source != "given" or not request.days.per_day:
            return prompts
        days = request.replaced_days
        return filter(None, (without_days(prompt, days) for prompt in prompts))

    def _missing(self, seen: set[str]) -> Iterator[Prompt]:
        """Prompts that the data does not have, and that stay: the table's, and those that it should have.

        A prompt that failed is in no row, and the day's file that brought it is not read again.
        """
        base = self._base
        for version in dict.fromkeys(
            each for each in (base.head, base.latest, *base.undone) if each is not None
        ):
            ids = base.table.ids(version) if self._touched is None else self._touched
            for prompt in self._without_own_days(base.table.prompts(version, ids - seen)):
                if version != base.latest and base.is_discarded(prompt.prompt_id, version):
                    continue
                seen.add(prompt.prompt_id)
                if version in base.undone:
                    self._undone_ids.add(prompt.prompt_id)
                yield prompt
        written = base.maker and base.table.written(base.maker.name)
        for prompt in self._without_own_days(self._last_todo()):
            if not (prompt.prompt_id in seen or base.is_discarded(prompt.prompt_id, written or 0)):
                yield prompt

    def _last_todo(self) -> Iterator[Prompt]:
        """What the last night was to compute, unless the head is its version and these rows are all that it wanted."""
        maker = self._base.maker
        is_complete = maker is not None and self._is_head_of_maker and self._num_rows == maker.num_wanted
        return iter(()) if maker is None or is_complete or not maker.todo.exists() else read_back(maker.todo)

    def _counts(self) -> dict[str, Any]:
        gone = len(self._head.keys() - self._kept)
        return {
            "read": self._totals["read"],
            "dropped": dict(self._dropped),
            "carried": self._totals["carried"],
            "restored": self._totals["restored"],
            "todo": dict(self._todo),
            "gone": gone,
        }


def _length(item: Prompt | Failure) -> int:
    return len(item.question) if isinstance(item, Prompt) else 0


def rows_of(table: PreferenceTable, version: int, ids: list[str]) -> Iterator[pa.Table]:
    """Some rows of a version, whole."""
    if ids:
        yield from (pa.Table.from_batches([batch]) for batch in table.batches(version, ids=ids))


def read_ids(path: Place) -> list[str]:
    """The ids in one of the files."""
    return path.read_text(encoding="utf-8").split()


class Attempt:
    """A folder below `attempts/`, named by its date and a number."""

    def __init__(self, folder: Place) -> None:
        self.folder = folder
        self.name = folder.name
        self.todo = folder / TODO
        self.run = folder / "run"

    @property
    def plan(self) -> dict[str, Any] | None:
        """What was decided; None before it was."""
        path = self.folder / "plan.json"
        return read_json(path) if path.exists() else None

    @property
    def done(self) -> bool:
        """Whether nothing is left to do."""
        return (self.folder / "done.json").exists()

    @property
    def _planned(self) -> dict[str, Any]:
        plan = self.plan
        assert plan is not None
        return plan

    @property
    def counts(self) -> dict[str, Any]:
        """Prompts by what became of them (see `changes`)."""
        return self._planned["counts"]

    @property
    def recipe(self) -> Recipe:
        """What its rows are made from, even where the configuration has changed since they were written."""
        return Recipe(**self._planned["identity"]["recipe"])

    @property
    def settings(self) -> dict[str, dict[str, Any]]:
        """What each part of the recipe is made of."""
        return self._planned["settings"]

    @property
    def num_todo(self) -> int:
        """Prompts to compute."""
        return sum(self.counts["todo"].values())

    @property
    def num_wanted(self) -> int:
        """Prompts that the table should have."""
        return self.num_todo + self.counts["carried"] + self.counts["restored"]

    @property
    def changes_nothing(self) -> bool:
        """Whether the table is up to date as it is."""
        return not (self.num_todo or self.counts["restored"] or self.counts["gone"])

    def finish(self, result: dict[str, Any]) -> None:
        """Nothing is left to do."""
        write_json(self.folder / "done.json", result)

    def removed(self, table: PreferenceTable) -> set[str]:
        """Ids of the head's rows that do not stay as they are."""
        path = self.folder / CHECKED
        checked = set(read_ids(path)) if path.exists() else table.ids(table.head)
        return checked.difference(read_ids(self.folder / "carried.txt"))

    def restored(self) -> list[str]:
        """Ids of the rows that come back."""
        return read_ids(self.folder / "restored.txt")

    @property
    def days(self) -> list[str]:
        """The days whose data it has read."""
        return self._planned["days"]

    def day_ids(self, days: Collection[str]) -> dict[str, list[str]]:
        """For each of these days that it has read, the rows of its file; empty after retention."""
        path, ids = self.folder / DAYS, defaultdict[str, list[str]](list)
        if not path.exists() or not (own := [day for day in self._planned["replaced_days"] if day in days]):
            return {}
        for key, day in map(str.split, path.read_text(encoding="utf-8").splitlines()):
            ids[day].append(key)
        return {day: ids[day] for day in own}

    def finish_days(self, folder: RefreshFolder, version: int) -> None:
        """The night's own day last: while it is not done, a second call finishes the others."""
        plan: dict[str, Any] = self.plan or {"days": [self.name[:10]], "stamps": {}}
        ids = self.day_ids(plan["days"])
        for day in plan["days"]:
            folder.finish_day(day, version, plan["stamps"].get(day, {}), ids.get(day))

    def earlier_policies(self) -> dict[str, str]:
        """By prompt id, the model that sampled its reused responses, where that is not today's."""
        return read_json(path) if (path := self.folder / EARLIER).exists() else {}

    def pending(self) -> dict[str, str]:
        """By prompt id, the day on which it was first computed; empty where the file is gone."""
        path = self.folder / PENDING
        lines = path.read_text(encoding="utf-8").splitlines() if path.exists() else []
        return {key: sys.intern(day) for key, day in map(str.split, lines)}

    def contents(self) -> dict[str, str]:
        """Content hashes of the prompts that are computed, by id."""
        return {prompt.prompt_id: content_of(prompt) for prompt in read_back(self.todo)}


def begin(
    folder: Place, request: Request, base: Base, settings: dict[str, dict[str, Any]], config: Any
) -> tuple[Attempt, str]:
    """The attempt to go on with at a date, planned.

    Args:
        folder: of all attempts.
        request: the night's.
        base: what the table has.
        settings: of today (see `recipe.settings_of`).
        config: the refresh's.

    Returns:
        The attempt, and what to tell about it ("" for nothing).
    """
    date = request.date
    attempt, number = newest(folder, date)
    recipe = recipe_of(settings, RefreshFolder(config.root).fingerprints)
    wanted = _identity(base, recipe, config) | ({"recompute": True} if request.recompute else {})
    told = ""
    if attempt is not None and not attempt.done:
        stored = attempt.plan
        if stored is not None:
            written = base.table.written(attempt.name)
            gone = written is not None and not base.table.readable(written)
            is_asked = stored["identity"].get("recompute", False) or not request.recompute
            is_newest = written is not None and written == base.head and is_asked
            if not gone and (is_newest or _decisive(stored["identity"]) == _decisive(wanted)):
                return attempt, f"Resuming {attempt.name}."
            changes = f"retention removed the data of version {written}, which it wrote"
            if not gone:
                changes = "; ".join(differences(stored["identity"], wanted))
            attempt.finish({"abandoned": changes})
            told = (
                f"{attempt.name} was unfinished and is abandoned, because its inputs have changed: {changes}."
            )
    if attempt is None or attempt.done:
        attempt = Attempt(folder / f"{date}-{number + 1}")
    delete(attempt.folder)  # killed while it was planned
    attempt.folder.mkdir(parents=True)
    (attempt.folder / "config.yaml").write_text(config.to_yaml(), encoding="utf-8")
    Changes(config, recipe, base, request, attempt.folder).write(wanted, settings)
    return attempt, told


def newest(folder: Place, date: str) -> tuple[Attempt | None, int]:
    """The last attempt at a date, and its number; (None, 0) before the first."""
    found = [path.name.removeprefix(f"{date}-") for path in folder.glob(f"{date}-*")]
    number = max((int(text) for text in found if text.isdigit()), default=0)
    return (Attempt(folder / f"{date}-{number}") if number else None), number


def _identity(base: Base, recipe: Recipe, config: Any) -> dict[str, Any]:
    """What the decision follows from, but for the data: what has come in since is the next refresh's."""
    return {
        "recipe": recipe.to_dict(),
        "dedup": config.refresh.dedup.identity(),
        "missing": config.refresh.missing,
        "head": base.head,
        "latest": base.latest,
    }


def _decisive(identity: dict[str, Any]) -> dict[str, Any]:
    """The same without what is only for people."""
    return identity | {"recipe": Recipe(**identity["recipe"]).identity()}
