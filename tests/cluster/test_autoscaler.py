"""A search under Ray's own autoscaler, from zero workers, on the rendered node groups with pretended GPUs."""

import json
import subprocess
import sys

import pytest
import yaml

from rayflow.cluster.sizing import ClusterOptions, compute_settings, groups
from rayflow.runtime.idle_nodes import GROUP_IDLE_SECONDS
from tests.cluster.head import ray_head

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

DRIVER = """
import json, time
import rayflow
from rayflow.pipeline.runners.ray import environment
import ray.train.torch

from rayflow.pipeline.runners.ray import torch_backend
config = torch_backend.LoopbackTorchConfig
torch_backend.LoopbackTorchConfig = lambda **settings: config(**settings | {"backend": "gloo"})
address = ray.init(log_to_driver=False).address_info["gcs_address"]
rayflow.run("run.yaml")
deadline = time.monotonic() + 120
while sum(node["Alive"] for node in ray.nodes()) > 1 and time.monotonic() < deadline:
    time.sleep(1)
nodes = ray._raylet.GcsClient(address).get_all_node_info().values()
spans = [(node.node_type_name, node.start_time_ms / 1e3, node.end_time_ms / 1e3) for node in nodes]
json.dump(spans, open("nodes.json", "w"))
names = {node.node_id.hex(): node.node_type_name for node in nodes}
actors = ray._private.state.actors().values()
places = [(each["ActorClassName"], names.get(each["Address"]["NodeID"])) for each in actors]
json.dump(places, open("actors.json", "w"))
"""


def test_each_group_starts_once_for_its_stage_and_is_released_after_it(tiny_model, tmp_path):
    options = ClusterOptions(
        gpus_sampling=2, gpus_reward=1, gpus_train=2, cpus_per_gpu=2, head_cpus=1, shard_size=4
    )
    node_types = {
        group.name: {
            "resources": {
                "CPU": group.cpus,
                "GPU": group.gpus,
                "object_store_memory": 10**8,
                **group.resources,
            },
            "node_config": {},
            "min_workers": 0,
            "max_workers": group.count,
            **({"idle_timeout_s": 20} if group.name in GROUP_IDLE_SECONDS else {}),
        }
        for group in groups(options)
    }
    (tmp_path / "rows.jsonl").write_text(
        "".join(json.dumps({"prompt": f"story {i}"}) + "\n" for i in range(20))
    )
    settings = compute_settings(options) | {
        "name": "search",
        "runs_dir": str(tmp_path),
        "model": tiny_model,
        "prompts": {"train": {"path": "rows.jsonl"}},
        "sample": {
            "engine": {"kind": "transformers", "dtype": "float32"},
            "num_candidates": 16,
            "max_tokens": 8,
        },
        "reward": {"kind": "function", "function": "rayflow.rewards.length:num_words", "in_process": True},
        "train": {
            "loss": "sft_dpo",
            "learning_rate": [1e-2],
            "batch_size": 4,
            "choose": {"scales": [0.5], "limits": {"max_drift": 0.4}},  # so that an average is tried
        },
        "evaluate": {"drift": {"max_tokens": 4}},
    }
    (tmp_path / "run.yaml").write_text(yaml.safe_dump(settings))
    autoscaling = {"available_node_types": node_types, "idle_timeout_minutes": 1}
    with ray_head(token=None, num_cpus=options.head_cpus, metrics_ms=60_000, autoscaling=autoscaling) as head:
        env = head.env | {"RAY_ADDRESS": head.address}
        subprocess.run([sys.executable, "-c", DRIVER], cwd=tmp_path, env=env, check=True, timeout=1500)

    actors = json.loads((tmp_path / "actors.json").read_text())
    on_workers = {name for name, group in actors if group in node_types}
    assert {name for name in on_workers if "ShardActor" not in name} == {"RayTrainWorker"}, actors
    assert "PreemptionWatcher" not in dict(actors), "it is on the head only by chance"

    nodes = [each for each in json.loads((tmp_path / "nodes.json").read_text()) if each[0] in node_types]
    assert sorted(name for name, _, _ in nodes) == ["reward", "sampler", "trainer"]
    started, ended = ({each[0]: each[column] for each in nodes} for column in (1, 2))

    def written(pattern):
        return max(path.stat().st_mtime for path in (tmp_path / "search").glob(pattern))

    for name, last in {"sampler": "*-sample*", "reward": "*-score*", "trainer": "*-train/**"}.items():
        early = [path.stat().st_mtime for path in (tmp_path / "search").glob(f"{last}/*")]
        idle = ended[name] - max(each for each in early if each < ended[name])
        print(
            f"{name}: up for {ended[name] - started[name]:.0f} s, {idle:.0f} s of them after its last output"
        )
    assert max(started["sampler"], started["reward"]) < written("??-score/shards/*") < started["trainer"]
    assert 0 < ended["reward"] < written("*-train/search/*/trained.json")
    assert 0 < ended["sampler"] < written("*-train/search/*/trained.json")
    assert written("*-train/search/*/x0.5/*/manifest.json") < ended["trainer"]
