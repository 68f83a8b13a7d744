"""Which checkpoint becomes the model: the one with the best proxy win rate on validation prompts.

Every so many optimizer steps the policy is written as a model folder, samples, and is compared with a
baseline by the reward; the workers share the prompts. What compares is handed in: training knows no reward.
Win rates over other prompts are not comparable, so a checkpoint at which too many have none cannot be chosen.

Source: RSO (arXiv:2309.06657) section 4, which picks the checkpoint with the best proxy-reward win rate
against the SFT target.
"""

from __future__ import annotations

import math
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
import torch

from rayflow.errors import DataError, ModelError
from rayflow.models.device_map import readers
from rayflow.models.resolve import CHECKSUMS
from rayflow.runtime.hardware import free_gpu_memory
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.files import sync
from rayflow.storage.paths import Place, as_place, delete, forget_local, move
from rayflow.training.memory import model_size
from rayflow.training.metrics import NUM_PROMPTS, WIN_RATE, Metrics, read_metrics

if TYPE_CHECKING:
    from rayflow.training.backends.base import Backend
    from rayflow.training.checkpoints import CheckpointStore
    from rayflow.training.job import TrainJob
    from rayflow.training.read_back import Probe


class Chooser:
    """Evaluates at the right steps, keeps the best model, and says when to stop.

    Args:
        job: its options say how often; its judge compares.
        backend: set up.
        store: of the checkpoints from which training may go on.
        first_step: optimizer steps done; evaluations of later steps, before a restart, count for nothing.
        probe: on which each saved candidate is compared with the trainer's model.
    """

    def __init__(
        self,
        job: TrainJob,
        backend: Backend,
        store: CheckpointStore,
        first_step: int,
        probe: Probe | None = None,
    ) -> None:
        assert job.options.choose is not None and job.judge is not None
        self._job, self._backend, self._options, self._judge = job, backend, job.options.choose, job.judge
        self._store, self._probe = store, probe
        self._folder = as_place(job.output_dir) / "candidates"
        lines = [line for line in read_metrics(job.metrics_path) if line["step"] <= first_step]
        self._rates = {
            int(line["step"]): line.get(WIN_RATE, -math.inf)
            for line in lines
            if WIN_RATE in line or NUM_PROMPTS in line
        }

    def after(self, step: int, total: int) -> Metrics:
        """Evaluate if it is time, else {}. Every worker calls it at every step.

        Returns:
            How many validation prompts did not fail, and the win rate unless they are too few.
        """
        if step % (self._options.every_steps or total) and step != total:
            return {}
        folder = self._of(step)
        self._backend.save_model(folder, self._job.model_path, self._probe)
        readers = self._readers(folder)
        with self._backend.long_wait():
            share = (0.0, 0, 0)
            if self._backend.rank in readers:
                share = self._judge(folder, readers.index(self._backend.rank), len(readers))
                free_gpu_memory()  # of the GPUs that other workers have lent
        forget_local(folder)
        wins, prompts, asked = self._backend.add_up(np.array(share, dtype=np.float64))
        if not prompts:
            raise DataError("No validation prompt has a scored response. See the training logs.")
        enough = asked - prompts <= self._judge.max_failed_fraction * asked
        self._rates[step] = float(wins / asked) if enough else -math.inf
        if self._backend.rank == 0:
            self._delete_beaten(step)
        return {NUM_PROMPTS: float(prompts)} | ({WIN_RATE: self._rates[step]} if enough else {})

    def _readers(self, folder: Place) -> list[int]:
        """The workers that load the model: all of them, or, where a GPU has no room for it, some on several GPUs."""
        rank, world_size = self._backend.rank, self._backend.world_size
        if not torch.cuda.is_available():
            return list(range(world_size))
        free_gpu_memory()
        own = np.zeros((2, world_size))
        # The workers of a machine follow each other, as their GPUs do: its first one's number stands for it.
        own[:, rank] = rank - torch.cuda.current_device(), torch.cuda.mem_get_info()[0]
        machines, free = self._backend.add_up(own)
        model = model_size(str(folder))
        size = model.loaded(self._job.options.precision) if model else 0
        size += getattr(self._judge, "reward_bytes", 0)  # what scores the answers lies beside it
        if not (found := readers(size, free.tolist(), machines.tolist())):
            raise ModelError(
                f"Checkpoints cannot be compared: the model and the reward model need {size / 2**30:.0f} GiB, and no "
                "node has that much GPU memory free during training. Remove train.choose, or set "
                "train.zero_stage=3."
            )
        return found

    def _delete_beaten(self, step: int) -> None:
        """Keep the best model of now, and of every checkpoint that a restart may go back to."""
        ends = (*self._store.steps(), step)
        best = {self._best({s: rate for s, rate in self._rates.items() if s <= end}) for end in ends}
        kept = {self._of(number) for number in best}
        for folder in self._folder.iterdir():
            if folder not in kept:
                delete(folder, first=(CHECKSUMS,))

    def _of(self, step: int) -> Place:
        return self._folder / f"step-{step:08d}"

    @property
    def finished(self) -> bool:
        """Whether the last `patience` evaluations brought nothing better."""
        patience = self._options.patience
        return (
            patience is not None and sum(step > self._best(self._rates) for step in self._rates) >= patience
        )

    def keep_best(self) -> None:
        """The best model takes the place of the trained one; the other candidates go.

        A kill after the move leaves the best model in its place: called again, this leaves it there.

        Raises:
            DataError: at no step had enough validation prompts a win share.
        """
        if self._rates and max(self._rates.values()) == -math.inf:
            raise DataError(
                "No checkpoint can be chosen: at every evaluation, more validation prompts had no scored response "
                f"than max_failed_fraction={self._judge.max_failed_fraction:g} allows. The training logs give the "
                "reason for each prompt. Fix that, or raise max_failed_fraction."
            )
        if self._backend.rank:
            return
        target, best = self._job.model_dir, self._of(self._best(self._rates))
        is_whole = (best / CHECKSUMS).is_file() if isinstance(best, Bucket) else best.exists()
        if is_whole or not target.exists():
            delete(target, first=(CHECKSUMS,))
            move(best, target, last=(CHECKSUMS,))
            if isinstance(target, Path):
                sync(target.parent)  # before the manifest that says it is there
        delete(self._folder)

    @staticmethod
    def _best(rates: dict[int, float]) -> int:
        """The first of the steps with the highest win rate; 0 before any evaluation."""
        return max(rates, key=lambda step: (rates[step], -step), default=0)
