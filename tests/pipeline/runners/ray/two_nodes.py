"""Rounds on a cluster of a head and two nodes, with an engine that says whose weights it holds.

A program of its own, since a process has one Ray:
`python -m tests.pipeline.runners.ray.two_nodes DIRECTORY MODEL [short]`.
"""

import os
import re
import sys
from dataclasses import replace
from pathlib import Path

from tests.rounds.scripted import Scripted, scripted_job

EVENTS = "RAYFLOW_TEST_EVENTS"


def name_of(model):
    found = re.search(r"round-\d+(?=/)", model)
    return found[0] if found else "start"


class Reloading(Scripted):
    class Config(Scripted.Config):
        """The first engine that loads the model `dies_at` is killed halfway."""

        job: str = ""
        dies_at: str = ""

    def stay_resident(self):
        pass

    def setup(self, model):
        super().setup(model)
        self._note("start", model)

    async def load_model(self, model):
        if name_of(model) == self._holds:
            return True
        if name_of(model) == self.options.dies_at:
            try:
                Path(os.environ[EVENTS], "killed").touch(exist_ok=False)
                os._exit(9)
            except FileExistsError:
                pass
        super().setup(model)
        self._note("load", model)
        return True

    def _note(self, event, model):
        import ray

        self._holds, node = name_of(model), ray.get_runtime_context().get_node_id()
        with Path(os.environ[EVENTS], f"{self.options.job}.txt").open("a") as file:
            file.write(f"{event} {self._holds} {node}\n")

    async def generate(self, prompt_token_ids, sampling, seed):
        import asyncio

        await asyncio.sleep(0.1)  # so that neither engine takes all shards
        made = await super().generate(prompt_token_ids, sampling, seed)
        return replace(made, responses=tuple(f"{self._holds} {text}" for text in made.responses))


def settings_of(directory, model, name, num_rounds, **engine):
    settings = scripted_job(directory, model, 0.2, 0.5, 0.7, 0.9)
    settings["sample"]["engine"] |= {"kind": f"{__spec__.name}:Reloading", "job": name, **engine}
    del settings["prompts"]["evaluation"]
    return settings | {"name": name, "rounds": {"num": num_rounds}}


def main(directory, model, is_short_of_nodes):
    os.environ[EVENTS] = str(directory)
    import rayflow.pipeline.runners.ray.environment  # noqa: F401

    from ray.cluster_utils import Cluster

    from rayflow.training import averaging

    cluster = Cluster(initialize_head=True, head_node_args={"num_cpus": 2, "include_dashboard": False})
    for _ in range(2):
        cluster.add_node(num_cpus=1, resources={"device": 1})
    cluster.wait_for_nodes()
    on_device = {"num_cpus": 1, "resources": {"device": 1}}
    compute = {
        "address": cluster.address,
        "shard_size": 2,
        "sample": on_device | {"num_workers": 2, "in_flight": 1},
    }
    averaging.committed_folder = (
        None  # the driver must write no average, and the nodes import their own module
    )
    try:
        if is_short_of_nodes:
            # A third node is missing, and the engines take the devices of the others. The model drifts too far.
            short = settings_of(directory, model, "short", 2)
            short["train"] |= {"learning_rate": 3e-3}
            short["evaluate"] |= {"drift": {"max_tokens": 8}, "limits": {"max_drift": 0.002}}
            nodes = [{"name": "gpu", "count": 3, **on_device}, {"name": "head", "count": 1, "num_cpus": 2}]
            one = on_device | {"num_workers": 1}
            rayflow.run(
                short
                | {"compute": compute | {"score": one, "train": one, "nodes": nodes, "stall_minutes": 3}}
            )
            return
        separate = settings_of(directory, model, "separate", 3, dies_at="round-2")
        separate["evaluate"] |= {
            "drift": {"max_tokens": 8},
            "limits": {"max_drift": None, "max_fault_rise": None},
        }
        rayflow.run(separate | {"compute": compute | {"train": {"num_workers": 1}}})
        shared = settings_of(directory, model, "shared", 2)
        rayflow.run(shared | {"compute": compute | {"train": on_device | {"num_workers": 1}}})
    finally:
        cluster.shutdown()


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2], "short" in sys.argv[3:])
