"""What is trained on what: the job that travels to every worker."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from rayflow.models.downcast import default_dtype
from rayflow.models.fused_layers import FusedLayers
from rayflow.storage.paths import Place, as_place
from rayflow.training.options import Objective, Precision, TrainOptions

if TYPE_CHECKING:
    from rayflow.training.memory_settings import MemorySettings


@dataclass(frozen=True)
class TrainJob:
    """What is trained on what.

    Attributes:
        options: the stage's settings.
        model_path: local folder or hub id of the model that training starts from.
        groups_path: file of `dataset.write_groups`.
        output_dir: gets `metrics.jsonl` and `model/`; on a cluster, a folder that all machines see.
        seed: of the shuffle, and of a reward model's new head.
        judge: compares a model with the baseline, where `options.choose` asks for it.
        objective: what the model puts out for a response.
        orders: in how many orders the file holds each item, one after the other and alike in their loss units; an
            epoch trains on one of them, drawn anew by (seed, epoch).
        memory_limit: the largest memory settings to use, after a GPU ran out of memory (see `out_of_memory`).
        rate_cuts: the factors of the guessed adaptive rate, one for each first step that overshot (see `overshoot`).
        ordinary_path: Parquet file of `StartResponse` rows, for `options.stay_close`.
        trial_save: whether to save and read back the model before the first step (see `loop.try_to_save`).
    """

    options: TrainOptions
    model_path: str
    groups_path: Place
    output_dir: Place
    seed: int
    judge: Judge | None = None
    objective: Objective = "policy"
    orders: int = 1
    memory_limit: MemorySettings | None = None
    rate_cuts: tuple[float, ...] = ()
    ordinary_path: Place | None = None
    fused_layers: FusedLayers = "auto"
    trial_save: bool = True

    @property
    def precision(self) -> Precision:
        """`options.precision`, or else the one that keeps what the starting model has learned."""
        return self.options.precision or default_dtype(self.model_path)

    @property
    def metrics_path(self) -> Place:
        """One JSON line per optimizer step."""
        return as_place(self.output_dir) / "metrics.jsonl"

    @property
    def model_dir(self) -> Place:
        """The trained model folder."""
        return as_place(self.output_dir) / "model"

    @property
    def checkpoints_dir(self) -> Place:
        """Where the runners keep the checkpoints."""
        return as_place(self.output_dir) / "checkpoints"

    @property
    def memory_path(self) -> Place:
        """The memory settings of the latest start on GPUs."""
        return as_place(self.output_dir) / "memory.json"

    @property
    def memory_limit_path(self) -> Place:
        """`memory_limit`, kept for a later command that resumes this training."""
        return as_place(self.output_dir) / "memory-limit.json"

    @property
    def rate_cuts_path(self) -> Place:
        """`rate_cuts`, kept for a later command that resumes this training."""
        return as_place(self.output_dir) / "rate-cuts.json"

    @property
    def saving_progress_path(self) -> Place:
        """A file that grows while a model is saved and read back, so that the stall watch sees progress."""
        return as_place(self.output_dir) / "saving"

    @property
    def time_left_path(self) -> Place:
        """The latest `time_left.Estimate`, while the steps run."""
        return as_place(self.output_dir) / "time-left.json"

    @property
    def converted_dir(self) -> Place:
        """Where a checkpoint is converted for another number of workers; all machines see it."""
        return as_place(self.output_dir) / "universal"

    @property
    def meeting_dir(self) -> Place:
        """Where workers wait for each other when it may take long; all machines see it."""
        return as_place(self.output_dir) / "meeting"


class Judge(Protocol):
    """Compares a model folder with the baseline; travels to every worker.

    Attributes:
        max_failed_fraction: of the validation prompts, so many may fail at a checkpoint that is chosen.
        reward_bytes: of the reward's weights, which are loaded next to the model.
    """

    max_failed_fraction: float
    reward_bytes: float

    def __call__(self, model_dir: Place, rank: int, world_size: int) -> tuple[float, int, int]:
        """(sum of win shares, prompts that did not fail, all compared prompts) of this worker's validation prompts."""
