"""Raw rows to records: the layout applied, unusable rows and exact duplicates set apart with their reasons.

Row out: `Example`, or `Prompt` where only the prompts are wanted, each content once. Only the ids seen so far
are held, in eight bytes each.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import cache, partial
from itertools import chain, islice
from typing import Any

from rayflow.core.ids import labelled_id, prompt_id
from rayflow.core.options import build
from rayflow.core.rows import Example, Failure, GivenPrompt, LabelledExample, Prompt
from rayflow.errors import DataError
from rayflow.models.chat.episode import episodes_of
from rayflow.sources import given, limits
from rayflow.sources.base import (
    BEYOND_LIMITS,
    NO_PREFERENCE,
    OTHER_SPLIT,
    UNANSWERED,
    UNDESIRED,
    UNLABELLED,
    RowError,
)
from rayflow.sources.columns.names import is_empty
from rayflow.sources.columns.resolution import Resolutions
from rayflow.sources.columns.winners import is_good
from rayflow.sources.decontaminate import IN_BENCHMARK, Benchmarks, Question
from rayflow.sources.dedup import NEAR, REPEATED, SAME, Deduplicator, DedupOptions, IdSet
from rayflow.sources.files.locate import read_rows, source_digest, task_name
from rayflow.sources.holdout import IN_OTHER_UNIT, HashRange, SplitKeys
from rayflow.sources.logs.reader import LogReader
from rayflow.sources.metadata import json_value
from rayflow.sources.options import PromptSource, Role
from rayflow.sources.plain_rows import PlainRows
from rayflow.sources.prompt_template import fixed_texts
from rayflow.sources.published import original_questions
from rayflow.sources.row_reader import FIRST_ROWS, Look, RowReader, ignore
from rayflow.sources.shared_reader import SharedReader

DUPLICATES = {
    Prompt: "duplicate prompt",
    Example: "duplicate example",
    LabelledExample: "duplicate example",
}
OTHER_CHECKS = "duplicate prompt with other columns"
"""A row that repeats an earlier one but for columns that a reward may read, such as its tests or constraints."""
UNFIT = "bundled prompt does not fit the model"
DROPPED = frozenset(
    {*DUPLICATES.values(), OTHER_SPLIT, NO_PREFERENCE, UNDESIRED, SAME, NEAR, IN_BENCHMARK, BEYOND_LIMITS}
    | {UNANSWERED, UNLABELLED, OTHER_CHECKS, UNFIT, IN_OTHER_UNIT, *given.SKIPPED}
)
"""Reasons of rows that were left out on purpose: counted, but not as failed."""
_NARROW = 0.2
"""A `hash_range` below this width is that of held-out rows."""
_labelled_keys: dict[tuple[str, str], SplitKeys] = {}
"""Of partly labelled sources, by settings and content. They take a pass over the file, which all splits share."""
Rewrite = Callable[[Prompt], Prompt | Failure]
Check = Callable[[Prompt], Failure | None]
"""Gives the reason to drop a row; None keeps the row."""
OwnReader = Callable[[PromptSource], Iterator[Prompt | Failure] | None]
"""Gives the rows of a mix's dataset; None leaves it to the usual reader."""


def read(
    source: PromptSource,
    record: type[Prompt] = Example,
    look: Look = ignore,
    taken: Counter[str] | None = None,
    rewrite: Rewrite | None = None,
    undated_tasks: Collection[str] = (),
    own_reader: OwnReader = lambda part: None,
    has_all_splits: bool = False,
    resolutions: Resolutions | None = None,
) -> Iterator[Prompt | Failure]:
    """Records of a source in order; a row that cannot be used, or came before, is a `Failure`.

    Args:
        source: where the rows come from, and their layout.
        record: `Example`, named by its prompt and responses, and by its labels where an earlier row has others for
            the same responses; `LabelledExample`, with single answers that are called bad, too; or `Prompt`, named by
            its prompt alone, which ignores responses, unusable ones too; or `GivenPrompt`, which groups them.
        look: see `Look`.
        taken: counts the usable rows of each source of a mix, by its name.
        rewrite: changes each record before duplicates are looked for; not those of a mix.
        undated_tasks: the logs of a mix whose votes are marked as `given.EVERY_DAY`.
        own_reader: see `OwnReader`.
        has_all_splits: nothing is trained or measured on the rows, so those of a test split may be among others.
        resolutions: how earlier readers of the same files have resolved the columns. A new dataset's are added.

    Raises:
        DataError: a file cannot be read, or has rows of several splits.
    """
    taken = Counter() if taken is None else taken
    rows = _records(source, record, look, IdSet(), taken, rewrite, own_reader, has_all_splits, resolutions)
    if record is not GivenPrompt or getattr(build("layout", source.layout), "reads_as_written", False):
        return rows  # a refresh writes its rows grouped
    if undated_tasks:
        rows = (given.undated(row, undated_tasks) if isinstance(row, Prompt) else row for row in rows)
    return given.grouped(rows, is_rated=any("reward" in part.paths for part in datasets_of(source)))


def has_ratings(source: PromptSource) -> bool:
    """Whether any response of a log has a reward. It is read up to the first that has."""
    rows = (
        row for part in datasets_of(source) for _, row in LogReader(part, ignore) if isinstance(row, Prompt)
    )
    return any(episode.reward is not None for row in rows for episode in episodes_of(row.metadata))


def has_unread_ratings(source: PromptSource, column: str) -> bool:
    """Whether a column of ratings may mark a failure: it has several values, or only one that means bad."""
    for part in (each for each in datasets_of(source) if each.reward_column is not False):
        cells = (row.values.get(column) for row in islice(read_rows(part), part.limit))
        ratings = (each for each in cells if not is_empty(each))
        first = next(ratings, True)
        if is_good(first) is False or any(each != first for each in ratings):
            return True
    return False


def is_named_log(source: PromptSource) -> bool:
    """Whether a source has settings that only a log has."""
    return any(
        part.reward_values or part.paths.keys() & {"response", "reward"} for part in datasets_of(source)
    )


def is_rated_log(source: PromptSource) -> bool:
    """Whether preference data has ratings in place of pairs."""
    if is_named_log(source):
        return True
    for part in datasets_of(source):
        if any(isinstance(row, Example) and row.pairs for _, row in islice(RowReader(part), FIRST_ROWS)):
            return False
    return has_ratings(source)


def read_row(row: Mapping[str, Any]) -> Prompt:
    """One row as it stands in a data file, read as a run reads it.

    Raises:
        DataError: the row cannot be used; the message gives the reason.
    """
    if not isinstance(row, Mapping):
        raise DataError(f"A row must be a mapping of column names to values, got {type(row).__name__}.")
    limits.check_row(dict(row))
    try:
        values, (source, plain) = json_value(row), _of_single_rows()
        return plain.record(values, False) or RowReader(source, prompts_only=True).single(values, plain)
    except RowError as error:
        raise RowError(error.reason, f"The row cannot be read ({error.reason}): {error}") from None


@cache
def _of_single_rows() -> tuple[PromptSource, PlainRows]:
    source = PromptSource(path="row")
    return source, PlainRows(source, prompts_only=True)


def _records(
    source: PromptSource,
    record: type[Prompt],
    look: Look,
    seen: IdSet,
    taken: Counter[str],
    rewrite: Rewrite | None,
    own_reader: OwnReader,
    has_all_splits: bool,
    resolutions: Resolutions | None,
) -> Iterator[Prompt | Failure]:
    """The rows of a source, or of its mix, without those that it is not to have."""
    with ExitStack() as stack:
        before: list[Check] = []
        after: list[Check] = []
        if source.require_target and not source.mix and "target" not in source.paths:
            before.append(_unlabelled)  # the reader checks a named column
        if source.without:
            benchmarks = Benchmarks(_questions(source))
            after.append(partial(_in_benchmark, benchmarks))
        if source.near_duplicates is not None:
            dedup = stack.enter_context(deduplicator(source, DedupOptions(near=source.near_duplicates)))
            # Each side of a split must drop the near-duplicates of the other side's prompts too.
            (after if source.hash_range is None else before).append(partial(_near_duplicate, dedup))
        narrow = None
        if source.hash_range is not None:
            side, (low, high) = HashRange(split_keys(source), source.hash_range), source.hash_range
            before.append(side.check)
            # A search for a few held-out rows need not make records of all others, unless something looks at them.
            is_unseen = look is ignore and not (rewrite or source.near_duplicates or source.split_by)
            narrow = side if is_unseen and high - low < _NARROW else None
        shared = SharedReader(source, look, record, resolutions)

        rows: Iterator[Prompt | Failure]
        if source.mix:
            parts = [
                _counted(
                    own_reader(part)
                    or _records(
                        part, record, look, seen, taken, None, own_reader, has_all_splits, resolutions
                    ),
                    part.name,
                    taken,
                )
                for part in _parts(source)
            ]
            rows = islice(mixed(parts, [part.weight for part in source.mix]), source.limit)
            rows = (_filtered(row, before) for row in rows)
        elif record is GivenPrompt:
            log = LogReader(source, look, resolutions)
            rows = (_filtered(row, before) for _, row in log.rows(has_all_splits))
        elif shared.fits(source) and (narrow is None or shared.is_begun(has_all_splits)):
            rows = _unique(shared, record, seen, before, rewrite, has_all_splits)
        else:
            labelled = record is LabelledExample
            reader = RowReader(
                source, look, record is Prompt, labelled=labelled, resolutions=resolutions, side=narrow
            )
            rows = _unique(reader, record, seen, before, rewrite, has_all_splits)
        for row in rows:
            yield _filtered(row, after)


def split_keys(source: PromptSource) -> SplitKeys:
    """The keys of a source's rows. They do not depend on its range or limit, so all sides of a split agree."""

    def samples() -> Iterator[Iterator[Prompt | Failure]]:
        for part in datasets_of(source):
            whole = part.model_copy(update={"limit": None, "assistant_turns": "last"})
            if source.partly_labelled:  # the warm-up and the other rounds must find the same common messages
                whole = whole.model_copy(update={"require_target": False})
            yield (row for _, row in RowReader(whole, prompts_only=True))

    keys = SplitKeys(source.split_rule, samples)
    if not source.partly_labelled:
        return keys
    name = source.model_dump_json(exclude={"hash_range", "limit", "require_target"}), source_digest(source)
    if name not in _labelled_keys:
        keys.keep_labelled()
        _labelled_keys[name] = keys
    return _labelled_keys[name]


def deduplicator(source: PromptSource, options: DedupOptions) -> Deduplicator:
    """A deduplicator that ignores the words which the source's templates put into every prompt."""
    return Deduplicator(options, boilerplate_of(source))


def boilerplate_of(source: PromptSource) -> list[str]:
    """The texts that the source's templates put into every prompt."""
    templates = [part.prompt_template for part in datasets_of(source) if part.prompt_template]
    return [text for template in templates for text in fixed_texts(template)]


def datasets_of(source: PromptSource) -> list[PromptSource]:
    """The source, or all datasets of its mix with the settings that they inherit."""
    if not source.mix:
        return [source]
    return [dataset for part in _parts(source) for dataset in datasets_of(part)]


def _parts(source: PromptSource) -> list[PromptSource]:
    """The sources of a mix, each with its task; those without one inherit the mix's."""
    tasks = (part.task or source.task or (None if part.mix else task_name(part)) for part in source.mix)
    return [
        _inside(
            source,
            part,
            task=task,
            assistant_turns=part.assistant_turns or source.assistant_turns,
            prompt_template=part.prompt_template or source.prompt_template,
            columns=_inherited_columns(source, part) | part.columns,
            reward_values=part.reward_values or source.reward_values,
            split_by=part.split_by or source.split_by,
            target_column=part.target_column or source.target_column,
            target_list="all" if source.target_list == "all" else part.target_list,
            require_target=part.require_target or source.require_target,
            partly_labelled=part.partly_labelled or source.partly_labelled,
            detect_columns=part.detect_columns and source.detect_columns,
            guess_pairs=part.guess_pairs or source.guess_pairs,
            reward_column=source.reward_column if part.reward_column is None else part.reward_column,
        )
        for part, task in zip(source.mix, tasks, strict=True)
    ]


def _inherited_columns(source: PromptSource, part: PromptSource) -> dict[Role, str]:
    own = {"target": part.target_column, "reward": part.reward_column}
    return {role: path for role, path in source.columns.items() if own.get(role) is None}


def _inside(source: PromptSource, part: PromptSource, **settings: Any) -> PromptSource:
    """A source within another one, split by the same rule: a job keeps only the outer source's."""
    rule = "exact" if source.split_rule == "exact" else part.split_rule
    return part.model_copy(update={"split_rule": rule, **settings})


def _counted(rows: Iterator[Prompt | Failure], name: str, taken: Counter[str]) -> Iterator[Prompt | Failure]:
    for row in rows:
        taken[name] += isinstance(row, Prompt)
        yield row


def _questions(source: PromptSource) -> Iterator[Question]:
    """What the benchmarks ask that a source is to be without, each with its file.

    Raises:
        DataError: no row of a benchmark can be read, so that nothing would be left out.
    """
    for part in source.without:
        benchmark, is_usable, refused = _inside(source, part), False, ""
        for row in read(benchmark, Prompt, has_all_splits=True):
            if isinstance(row, Failure):
                refused = refused or f" (the first: {row.detail})"
            else:
                is_usable = True
                for text in original_questions(row):
                    yield Question(text, benchmark.name, is_terse=text != row.question)
        if not is_usable:
            raise DataError(f"{benchmark.name}, which is named in 'without', has no usable row{refused}.")


def _unique(
    rows: RowReader | SharedReader,
    record: type[Prompt],
    seen: IdSet,
    checks: Sequence[Check],
    rewrite: Rewrite | None,
    has_all_splits: bool,
) -> Iterator[Prompt | Failure]:
    """Each content once. A row outside the range is not seen, so another part of a mix may take it."""
    for where, row in rows.rows(has_all_splits):
        found = _filtered(rewrite(row) if rewrite and isinstance(row, Prompt) else row, checks)
        if isinstance(found, Failure):
            yield found
            continue
        name = _new_name(found, seen)
        has_new_checks = bool(rows.checks) and seen.add(prompt_id(found.prompt_id, (), (rows.checks,)))
        if name is not None:
            yield found if name == found.prompt_id else replace(found, prompt_id=name)
        elif has_new_checks:
            yield Failure(
                prompt_id=found.prompt_id, reason=OTHER_CHECKS, detail=f"{where}: {rows.checks:.200}"
            )
        else:
            yield Failure(prompt_id=found.prompt_id, reason=DUPLICATES[record], detail=where)


def _new_name(made: Prompt, seen: IdSet) -> str | None:
    """The id of a row, which is then seen; None where it came before.

    Of rows with the same responses and other labels the first keeps the id without labels, which stored runs know
    it by: `verify --repair` writes prompts again, and later stages must find them.
    """
    if not isinstance(made, Example):
        return made.prompt_id if seen.add(made.prompt_id) else None
    names = [made.prompt_id, labelled_id(made.prompt_id, made.pairs, made.rewards)]
    new = [name for name in names if name not in seen]
    if names[-1] not in new:
        return None
    for name in names:
        seen.add(name)
    return new[0]


def read_answers(source: PromptSource, look: Look = ignore) -> Iterator[Example | Failure]:
    """What somebody answered, row by row: to be judged, so an answer that is empty or was given before counts, too.

    Raises:
        DataError: a file cannot be read.
    """
    return (found for _, found in RowReader(source, look, of_one=True))


def mixed(
    parts: Sequence[Iterator[Prompt | Failure]], weights: Sequence[float | None]
) -> Iterator[Prompt | Failure]:
    """The rows of all parts: one after the other where they have no weights, else in turn.

    By weight, the next row is of the part that is furthest behind its share, and the rows end where that part has no
    more: to go on would change the shares. Rows that cannot be used do not count.
    """
    if None in weights:
        yield from chain.from_iterable(parts)
        return
    shares = [float(weight or 0) for weight in weights]
    taken = [0] * len(parts)
    while True:
        place = min(range(len(parts)), key=lambda i: ((taken[i] + 1) / shares[i], i))
        for row in parts[place]:
            yield row
            if not isinstance(row, Failure):
                taken[place] += 1
                break
        else:
            return


def _filtered(row: Prompt | Failure, checks: Sequence[Check]) -> Prompt | Failure:
    if isinstance(row, Prompt):
        for check in checks:
            failure = check(row)
            if failure is not None:
                return failure
    return row


def _unlabelled(row: Prompt) -> Failure | None:
    return None if row.target else Failure(prompt_id=row.prompt_id, reason=UNLABELLED, detail="has no target")


def _in_benchmark(benchmarks: Benchmarks, row: Prompt) -> Failure | None:
    question = benchmarks.found_in(row)
    return Failure(prompt_id=row.prompt_id, reason=IN_BENCHMARK, detail=question) if question else None


def _near_duplicate(dedup: Deduplicator, row: Prompt) -> Failure | None:
    """An exact repetition passes: several preferences or logged responses may have one prompt."""
    failure = dedup.check(replace(row, prompt_id=prompt_id(row.prompt, row.messages)))
    if failure is None or failure.reason == REPEATED:
        return None
    return replace(failure, prompt_id=row.prompt_id)
