"""What a stage is for. Its name only names its directory, and may contain any name that the user chose."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

Purpose = Literal["training", "stay_close", "validation", "evaluation", "benchmark", "drift"]
Task = Literal["read", "source", "sample", "score", "select", "prepare", "train", "measure", "result"]
ComparedModel = Literal["", "policy", "baseline", "original"]


@dataclass(frozen=True)
class Role:
    """A stage's place in its job. It is no part of the fingerprint.

    Attributes:
        task: what the stage does. "source" samples some of the candidates that a later stage merges, and "result"
            ends a measurement.
        purpose: what its prompts are used for. The rows of a generation count as "training".
        side: the compared model whose responses it has. A comparison with the original model has "original".
    """

    task: Task = "prepare"
    purpose: Purpose = "training"
    side: ComparedModel = ""

    @property
    def is_held_out(self) -> bool:
        """Whether its prompts are those of the final evaluation or of a benchmark."""
        return self.purpose in ("evaluation", "benchmark")
