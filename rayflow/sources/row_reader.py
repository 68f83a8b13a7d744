"""One raw row at a time to its record, or to a `Failure` that names the file and the row."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import chain, islice, repeat
from typing import Any

import numpy as np

from rayflow.core.ids import prompt_id
from rayflow.core.options import build
from rayflow.core.registry import is_plug_in
from rayflow.core.rows import Example, Failure, Prompt
from rayflow.errors import ConfigError, DataError, RayflowError
from rayflow.redaction import hide
from rayflow.sources import limits
from rayflow.sources.annotations import AnnotatedTask, annotated_tasks, task_data
from rayflow.sources.base import (
    EMPTY_PROMPT,
    EMPTY_RESPONSE,
    IDENTICAL,
    MISSING_KEY,
    MULTIPLE_CHOICE,
    NO_ANSWER,
    OTHER_SPLIT,
    TOO_LONG,
    UNDESIRED,
    UNLABELLED,
    Layout,
    RowError,
)
from rayflow.sources.columns.canonical import UNREAD, Canonical
from rayflow.sources.columns.named import NamedColumns, NamedRow
from rayflow.sources.columns.names import IMAGES, TOOLS_AND_IMAGES, is_empty
from rayflow.sources.columns.paths import MISSING, columns_line, value_at
from rayflow.sources.columns.resolution import Resolution, Resolutions
from rayflow.sources.columns.winners import Verdicts
from rayflow.sources.dedup import (
    normalized,
)
from rayflow.sources.files.locate import RawRow, read_rows, split_of_rows
from rayflow.sources.files.splits import is_held_out, split_in
from rayflow.sources.files.suffixes import form_of
from rayflow.sources.holdout import UNIT_COLUMN, HashRange
from rayflow.sources.layouts.auto import Auto, layout_of
from rayflow.sources.layouts.fields import as_chat, has, refuse_tools_and_images
from rayflow.sources.layouts.next_turn import next_turns, read_with_calls
from rayflow.sources.layouts.prompts import parse_prompt
from rayflow.sources.layouts.turns import is_of_turns, preference_of_turns
from rayflow.sources.metadata import checks_of, json_text, metadata_of
from rayflow.sources.options import PromptSource
from rayflow.sources.plain_rows import PlainRows
from rayflow.sources.prompt_template import cell, read_templated, written_target
from rayflow.sources.published import GYM_REQUEST, gym_request, read_published
from rayflow.sources.tool_conversations import uses_tools, without_nulls
from rayflow.storage.artifact import fingerprint

FIRST_ROWS = 1000
"""Rows of a source that tell its layout, and whether its prompts have a column."""
_FEW_WORDS = 3
_TABLES = ("CSV", "spreadsheet", "text")
_COLUMNAR = ("Parquet", "Arrow")
_Row = tuple[RawRow, AnnotatedTask | None]
Look = Callable[[Canonical], None]
"""Is told of every row that was brought to the layouts' names, such as to count what was not understood."""


def ignore(row: Canonical) -> None:
    """A `Look` of somebody who only wants the records."""


class RowReader:
    """Where each row stands, and what is made of it: an example, its prompt, or a `Failure`.

    Args:
        source, look: see `read`.
        prompts_only: take no more of a row than its prompt and target.
        of_one: take answers as they stand, and refuse rows whose responses are not from one author.
        labelled: make responses of single answers that a label calls good or bad (see `LabelledExample`).
        ids_only: the caller reads only each record's id, so metadata and `checks` may be missing.
        resolutions: see `read`.
        side: the only split that is wanted. Rows of another split may then come as failures.

    Attributes:
        checks: of the last usable row (see `checks_of`).
    """

    def __init__(
        self,
        source: PromptSource,
        look: Look = ignore,
        prompts_only: bool = False,
        of_one: bool = False,
        labelled: bool = False,
        ids_only: bool = False,
        resolutions: Resolutions | None = None,
        side: HashRange | None = None,
    ) -> None:
        self._side = side
        self._resolutions = {} if resolutions is None else resolutions
        self._ids_only = ids_only
        self._source, self._look, self._prompts_only, self._of_one = source, look, prompts_only, of_one
        self._layout: Layout = build("layout", source.layout)
        self._own = is_plug_in(self._layout) or getattr(self._layout, "reads_as_written", False)
        for setting in ("prompt_template", "columns"):
            if self._own and getattr(source, setting):
                raise DataError(
                    f"{source.name}: {setting} cannot be combined with the layout '{source.layout.kind}'."
                )
        self._named = NamedColumns(source, with_reward=False)
        is_named = self._own or source.paths or source.prompt_template
        self._reads_exports = type(self) is RowReader and not is_named
        self._is_columnar = False
        is_plain = type(self) is RowReader and PlainRows.fits(source)
        self._plain = PlainRows(source, prompts_only, not ids_only) if is_plain else None
        self._resolution = Resolution(verdicts=Verdicts(guess_pairs=source.guess_pairs))
        self._labelled = labelled
        self._labels: list[str] = []  # columns of the last row that called its answer good or bad
        self._roles: dict[str, str] | None = None  # what the columns of the last row were read as
        self.checks = ""
        self._split = split_of_rows(source)
        self._last: dict[str, Any] = {}  # the values of the last row

    def rows(self, has_all_splits: bool) -> Iterator[tuple[str, Any]]:
        """Its rows, of which none may be of a held-out split while another is of a different one.

        Raises:
            DataError: they are, and `has_all_splits` is false.
        """
        splits: dict[str, str] = {}
        for where, row in self:
            if not has_all_splits and isinstance(row, Prompt) and (split := split_in(self._last)):
                splits.setdefault(str(split).strip().casefold(), str(split))
                if len(splits) > 1 and any(map(is_held_out, splits)):
                    raise DataError(
                        f"{where}: the column 'split' has several splits. Set 'split' next to path to one of "
                        f"{', '.join(splits.values())}. To read two of them, list the dataset twice."
                    )
            yield where, row

    def __iter__(self) -> Iterator[tuple[str, Any]]:
        rows: Iterator[_Row] = islice(self._rows(), self._source.limit)
        if not self._own:
            key = self._resolution_key()
            if key not in self._resolutions:
                first = list(islice(rows, FIRST_ROWS))
                self._named.check(chain((row.values for row, _ in first), self._raw_rows()))
                self._resolve([self._named.apply(values) for values in self._readable(first)])
                self._resolutions[key], rows = self._resolution, chain(first, rows)
            self._use(self._resolutions[key])
        path, file, from_table = None, "", False
        for count, (row, task) in enumerate(rows, start=1):
            if row.path is not path:
                path, file, from_table = row.path, str(row.path), form_of(row.path.name) in _TABLES
                self._is_columnar = form_of(row.path.name) in _COLUMNAR
            where, self._last = f"{file}, row {row.number}", row.values
            try:
                if (values := self._values(row, task)) is not row.values:
                    row = row._replace(values=values)
                side = None if self._side is None or split_in(values) else self._side
                if side and self._plain and (other := self._plain.outside(values, side)):
                    yield where, other
                    continue
                if self._plain and (prompt := self._plain.record(row.values, from_table)):
                    if self._look is not ignore:
                        self._look(self._plain.canonical(row.values))
                    self.checks = "" if self._ids_only else checks_of(row.values, self._plain.roles)
                    yield where, self._with_unit(prompt, row.values)
                    continue
                self._check_labelled(row.values)
                named = self._named.apply(row.values)
                if self._is_cut(named):
                    if self._is_columnar:  # a null column stays, since a reward may ask for it
                        named = self._named.apply(
                            {name: without_nulls(each) for name, each in row.values.items()}
                        )
                    for each in self._cuts(named, from_table):
                        yield where, self._with_unit(each, row.values)
                else:
                    made = self._with_metadata(named, from_table)
                    if self._plain:
                        self._plain.learn(row.values, from_table, made, self._roles or {})
                    yield where, self._with_unit(made, row.values)
            except Exception as error:
                if not isinstance(error, DataError) and (isinstance(error, RayflowError) or not self._own):
                    raise
                reason = error.reason if isinstance(error, RowError) else "malformed row"
                said = str(error) if isinstance(error, DataError) else f"{type(error).__name__}: {error}"
                yield (
                    where,
                    Failure(prompt_id=f"row-{count}", reason=reason, detail=f"{where}: {hide(said)}"[:1000]),
                )

    def _resolution_key(self) -> str:
        """The dataset's name. A mix may list one file twice, with other settings."""
        reader = [type(self) is RowReader, self._prompts_only, self._source.guess_pairs]
        return f"{self._source.name}#{fingerprint({'source': self._source.identity(), 'reader': reader})}"

    def _rows(self) -> Iterator[_Row]:
        rows = read_rows(self._source)
        if self._reads_exports and not self._prompts_only:
            return annotated_tasks(rows)
        return zip(rows, repeat(None))

    def _values(self, row: RawRow, task: AnnotatedTask | None) -> dict[str, Any]:
        """An annotation tool's task as a group, or only its data; any other row as it is."""
        if task is not None:
            return task.group()
        return task_data(row.values) if self._reads_exports and self._prompts_only else row.values

    def _readable(self, rows: list[_Row]) -> Iterator[dict[str, Any]]:
        for row, task in rows:
            with suppress(RowError):  # the row fails when it is read
                yield self._values(row, task)

    def _raw_rows(self) -> Iterator[dict[str, Any]]:
        for row in read_rows(self._source):
            yield row.values

    def _with_unit(self, record: Prompt, row: dict[str, Any]) -> Prompt:
        if self._source.split_by is None:
            return record
        unit = normalized(cell(self._source.split_by, row))
        unit = re.sub(r"^(\d+)\.0$", r"\1", unit)  # pandas writes ids so on a day with an empty cell
        if not unit:
            raise RowError(
                MISSING_KEY, f"'{self._source.split_by}' of split_by is empty: fill it, or remove the row"
            )
        return replace(record, metadata=json_text(record.columns | {UNIT_COLUMN: unit}))

    def _canonical(self, row: NamedRow, values: dict[str, Any]) -> Canonical:
        """`values` are the row's, without any that were read already."""
        plain = partial(read_published, chat=self._source.chat, verdicts=self._resolution.verdicts)
        template = self._source.prompt_template
        found = plain(values) if template is None else read_templated(values, template, plain, row.raw)
        if found.columns.proposed:
            self._check_pair_is_not_needed(found)
        row.restore(found.columns)
        if "target" in self._named.paths:
            found.values["target"] = self._target(row.raw).strip() or None
        return found

    def _check_pair_is_not_needed(self, found: Canonical) -> None:
        """A failed row would not do: a mix would lose all pairs of one dataset, and go on with the others.

        Raises:
            ConfigError: the row's responses are wanted, or its prompt is inside them.
        """
        is_asked = has(found.values, "prompt") or has(found.values, "messages")
        if is_asked and (self._prompts_only or self._of_one):
            return
        proposed = found.columns.proposed
        named = {str(role): path for role, path in self._source.columns.items()}
        raise ConfigError(
            f"{self._source.name} seems to have preference pairs in {' and '.join(map(repr, proposed.values()))}. If "
            f"so, set {columns_line(**named | proposed)} next to path. If not, set detect_columns: "
            "false, and name the columns that are to be read."
        )

    def _target(self, row: dict[str, Any]) -> str:
        target = value_at(row, self._named.paths["target"])
        if target is MISSING:  # JSON may omit the key of a row without an answer
            return ""
        return written_target(target, self._source.target_list == "all", self._is_columnar)

    def _check_labelled(self, row: dict[str, Any]) -> None:
        if not self._source.require_target or (path := self._named.paths.get("target")) is None:
            return
        text = self._target(row).strip()
        if not text or (text == "[]" and self._source.target_list == "first"):
            raise RowError(UNLABELLED, f"'{path}' is empty")

    def single(self, values: dict[str, Any], plain: PlainRows) -> Prompt:
        """The record of a row that is the whole source. `plain` learns from it."""
        row = self._named.apply(values)
        self._resolve([row])
        self._use(self._resolution)
        if self._is_cut(row):
            return list(self._cuts(row))[-1]
        made = self._with_metadata(row)
        plain.learn(values, False, made, self._roles or {})
        return made

    def _is_cut(self, row: NamedRow) -> bool:
        """Whether a row is read by `next_turns`. Preferences whose answers are read have a layout of their own."""
        if self._own:
            return False
        with_tools = has_tools(row.unused)
        if not (self._source.assistant_turns == "each" or with_tools):
            return False
        values = self._canonical(row, row.values).values
        if has(values, "chosen", "rejected"):
            return with_tools and self._prompts_only
        return with_tools or not has(values, "responses")

    def _cuts(self, row: NamedRow, from_table: bool = False) -> Iterator[Prompt]:
        self._check_split(row.values)
        with_tools = has_tools(row.values)
        canonical = partial(self._canonical, row)
        found, recorded = (
            read_with_calls(row.values, canonical) if with_tools else (canonical(row.values), None)
        )
        self._look(found)
        refuse_tools_and_images(row.values, "the row", IMAGES)
        roles, self.checks = found.columns.read, ""
        # Later turns must not reach a reward through the column that holds the whole conversation.
        rest = {
            name: value for name, value in row.raw.items() if roles.get(name) not in ("messages", "request")
        }
        turns = "last" if self._of_one else self._source.assistant_turns
        for made in next_turns(found, recorded, turns, with_tools):
            bare = replace(made, metadata="")
            columns = metadata_of(rest, bare, roles, source=self._source.task, from_table=from_table)
            merged = json.loads(columns or "{}") | made.columns
            yield self._taken(replace(made, metadata=json_text(merged) if merged else ""))

    def _check_split(self, row: dict[str, Any]) -> None:
        if self._split is None or (split := split_in(row)) is None:
            return
        if str(split).strip().casefold() != self._split.strip().casefold():
            raise RowError(OTHER_SPLIT, f"is in split '{split}', not '{self._split}'")

    def _with_metadata(self, row: NamedRow, from_table: bool = False) -> Prompt:
        made = (self._with_label if self._labelled else self._record)(row)
        metadata = metadata_of(row.raw, made, self._roles, source=self._source.task, from_table=from_table)
        self.checks = checks_of(row.raw, self._roles) if metadata else ""
        return made if metadata == made.metadata else replace(made, metadata=metadata)

    def _resolve(self, rows: list[NamedRow]) -> None:
        """Fill in this reader's resolution from the first rows."""
        resolution = self._resolution
        resolution.verdicts.look([row.values for row in rows])
        found, shapes = [], set()
        for row in rows:
            if self._plain and (shape := self._plain.shape(row.raw)):
                if shape in shapes:
                    continue
                shapes.add(shape)
            with suppress(RowError):  # of the template; the row fails when it is read
                canonical = self._canonical(row, row.values)
                found.append(canonical.values)
                resolution.roles = canonical.columns.read | resolution.roles
        resolution.has_prompts = any(has(row, "prompt") or has(row, "messages") for row in found)
        resolution.layout = layout_of(found) if isinstance(self._layout, Auto) else None

    def _use(self, resolution: Resolution) -> None:
        self._resolution = resolution
        if isinstance(self._layout, Auto):
            self._layout.use(resolution.layout)

    def _record(self, row: NamedRow) -> Prompt:
        if self._own:  # which may know what to do with tools and images, and reads the file's own columns
            return self._taken(self._layout.example(row.raw))
        self._check_split(row.values)
        found = self._canonical(row, row.values)
        self._look(found)
        self._labels = [name for name, role in found.columns.read.items() if role == "label"]
        values, self._roles = found.values, found.columns.read
        if (
            found.is_undesired
        ):  # a reward must not find a bad answer among the columns, and take it for the gold one
            self._roles = {
                name: "rejected" if role == "target" else role for name, role in self._roles.items()
            }
        of_turns = not self._prompts_only and not self._of_one and is_of_turns(values)
        refuse_tools_and_images(row.unused, "the row", IMAGES if of_turns else TOOLS_AND_IMAGES)
        if GYM_REQUEST in self._roles:
            refuse_tools_and_images(gym_request(row.values), GYM_REQUEST)
        if found.undecided is not None and found.undecided.reason == MULTIPLE_CHOICE:
            raise found.undecided  # what is asked lacks its choices
        is_asked = has(values, "prompt") or has(values, "messages")
        is_answered = has(values, "chosen", "rejected") or has(values, "responses")
        if self._prompts_only and is_asked and not is_answered:
            return self._taken(parse_prompt(values))
        if found.undecided is not None:
            raise found.undecided
        if found.is_undesired and not self._of_one:
            raise RowError(UNDESIRED, "its response is labelled as bad")
        if self._resolution.has_prompts and not is_asked and isinstance(values.get("chosen"), str):
            raise RowError(EMPTY_PROMPT, "has no prompt, although other rows have one")
        if not is_asked and isinstance(values.get("chosen"), str) and (names := _may_ask(found)):
            raise RowError(
                EMPTY_PROMPT,
                f"has no recognized prompt column: if '{names[0]}' is the prompt, set "
                f"{columns_line(prompt=names[0])} next to path",
            )
        made = preference_of_turns(values) if of_turns else self._layout.example(values)
        if self._of_one and made.pairs and "responses" not in values:
            raise RowError(
                NO_ANSWER, "a chosen and a rejected response cannot be used as the responses of one policy"
            )
        return self._taken(made, has_own_pairs=has(row.values, "pairs"))

    def _with_label(self, row: NamedRow) -> Prompt:
        """The record; an answer that is called good or bad is a response instead of a target."""
        try:
            made, score = self._record(row), 1.0
        except RowError as error:
            if error.reason != UNDESIRED or not self._labels:
                raise
            labels = self._labels
            unlabelled = {key: each for key, each in row.raw.items() if key not in labels}
            made, score = self._record(self._named.apply(unlabelled)), 0.0
            self._labels = labels
        if not self._labels or not isinstance(made, Example) or made.responses or made.target is None:
            return made
        answers = (made.target,)
        name = prompt_id(made.prompt, made.messages, answers)
        return replace(made, prompt_id=name, responses=answers, rewards=np.array([score]), target=None)

    def _taken(self, made: Example, has_own_pairs: bool = False) -> Prompt:
        _check_length(made, with_responses=not self._prompts_only)
        if self._source.chat:
            made = as_chat(made)
        if self._of_one:
            return made
        return _prompt(made) if self._prompts_only else _checked(made, has_own_pairs)


def has_tools(row: dict[str, Any]) -> bool:
    """Whether a row, or its request, lists or calls tools."""
    return uses_tools(row) or (GYM_REQUEST in row and not is_empty(gym_request(row).get("tools")))


def _may_ask(row: Canonical) -> list[str]:
    """Columns with more than some words that went into nothing: beside them, no prompt is guessed from the answers."""
    given = row.columns.given
    unread = [name for name, use in row.uses().items() if use == UNREAD and name in given]
    return [name for name in unread if len(str(given[name]).split()) > _FEW_WORDS]


def _check_length(made: Example, with_responses: bool) -> None:
    """Refuse texts that no model can read: tokenizing them would take gigabytes."""
    texts = (made.prompt, made.target, *(turn.get("content") for turn in made.messages))
    length = sum(len(text) for text in texts if isinstance(text, str))
    length += sum(map(len, made.responses)) if with_responses else 0
    if length > limits.MAX_TEXT_CHARACTERS:
        raise RowError(
            TOO_LONG,
            f"its prompt and responses have {length:,} characters, and the limit is {limits.MAX_TEXT_CHARACTERS:,}",
        )


def _prompt(made: Example) -> Prompt:
    return Prompt(
        prompt_id=prompt_id(made.prompt, made.messages),
        prompt=made.prompt,
        messages=made.messages,
        target=made.target,
        metadata=made.metadata,
    )


def _checked(made: Example, has_own_pairs: bool) -> Example:
    """Refuse responses that nothing could be learnt from.

    An empty response is mostly a missing cell. In a row that lists its pairs, it is one that a rater has judged.
    """
    for index, response in enumerate(made.responses):
        if not (response.strip() or has_own_pairs):
            raise RowError(EMPTY_RESPONSE, f"response {index} of {len(made.responses)} is empty")
    if made.target is not None and not made.target.strip():
        raise RowError(EMPTY_RESPONSE, "the target is empty")
    for chosen, rejected in made.pairs:
        if made.responses[chosen].strip() == made.responses[rejected].strip():
            raise RowError(IDENTICAL, "chosen and rejected are the same text")
    return made
