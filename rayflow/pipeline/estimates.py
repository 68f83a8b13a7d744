"""The plan's estimates for GPU stages, stored so that the report can show them beside the measurements."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING

from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from rayflow.pipeline.checks.capacity import Need

FILE = "estimates.json"


@dataclass(frozen=True)
class Estimate:
    """Of one stage.

    Attributes:
        gpus: their number and type, such as "8 H100".
        memory_bytes: on each GPU.
        seconds: wall time without startup.
        tokens_per_second: of all engines together; None for a stage that generates nothing.
    """

    gpus: str
    memory_bytes: int
    seconds: float | None
    tokens_per_second: float | None


def store_estimates(root: Place, needs: Iterable[Need]) -> None:
    """Add those of the stages that are about to run."""
    new = {
        need.stage: Estimate(
            f"{need.gpus:g} {need.gpu.name}",
            int(need.likely),
            None if need.clock_hours is None else need.clock_hours * 3600,
            need.sampler.tokens_per_second * need.busy / need.sampler.tensor_parallel
            if need.sampler
            else None,
        )
        for need in needs
        if need.gpus and need.gpu
    }
    if new:
        write_json(root / FILE, {stage: asdict(each) for stage, each in (read_estimates(root) | new).items()})


def read_estimates(root: Place) -> dict[str, Estimate]:
    """By stage; empty for a job without GPUs."""
    stored = read_json(root / FILE) if (root / FILE).exists() else {}
    return {stage: Estimate(**each) for stage, each in stored.items()}
