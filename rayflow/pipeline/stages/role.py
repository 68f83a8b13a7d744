"""What a stage is for. Its name only names its directory, and may contain any name that the user chose."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

Purpose = Literal["training", "stay_close", "validation", "evaluation", "benchmark", "drift"]
Task = Literal["read", "source", "sample", "score", "select", "prepare", "train", "measure", "result"]
ComparedModel = Literal["", "policy", "baseline", "original"]

_STEP_OF_TASK = {"read": "prompts", "source": "sample", "prepare": "prepare training"}
_STEP_OF_SIDE = {
    "policy": "test trained model",
    "baseline": "test baseline",
    "original": "test original model",
}
_STEP_OF_PURPOSE = {
    "stay_close": "prepare training",
    "validation": "validate",
    "evaluation": "evaluate",
    "benchmark": "benchmark",
    "drift": "check other tasks",
}


@dataclass(frozen=True)
class Role:
    """A stage's place in its job. It is no part of the fingerprint.

    Attributes:
        task: what the stage does. "source" samples some of the candidates that a later stage merges, and "result"
            ends a measurement.
        purpose: what its prompts are used for. The rows of a generation count as "training".
        side: the compared model whose responses it has. A comparison with the original model has "original".
        subject: the name that the user gave to its source, its benchmark, or its reward in an evaluation. Roles that
            differ only in it are equal, so that one role finds the stages of all benchmarks.
    """

    task: Task = "prepare"
    purpose: Purpose = "training"
    side: ComparedModel = ""
    subject: str = field(default="", compare=False)

    @property
    def is_held_out(self) -> bool:
        """Whether its prompts are those of the final evaluation or of a benchmark."""
        return self.purpose in ("evaluation", "benchmark")

    @property
    def step_name(self) -> str:
        """The plain name under which users see the stage, in every kind of job."""
        if self.purpose == "training":
            return _STEP_OF_TASK.get(self.task, self.task)
        if self.purpose == "evaluation" and self.side:
            return _STEP_OF_SIDE[self.side]
        return _STEP_OF_PURPOSE[self.purpose]
