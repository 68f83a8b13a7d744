"""The rows, responses and tokens of each stage, estimated before it runs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cache, partial
from pathlib import Path

import pyarrow.parquet as pq

from rayflow.config import PromptSource
from rayflow.core.rows import Prompt
from rayflow.errors import ArtifactError, DataError
from rayflow.models.chat.episode import episodes_of
from rayflow.pipeline.checks.data import surveyed
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Stage, read_rows
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.search import SearchStage
from rayflow.pipeline.stages.set_aside import SetAsideStage, num_set_aside
from rayflow.sources.files.locate import data_files
from rayflow.sources.survey import Survey

_TEXT_BYTES = 4
"""Of a prompt's text for each of its tokens; no tokenizer is loaded for an estimate."""


def read_tokens(plan: Plan, stage: Stage, responses: int | None) -> float | None:
    """Of each prompt once, and of so many responses to it."""
    tokens = response_tokens(plan, stage, responses)
    return tokens and tokens + (stage_rows(plan, stage) or 0) * stage_prompt_tokens(plan, stage)


def stage_prompt_tokens(plan: Plan, stage: Stage) -> float:
    """The mean tokens of the first prompts that a stage works on; 0 where they cannot be read yet."""
    return prompt_tokens(_first_prompts(plan, stage))


def episode_tokens(plan: Plan, stage: Stage) -> list[list[int]]:
    """With `source: given`, the tokens of each response of the first prompts, estimated from their bytes."""
    groups = filter(None, (episodes_of(each.metadata) for each in _first_prompts(plan, stage)))
    return [
        [1 + len(each.text.encode(errors="replace")) // _TEXT_BYTES for each in group] for group in groups
    ]


def _first_prompts(plan: Plan, stage: Stage) -> Sequence[Prompt]:
    source = source_of(plan, stage)
    artifact = plan.artifacts[source.name]
    if not isinstance(source, PromptStage):
        return ()
    try:
        return read_rows([artifact], 0, Prompt) if artifact.committed else surveyed(source).first
    except (DataError, ArtifactError):  # a study has still to write them; damage is told when they are read
        return ()


def prompt_tokens(prompts: Sequence[Prompt]) -> float:
    """Their mean tokens, estimated from their bytes."""
    return (
        sum(len(each.text.encode(errors="replace")) for each in prompts) / max(1, len(prompts)) / _TEXT_BYTES
    )


def response_tokens(plan: Plan, stage: Stage, responses: int | None) -> float | None:
    """Of so many responses to each prompt, as long as they may be."""
    rows, sampling = stage_rows(plan, stage), plan.config.sampling
    if rows is None or responses is None or sampling is None:
        return None
    samplers = (each.resources() for each in (stage, *map(plan.stages.__getitem__, stage.inputs)))
    own = next(
        (used.max_tokens for used in samplers if used and used.max_tokens), None
    )  # a benchmark's differs
    return rows * responses * (own or sampling.longest_response)


def num_drawn(plan: Plan, stage: Stage) -> int | None:
    """How many responses to a prompt a stage reads: those of the sampler before it."""
    before = [plan.stages[name].resources() for name in stage.inputs]
    return sum(used.num_stored for used in before if used) or None


def num_accepted(plan: Plan) -> int | None:
    """How many responses to a prompt are learned from, at the most."""
    method = plan.method
    if method is None or method.config.source != "sampled":
        return None
    accepted = method.selection_needs.num_accepted or method.config.sample.num_drawn
    pairs = method.pairing_needs.pairs_wanted
    return min(accepted, 2 * pairs) if pairs and not method.needs.unpaired else accepted


def source_of(plan: Plan, stage: Stage) -> Stage:
    """The stage that stores the prompts which this one works on."""
    while stage.inputs:
        stage = plan.stages[stage.inputs[0]]
    return stage


def stage_rows(plan: Plan, stage: Stage) -> int | None:
    """The prompts that a stage works on."""
    rows = _source_rows(plan, source_of(plan, stage))
    return rows and rows_after_set_aside(plan, stage, rows)


def rows_after_set_aside(plan: Plan, stage: Stage, source_rows: int) -> int:
    """Those of its source's rows that a stage works on: fewer if it validates on a part of the training prompts."""
    is_set_aside = any(isinstance(plan.stages[name], SetAsideStage) for name in stage.inputs[:1])
    return num_set_aside(source_rows) if is_set_aside else source_rows


def search_steps(plan: Plan) -> int:
    """The optimizer steps of each training of a search; 0 without one, or where the rows are not known."""
    search = plan.stages.get("train")
    if not isinstance(search, SearchStage) or not (rows := stage_rows(plan, search)):
        return 0
    rows -= num_set_aside(rows) if search.set_aside else 0
    return search.options.steps_per_epoch(rows) * search.options.num_epochs


def _source_rows(plan: Plan, stage: Stage) -> int | None:
    artifact = plan.artifacts[stage.name]
    if artifact.committed:
        return artifact.manifest().num_rows
    if not isinstance(stage, PromptStage):
        return None
    try:
        seen = surveyed(stage)
    except DataError:  # a study has still to write it
        return None
    return num_unstored(stage, seen)


def usable_at_least(stage: Stage) -> int:
    """For a source whose rows cannot be counted: those that its survey has seen."""
    try:
        return (stage.num_taken(surveyed(stage).num_usable) or 0) if isinstance(stage, PromptStage) else 0
    except DataError:
        return 0


def num_unstored(stage: PromptStage, seen: Survey) -> int | None:
    """About how many rows a stage will store, by the survey of its source."""
    # A snapshot and a survey have only the rows of the span.
    if stage.snapshot is not None:
        return replace(stage, span=None).num_taken(stage.snapshot.manifest().num_rows)
    if seen.is_whole:
        return replace(stage, span=None).num_taken(seen.num_usable)
    counted = num_rows(stage.source)
    return stage.num_taken(counted and max(counted, seen.num_usable))  # a stray quote hides a table's lines


def num_rows(source: PromptSource) -> int | None:
    """About how many rows a large source has; None where they would have to be read for that."""
    total = _of_mix(source) if source.mix else _in_files(data_files(source))
    if total is not None and source.hash_range:
        total = round(total * (source.hash_range[1] - source.hash_range[0]))
    return source.limit if total is None else min(total, source.limit or total)


def _of_mix(source: PromptSource) -> int | None:
    """All rows of its sources; by weight, as many as there are until one of them has no more."""
    counts = [count for part in source.mix if (count := num_rows(part)) is not None]
    weights = [part.weight for part in source.mix if part.weight is not None]
    if len(counts) < len(source.mix):
        return None
    if len(weights) < len(counts):
        return sum(counts)
    return int(sum(weights) * min(count / weight for count, weight in zip(counts, weights, strict=True)))


def _in_files(paths: Iterable[Path]) -> int | None:
    total = 0
    for path in paths:
        if path.suffix == ".parquet":
            total += pq.read_metadata(path).num_rows
        elif path.suffix in (".jsonl", ".csv", ".tsv"):
            found = path.stat()
            total += _lines(path, found.st_size, found.st_mtime_ns)
        else:
            return None
    return total


@cache
def _lines(path: Path, size: int, changed: int) -> int:
    """Of a file of this size and time: every stage of a plan asks. A table's header and quoted lines do not count."""
    with path.open("rb") as file:
        parts = iter(partial(file.read, 1 << 20), b"")
        if path.suffix == ".jsonl":
            return sum(part.count(b"\n") for part in parts)
        total = quotes = 0
        for part in parts:
            pieces = part.split(b'"')
            total += b"".join(pieces[quotes % 2 :: 2]).count(b"\n")
            quotes += len(pieces) - 1
        return max(0, total - 1)
