"""The prompts of a job of rounds: those that validate, and whether there are enough to train on."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from dataclasses import replace
from itertools import islice

from rayflow.config import PromptSource, RunConfig
from rayflow.core.rows import Failure, Prompt
from rayflow.errors import ConfigError
from rayflow.pipeline.plan import committed_stage
from rayflow.pipeline.stages.prompts import PromptStage, no_prompts
from rayflow.pipeline.stages.set_aside import FRACTION
from rayflow.plans.run import build_run_plan
from rayflow.rounds.history import Validation, round_name
from rayflow.rounds.size import round_size
from rayflow.sources.files.locate import source_digest
from rayflow.sources.read import read, split_keys

_MIN_PROMPTS, _MIN_RESPONSES = 128, 160
"""A validation is not cut below these sizes: on less, rounds would be chosen by chance."""
FEW_PROMPTS = 16
"""On fewer, chance alone decides between rounds."""
_known_positions: dict[tuple[str, str], Sequence[float]] = {}
"""By a dataset's settings and content. They take a pass over the file, and one command plans its job several times."""


def validation_size(prompts_per_round: int) -> int:
    """The prompts on which rounds are compared, if the dataset can spare them."""
    return max(_MIN_PROMPTS, prompts_per_round // 2)


def planned_validation(config: RunConfig) -> Validation | None:
    """Half of a round's prompts and an eighth of its responses, which keeps measuring below a fifth of the time.

    None if a fixed number of rounds with a warm-up can spare too few prompts, as in a small night. The evaluation
    prompts then compare the rounds.

    Raises:
        ConfigError: no training prompt can be set aside.
    """
    source, train = config.prompts.validation, config.prompts.train
    is_counted = source is None or not config.rounds.prompts_per_round
    positions = _positions(train) if is_counted else []
    if is_counted and not positions:
        failures = list(read(train, Prompt))
        raise no_prompts(
            train, len(failures), next((each.detail for each in failures if isinstance(each, Failure)), "")
        )
    per_round = round_size(config) or len(positions)
    size = validation_size(per_round)
    if config.evaluate.validation is not None:
        size = config.evaluate.validation.num_prompts
    border = lowest = None
    if source is not None:
        held_out = _positions(source)
        size, lowest = min(size, len(held_out)), _lowest(held_out, size)
    else:
        size = min(
            size, len(positions) // 2 if config.evaluate.validation else round(FRACTION * len(positions))
        )
        if train.partly_labelled:  # the rows with a target have the hash 0
            size = min(size, sum(each > 0 for each in positions) // 2)
        rounds = config.rounds
        if size < FEW_PROMPTS and rounds.warm_up and rounds.num != "auto" and not config.evaluate.validation:
            return None
        border = positions[max(1, size) - 1]
        if border == positions[-1]:
            raise ConfigError(
                f"No prompt of {train.name} can be set aside to compare the rounds: there are too few, or most have "
                "the same first message or value of split_by, or a target under partly_labelled. Add prompts, "
                "or set prompts.validation."
            )
    size, responses = max(1, size), max(_MIN_RESPONSES, per_round * config.sample.num_drawn // 8)
    return Validation(
        num_prompts=size,
        num_samples=min(config.evaluate.num_samples, max(1, responses // size)),
        border=border,
        num_rows=None if border is None else train.limit,
        lowest=lowest,
    )


def grown_validation(config: RunConfig, first: Validation) -> Validation:
    """For a dataset that has changed: a sample of all its held-out prompts, the old and the new ones alike.

    Raises:
        ConfigError: there are none.
    """
    source = config.prompts.validation or config.prompts.train
    held_out = [each for each in _positions(source) if each >= (first.border or 0.0)]
    if not held_out:
        raise ConfigError(f"{source.name} has no prompt left to compare the rounds on. Add prompts.")
    size = first.num_prompts if config.evaluate.validation else max(_MIN_PROMPTS, first.num_prompts)
    return replace(
        first,
        num_prompts=min(size, len(held_out)),
        num_rows=source.limit,
        lowest=_lowest(held_out, size),
        content=source_digest(source),
    )


def _positions(source: PromptSource) -> Sequence[float]:
    """The hashes of a dataset's rows, the highest first."""
    name = source.model_dump_json(), source_digest(source)
    if name not in _known_positions:
        keys, rows = split_keys(source), read(source, Prompt)
        positions = (keys.position(row) for row in rows if isinstance(row, Prompt))
        _known_positions[name] = array("d", sorted(positions, reverse=True))
    return _known_positions[name]


def _lowest(positions: Sequence[float], size: int) -> float | None:
    """The hash from which `size` rows lie; None if that is all of them."""
    return positions[size - 1] if len(positions) > size else None


def check_enough_prompts(config: RunConfig) -> None:
    """Refuse a dataset that is too small for a fixed number of rounds, even with its validation prompts.

    Raises:
        ConfigError: with the numbers.
    """
    num, size = config.rounds.num, config.rounds.prompts_per_round
    if (
        num == "auto"
        or not isinstance(size, int)
        or committed_stage(config.root / round_name(num), "prompts")
    ):
        return
    num -= config.rounds.first_sampled - 1
    if (found := num_usable(config, num * size)) < num * size:
        raise ConfigError(
            f"{num} rounds of {size:,} new prompts need {num * size:,}, and {config.prompts.train.name} has "
            f"{found:,} usable ones. Lower rounds.num or rounds.prompts_per_round, or add prompts. With "
            "rounds.num: auto, prompts are used again when they run out."
        )


def num_usable(config: RunConfig, at_most: int) -> int:
    """The training prompts, counted no further than `at_most`."""
    stage = build_run_plan(config).stages["prompts"]
    assert isinstance(stage, PromptStage)
    return sum(1 for _ in islice((row for row in stage.undrawn.read() if isinstance(row, Prompt)), at_most))
