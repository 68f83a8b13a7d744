"""The estimates of `capacity` as findings, with their warnings."""

from __future__ import annotations

import itertools
import math
import shutil
from collections.abc import Iterator

from rayflow.core.events import Finding, Notice, Table
from rayflow.core.formatting import count, memory
from rayflow.pipeline.checks.capacity import (
    Need,
)
from rayflow.pipeline.checks.pool_advice import describe_sampler, rounded
from rayflow.pipeline.checks.row_counts import (
    num_accepted,
    search_steps,
    stage_rows,
)
from rayflow.pipeline.placement import gpus_at_once, unused_gpus
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.validation import validation_sampling
from rayflow.runtime.gpu_specs import GIB
from rayflow.storage.bucket.path import Bucket
from rayflow.training.memory import (
    model_size,
)
from rayflow.training.search import first_rate, planned_models, rate_text


def capacity_findings(plan: Plan, found: list[Need]) -> Iterator[Finding]:
    """What the stages take: a table where there are GPUs, and a line where the disk is too small."""
    if any(need.gpus for need in found):
        yield from _estimates(found)
        for line in filter(None, (need.settings for need in found)):
            yield Notice(line)
    for need in found:
        if need.gpus and need.room is not None and need.least <= need.room < need.likely:
            told = f"{need.stage} may run out of memory. {need.remedy}."
            yield Notice(told, "warning")
    for told in (*_warnings(found), *gpus_at_once(plan, [need.stage for need in found]), *unused_gpus(plan)):
        yield Notice(told, "warning")
    if warning := disk_warning(plan, sum(need.disk for need in found)):
        yield Notice(warning, "warning")


def describe_search(plan: Plan) -> str:
    """The dry run's line on what a search adds to one training; "" without one."""
    method, train = plan.method, plan.stages.get("train")
    if train is None or method is None or not method.config.train.searches:
        return ""
    config = method.config
    options, rows, size = config.train, stage_rows(plan, train), model_size(config.model)
    steps = search_steps(plan)
    is_auto = options.learning_rate == "auto"
    trainings = ("up to " if is_auto else "") + count(planned_models(options, steps)[0], "training")
    if is_auto and rows and size:
        trainings += f", beginning near {rate_text(first_rate(options, size.parameters, steps))}"
    line = f"Learning rate search: {trainings}, on the same samples and scores."
    validating = stage_rows(plan, plan.stages["valid-sample-sft"])
    if not (rows and validating):
        return line
    responses = validating * validation_sampling(config).num_candidates
    source = "set aside from training" if config.prompts.validation is None else "of prompts.validation"
    line += f" Each model or average generates {count(responses, 'response')} to {count(validating, 'prompt')} {source}"
    if accepted := num_accepted(plan):
        line += (
            f", and each training reads up to {rows * accepted * options.num_epochs:,} responses. Sampling generates "
            f"{rows * config.sample.num_drawn:,}, once"
        )
    return f"{line}."


def _warnings(found: list[Need]) -> Iterator[str]:
    """Those of all stages, equal ones once."""
    first = {told: need.stage for need in reversed(found) for told in need.warnings}
    yield from (
        f"{need.stage}: {told}" for need in found for told in need.warnings if first[told] == need.stage
    )


def _steps(found: list[Need]) -> list[list[Need]]:
    """The needs of the stages that run side by side, step by step."""
    return [list(step) for _, step in itertools.groupby(found, key=lambda need: need.stream or id(need))]


def _clock_hours(step: list[Need]) -> float:
    """A stream takes as long as its slowest pool, or as its pools together where they share GPUs."""
    together = sum(need.hours or 0 for need in step) / max(1, math.ceil(sum(need.gpus for need in step)))
    return max(together, *(need.clock_hours or 0 for need in step))


def gpu_hours_of(found: list[Need]) -> float:
    """Of all these stages; 0 where nothing is known."""
    return sum(need.hours or 0 for need in found)


def wall_hours_of(found: list[Need]) -> float:
    """The same in wall-clock time."""
    return sum(map(_clock_hours, _steps(found)))


def _estimates(found: list[Need]) -> Iterator[Finding]:
    headings = ("estimate", "GPUs", "memory per GPU", "disk", "GPU hours", "clock hours")
    rows = [(need.stage, *_cells(need)) for need in found if need.least]
    yield Table(headings, rows, numeric=headings[1:], unbroken=headings)
    kinds = sorted({need.gpu.name for need in found if need.gpu and need.hours is not None})
    if kinds:
        total, clock = rounded_hours(gpu_hours_of(found)), rounded_hours(wall_hours_of(found))
        told = (
            f"GPU hours: {total} in total, {clock} of wall-clock time, estimated from the published speed of "
            f"{' and '.join(kinds)}. Startup and idle time are not included."
        )
        yield Notice(told)
    samplers = [need for need in found if need.sampler]
    for need in samplers:
        if need.sampler and (need is samplers[0] or (need.hours or 0) >= 1):
            yield Notice(f"{need.stage}: {describe_sampler(need.sampler)}.")
    if any(need.gpus and need.gpu is None for need in found):
        told = "Set the GPU type (gpu: H100 in compute.nodes) to check that each stage fits into its memory."
        yield Notice(told)


def _cells(need: Need) -> Iterator[str]:
    """What a row says behind the stage's name; nothing where nothing is known."""
    yield f"{need.gpus:g} {need.gpu.name if need.gpu else ''}".strip() if need.gpus else ""
    of = f" of {need.gpu.memory / GIB:.0f}" if need.gpu else ""
    yield f"{need.likely / GIB:.0f}{of} GiB" if need.gpus else ""
    yield memory(need.disk) if need.disk >= GIB else ""
    yield from ("" if hours is None else rounded_hours(hours) for hours in (need.hours, need.clock_hours))


def rounded_hours(hours: float) -> str:
    return "under 1" if hours < 1 else rounded(hours)


def disk_warning(plan: Plan, wanted: float) -> str:
    """The warning that the disk has fewer than `wanted` bytes free; "" if it has enough."""
    place = plan.config.root
    if isinstance(place, Bucket):
        return ""
    while not place.exists():
        place = place.parent
    free = shutil.disk_usage(place).free
    if wanted <= free:
        return ""
    return (
        f"{plan.config.runs_dir} has {memory(free)} free, and this run may store {memory(wanted)}: free "
        "disk space, or lower train.keep_checkpoints."
    )
