"""Workers that lose their process, and workers that lose their machine.

A crash counts against `max_restarts`, a machine that is lost does not. Ray counts both alike, so it is told to restart
without end, and an actor that starts looks at where it ran before: which of these machines are still there?

What a lost actor had in work, Ray keeps for that actor, until there is room for it again. Where no other machine comes,
the rest of the stream would be finished, and these shards waited for. So the stream is then begun again with what is
left to do, on the machines that are left.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import ray

from rayflow.errors import STORAGE_ERRORS, StageError
from rayflow.pipeline.runners.ray.nodes import machines
from rayflow.pipeline.runners.stalls import signs_of_life
from rayflow.pipeline.stages.base import ShardWorker
from rayflow.runtime.signals import interrupt_main_thread, interrupted_by_ourselves
from rayflow.storage.paths import Place

FOLDER = "restarts"

PATIENCE_S = 300.0
"""After a machine was lost, for which nothing may be finished: time for another one, and its engine, to start."""
LOOK_S = 15.0


class MachineLostError(Exception):
    """A machine was lost, and nothing has been finished since for longer than a shard takes."""


@contextlib.contextmanager
def without_lost_machines(
    workers: Sequence[ShardWorker], logs: Place, running: Sequence[Place] = ()
) -> Iterator[None]:
    """End the block when it waits for a machine that is gone.

    Args:
        workers: of the stages whose shards the block computes.
        logs: of the run, where their actors name their machines. Others may go: a cluster gives back those that idle.
        running: the records of actors that were there before the block (see `Restarts.records`).

    Raises:
        MachineLostError: so that what is left can be computed by the others.
    """
    stop, ended, before = threading.Event(), threading.Event(), set(_actors(workers, logs))
    seen = machines()

    def watch() -> None:
        progress, since = None, 0.0
        while not stop.wait(LOOK_S):
            with contextlib.suppress(*STORAGE_ERRORS, ray.exceptions.RayError):
                alive = machines()
                seen.update(alive)
                if seen == alive:  # spares reading a file for every actor
                    continue
                hosts: set[str] = set()
                for path in {*_actors(workers, logs), *running} - before:
                    hosts.update(path.read_text().split()[-1:])
                if hosts <= alive:
                    seen.intersection_update(alive)
                    progress = None
                    continue
                # A machine that comes may take the place of the one that went, and gets its time, too.
                if (now := (alive, signs_of_life(workers))) != progress:
                    progress, since = now, time.monotonic()
                waited = time.monotonic() - since
                if waited > PATIENCE_S and waited > 2 * _longest(workers) and not stop.is_set():
                    ended.set()
                    if not interrupt_main_thread():
                        ended.clear()
                    return

    threading.Thread(target=watch, daemon=True, name="lost-machines").start()
    try:
        yield
    except KeyboardInterrupt as error:
        if not ended.is_set():
            raise
        interrupted_by_ourselves()
        raise MachineLostError from error
    finally:
        stop.set()


def _actors(workers: Sequence[ShardWorker], logs: Place) -> list[Place]:
    """Where the actors of these stages have named their machines (see `Restarts`), those of earlier streams too."""
    return [path for worker in workers for path in (logs / FOLDER).glob(f"{worker.stage.name}-*")]


def _longest(workers: Sequence[ShardWorker]) -> float:
    """Seconds that the slowest shard has taken so far."""
    shards = (worker.target.shards for worker in workers)
    return max(
        (marker.seconds for each in shards for _, marker in each.markers(each.committed())), default=0.0
    )


@dataclass(frozen=True)
class Restarts:
    """How often an actor may lose its process.

    Attributes:
        logs: folder of the run's logs, which all machines see.
        limit: losses on machines that went on.
        notice_s: how long Ray may take to notice that a machine is gone, whose processes may have gone before it.
    """

    logs: Place
    limit: int
    notice_s: float = 40.0

    def records(self, name: str) -> list[Place]:
        """The files in which the actors that were counted under `name` list their nodes."""
        return list((self.logs / FOLDER).glob(f"{name}-*"))

    def count(self, name: str, step: str = "") -> None:
        """Called by an actor of the stage `name` when it begins. An actor that serves several steps names the `step`.

        Raises:
            StageError: it has lost its process too often. An actor that ends so is not started again.
        """
        context = ray.get_runtime_context()
        path = self.logs / FOLDER / f"{name}-{step}{context.get_actor_id()}"
        before = path.read_text().split() if path.exists() else []
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(" ".join([*before, context.get_node_id()]))
        until = time.monotonic() + self.notice_s
        # Asking for all nodes from every actor of a large pool would load the head with their product.
        while (
            len(before) > self.limit and (crashes := sum(map(machines().__contains__, before))) > self.limit
        ):
            if time.monotonic() > until:
                raise StageError(
                    f"A worker of {name} has crashed {crashes} times, and compute.max_restarts is {self.limit}. "
                    f"Its logs are in {self.logs}. Finished shards are kept; run again to resume."
                )
            time.sleep(1)
