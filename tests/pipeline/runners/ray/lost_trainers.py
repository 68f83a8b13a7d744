"""A training of two workers that loses one of their machines, goes on without it, and takes another one that comes.

A program of its own, since a process has one Ray. `python -m tests.pipeline.runners.ray.lost_trainers FOLDER` prints,
as JSON, how many workers there were at each evaluation, the metrics of each step, and those of an undisturbed training.
"""

from __future__ import annotations

import dataclasses
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rich.console import Console

from rayflow.core.events import with_listeners
from rayflow.terminal.listener import printing_to
from rayflow.training.options import ChoiceOptions


def wait_until(happened, what) -> None:
    until = time.monotonic() + 240
    while not happened():
        assert time.monotonic() < until, what
        time.sleep(0.1)


def wait_for(path: Path) -> None:
    wait_until(path.exists, path)


def all_are_placed() -> bool:
    from ray.util import placement_group_table

    return all(place["state"] != "PENDING" for place in placement_group_table().values())


@dataclasses.dataclass(frozen=True)
class Note:
    """A judge that notes when it is asked, and by how many workers, and gives the machines time to go and to come."""

    folder: Path
    max_failed_fraction: float = 0.0

    def __call__(self, model_dir: Path, rank: int, world_size: int) -> tuple[float, int, int]:
        step = int(model_dir.name.removeprefix("step-"))
        if rank == 0:
            (self.folder / f"{step}-{world_size}").touch()
        if step == 3:
            wait_for(self.folder / ("never" if world_size == 2 else "another"))
        return float(step), 1, 1


def main(folder: Path) -> None:
    import ray
    from ray.cluster_utils import Cluster

    from rayflow.pipeline.runners.ray.train import TrainCompute, train_with_ray
    from rayflow.training.backends.single import PlainBackend
    from rayflow.training.checkpoints import FolderStore
    from rayflow.training.loop import train
    from rayflow.training.metrics import read_metrics
    from tests.conftest import build_tiny_model
    from tests.training.helpers import small_job, write_random_groups

    model, seen = str(folder / "model"), folder / "seen"
    seen.mkdir()
    build_tiny_model(Path(model))
    groups = write_random_groups(folder / "groups.arrow", model)
    plain = small_job(model, groups, folder / "plain")
    train(plain, PlainBackend(), FolderStore(folder / "plain" / "checkpoints", 1))

    cluster = Cluster(initialize_head=True, head_node_args={"num_cpus": 1})
    trainers = [cluster.add_node(num_cpus=1, resources={"trainer": 1}) for _ in range(2)]
    cluster.wait_for_nodes()
    ray.init(address=cluster.address, log_to_driver=False, logging_level="ERROR")

    job = small_job(model, groups, folder / "out", choose=ChoiceOptions(every_steps=3))
    job = dataclasses.replace(job, judge=Note(seen))
    compute = TrainCompute(2, {"CPU": 1, "trainer": 1}, max_failures=0, patience_s=2)
    try:
        with ThreadPoolExecutor() as pool:  # machines are started in the main thread
            training = pool.submit(with_listeners(train_with_ray), job, compute, "run", folder / "storage")
            wait_for(seen / "3-2")
            cluster.remove_node(trainers[1], allow_graceful=False)
            wait_for(seen / "3-1")
            cluster.add_node(num_cpus=1, resources={"trainer": 1})
            # Ray tries a waiting place about once a second, and this training has only one checkpoint left to grow at.
            wait_until(all_are_placed, "a place on the new machine")
            (seen / "another").touch()
            result = training.result()
        evaluations = [path.name for path in sorted(seen.glob("*-*"), key=lambda p: p.stat().st_mtime_ns)]
        found = {"evaluations": evaluations, "restarts": result.num_restarts}
        print(
            json.dumps(found | {"steps": result.metrics_history, "plain": read_metrics(plain.metrics_path)})
        )
    finally:
        ray.shutdown()
        cluster.shutdown()


if __name__ == "__main__":
    with printing_to(Console()):
        main(Path(sys.argv[1]))
