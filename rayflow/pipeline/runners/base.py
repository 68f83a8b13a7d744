"""The runner's interface. Every runner gives the same artifacts."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Protocol, TypeVar

from rayflow.config import PoolOptions
from rayflow.pipeline.stages.base import ShardStage, ShardWorker

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob


Metrics = dict[str, float]
Log = Callable[[str], None]
OnStep = Callable[[Metrics], None]
Result = TypeVar("Result")


class Runner(Protocol):
    """Decides where stages run; never what they compute."""

    def start(self, stages: Sequence[ShardStage]) -> None:
        """Get ready before time is spent; refuse what the machines cannot hold.

        Raises:
            StageError: a resource that was asked for is not there.
        """

    def run_shards(
        self, workers: Sequence[ShardWorker], shards: Sequence[int], check: Callable[[], None]
    ) -> None:
        """Run the stages of one stream on these shards; returns when every shard is committed in each.

        Args:
            workers: one per stage, in order.
            shards: indices that at least one stage lacks; those of attached streams too (see `ShardWorker`).
            check: called now and then; raises to stop a stage whose rows fail too often.
        """

    def train(self, job: TrainJob, pool: PoolOptions, max_restarts: int, on_step: OnStep) -> list[Metrics]:
        """Train, or go on from the newest checkpoint, and leave the model in `job.model_dir`.

        Args:
            job: what is trained on what.
            pool: workers.
            max_restarts: after a lost worker.
            on_step: called with the metrics of each step, soon after it.

        Returns:
            The metrics of every step, from the first.
        """

    def beside_trainers(self, work: Callable[[Log], Result], log: Log) -> Result:
        """Call `work` on a trainer's node, which has the disk and the cores for whole models. It logs its progress."""

    def release(self) -> None:
        """End the engine and the reward that stay loaded, so that the next step imports the user's code again."""

    def stop(self) -> None:
        """Free the machines; safe to call twice."""
