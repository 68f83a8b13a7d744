"""The prompts of a job of rounds: the size of the validation, what is set aside for it, and each round's range."""

from __future__ import annotations

from dataclasses import replace
from itertools import cycle, islice

from rayflow.config import PromptSource, RunConfig
from rayflow.core.rows import Failure, Prompt
from rayflow.errors import ConfigError
from rayflow.pipeline.method import Method
from rayflow.pipeline.plans.benchmarks import training_source
from rayflow.pipeline.rounds.history import History, Validation
from rayflow.pipeline.stages.prompts import no_prompts
from rayflow.pipeline.stages.set_aside import num_set_aside
from rayflow.sources.files.locate import source_digest
from rayflow.sources.holdout import position_of
from rayflow.sources.read import read, split_keys

_MIN_PROMPTS, _MIN_RESPONSES = 40, 160
"""A validation is not cut below these sizes: on less, rounds would be chosen by chance."""
_SPLIT_ROWS = 50_000
"""Validation prompts are set aside among so many first rows of the dataset."""


def planned_validation(config: RunConfig) -> Validation:
    """Half of a round's prompts and an eighth of its responses, which keeps measuring below a fifth of the time.

    Raises:
        ConfigError: no training prompt can be set aside.
    """
    source, train = config.prompts.validation, config.prompts.train
    first_rows = train.model_copy(update={"limit": min(train.limit or _SPLIT_ROWS, _SPLIT_ROWS)})
    positions = _positions(train, first_rows.limit)
    if not positions:
        failures = list(islice(read(first_rows, Prompt), _SPLIT_ROWS))
        raise no_prompts(
            train, len(failures), next((each.detail for each in failures if isinstance(each, Failure)), "")
        )
    per_round = config.rounds.prompts_per_round or len(positions)
    size = max(_MIN_PROMPTS, per_round // 2)
    if config.evaluate.validation is not None:
        size = config.evaluate.validation.num_prompts
    border = None
    if source is not None:
        size = sum(1 for _ in islice((row for row in read(source, Prompt) if isinstance(row, Prompt)), size))
    else:
        size = min(size, len(positions) // 2 if config.evaluate.validation else num_set_aside(len(positions)))
        border = positions[max(1, size) - 1]
        if border == positions[-1]:
            raise ConfigError(
                f"No prompt of {train.name} can be set aside to compare the rounds: there are too few, or most have "
                "the same first message or value of split_by. Add prompts, or set prompts.validation."
            )
    size, responses = max(1, size), max(_MIN_RESPONSES, per_round * config.sample.num_drawn // 8)
    return Validation(
        num_prompts=size,
        num_samples=min(config.evaluate.num_samples, max(1, responses // size)),
        border=border,
        num_rows=None if border is None else first_rows.limit,
    )


def grown_validation(config: RunConfig, first: Validation) -> Validation:
    """For a dataset that has changed: a sample of all its held-out prompts, the old and the new ones alike.

    Raises:
        ConfigError: there are none.
    """
    source = config.prompts.validation or config.prompts.train
    held_out = [each for each in _positions(source, source.limit) if each >= (first.border or 0.0)]
    if not held_out:
        raise ConfigError(f"{source.name} has no prompt left to compare the rounds on. Add prompts.")
    size = first.num_prompts if config.evaluate.validation else max(2 * _MIN_PROMPTS, first.num_prompts)
    return replace(
        first,
        num_prompts=min(size, len(held_out)),
        num_rows=source.limit,
        lowest=held_out[size - 1] if len(held_out) > size else None,
        content=source_digest(source),
    )


def _positions(source: PromptSource, limit: int | None) -> list[float]:
    """The hashes of a dataset's first rows, the highest first."""
    keys, rows = split_keys(source), read(source.model_copy(update={"limit": limit}), Prompt)
    return sorted((position_of(keys.key(row)) for row in rows if isinstance(row, Prompt)), reverse=True)


def fixed_ranges(config: RunConfig) -> list[tuple[int, int]]:
    """Each round's `train_range` where the validation has taken some of the prompts that a fixed number counted on."""
    num, size = config.rounds.num, config.rounds.prompts_per_round
    assert num != "auto" and size is not None
    total = max(1, num_usable(config, num * size))
    stops = [min(stop, total) for stop in range(size, total + size, size)]
    return [(max(0, stop - size), stop) for stop in islice(cycle(stops), num)]


def next_range(config: RunConfig, history: History) -> tuple[int, int] | None:
    """The next round's `train_range` under `auto`: unused prompts first, and then all of them again in order."""
    size = config.rounds.prompts_per_round
    if size is None:
        return None
    stops = [each.train_range[1] for each in history.rounds if each.result and each.train_range] or [0]
    total = num_usable(config, max(stops) + size)
    start = next((stop for stop in (max(stops), stops[-1]) if stop < total), 0)
    stop = max(1, min(start + size, total))
    return max(0, stop - size), stop


def num_usable(config: RunConfig, at_most: int) -> int:
    """The training prompts, counted no further than `at_most`."""
    method = Method(config)
    record = method.prompts if config.selects else method.given
    rows = (row for row in read(training_source(config), record) if isinstance(row, Prompt))
    return sum(1 for _ in islice(rows, at_most))
