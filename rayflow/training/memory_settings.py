"""The memory settings that a group of training workers uses, as they are logged and stored."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any

from rayflow.core.formatting import memory
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place
from rayflow.training.options import CHOSEN


@dataclass(frozen=True)
class MemorySettings:
    """The values of `options.CHOSEN`, and the workers that they are for.

    Attributes:
        num_workers: of the group.
        gpu_bytes: the free memory of its smallest GPU before the model was loaded; None on CPUs.
        estimated_bytes: the estimated peak on each GPU; None where it is not known.
        min_workers: the fewest such GPUs that could resume this training.
        attention: the kernels of the first step; "" before it.
        fused: the times of the fused and the plain operations; "" without fused layers.
    """

    zero_stage: int
    gradient_checkpointing: bool
    micro_batch_tokens: int
    num_workers: int
    gpu_bytes: float | None = None
    estimated_bytes: float | None = None
    min_workers: int = 1
    attention: str = ""
    fused: str = ""

    @property
    def values(self) -> dict[str, Any]:
        """The settings by name."""
        return {name: vars(self)[name] for name in CHOSEN}

    def describe(self) -> str:
        """The log line at the start of training."""
        line = f"Training with {as_text(self.values)}"
        if self.estimated_bytes is not None:
            line += f": about {memory(self.estimated_bytes)} of {memory(self.gpu_bytes)} per GPU"
        if self.fused:
            line += f". Fused layers: {self.fused}"
        return f"{line}. Attention kernel: {self.attention}." if self.attention else f"{line}."

    def write(self, path: Place) -> None:
        """Store them as JSON."""
        path.parent.mkdir(parents=True, exist_ok=True)
        write_json(path, asdict(self))

    @classmethod
    def read(cls, path: Place) -> MemorySettings | None:
        """The inverse of `write`; None without the file."""
        return cls(**read_json(path)) if path.exists() else None


def as_text(values: dict[str, Any], prefix: str = "") -> str:
    """Settings as `--set` takes them."""
    return ", ".join(f"{prefix}{name}={str(value).lower()}" for name, value in values.items())
