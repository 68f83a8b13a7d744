"""The arithmetic of sampling for three ordinary jobs, and what the plan and a rendered cluster make of it.

The expected figures are estimates from published sizes and speeds, worked out by hand. None was measured on a GPU.
"""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml
from rich.console import Console

from rayflow.cluster import workload
from rayflow.cluster.sizing import ClusterOptions, compute_settings
from rayflow.config import RunConfig
from rayflow.core.events import emit_all
from rayflow.engines.vllm import VllmEngine
from rayflow.errors import ConfigError
from rayflow.models.kv_cache import cache_of
from rayflow.pipeline import placement
from rayflow.pipeline.checks import capacity, capacity_table, row_counts
from rayflow.pipeline.checks.throughput import Sampler, shard_size_for
from rayflow.plans.run import build_run_plan
from rayflow.runtime.gpu_specs import GIB, KNOWN
from rayflow.terminal.listener import printing_to
from rayflow.training.memory import ModelSize
from tests.pipeline.conftest import prompt_file, settings  # noqa: F401
from tests.pipeline.helpers import run_data
from tests.training.test_memory import LLAMA_8B


def model(billions: float, layers: int, **config: Any) -> tuple[ModelSize, Any]:
    count = round(billions * 1e9)
    shape = {
        "num_hidden_layers": layers,
        "num_attention_heads": 32,
        "num_key_value_heads": 8,
        "head_dim": 128,
    }
    size = replace(LLAMA_8B, parameters=count, active=count, stored=2 * count, layers=layers)
    return size, cache_of(shape | config)


def hybrid(billions: float, layers: int, value_heads: int) -> tuple[ModelSize, Any]:
    linear = {"linear_num_value_heads": value_heads, "linear_key_head_dim": 128, "linear_value_head_dim": 128}
    attention = {"full_attention_interval": 4, "num_key_value_heads": 4, "head_dim": 256}
    return model(billions, layers, mamba_ssm_dtype="float32", **linear, **attention)


QWEN3_4B, QWEN3_8B, QWEN3_32B = model(4.02, 36), model(8.19, 36), model(32.76, 64)
QWEN35_4B, QWEN35_27B = hybrid(4.66, 32, 32), hybrid(27.8, 64, 48)


def sampler(of: tuple, gpu: str, prompt: int = 500, response: int = 1000, **engine: Any) -> Sampler:
    return Sampler.of(VllmEngine.Config(**engine), *of, KNOWN[gpu], 1, prompt, response, 64)


@pytest.mark.parametrize(
    ("made", "cache_gib", "sequences", "bound"),
    [
        (sampler(QWEN3_8B, "H100"), 52, 750, 20_000),
        (sampler(QWEN3_4B, "L4", 200, 4096, gpu_memory_utilization=0.5), 2.3, 8, 225),
        (sampler(QWEN3_4B, "L4", 200, 4096), 11, 39, 560),
        (sampler(QWEN3_32B, "H100"), 6, 47, 2000),
    ],
)
def test_the_cache_and_the_bandwidth_bound_the_rate(
    made: Sampler, cache_gib: float, sequences: int, bound: int
) -> None:
    found = (made.cache_bytes / GIB, made.capacity, made.bandwidth_bound)
    assert found == pytest.approx((cache_gib, sequences, bound), rel=0.05)
    assert 0.7 * bound < made.tokens_per_second < made.bandwidth_bound


def test_long_prompts_and_the_engines_settings_count() -> None:
    usual = sampler(QWEN3_8B, "H100")
    assert sampler(QWEN3_8B, "H100", prompt=8000).tokens_per_second < usual.tokens_per_second / 5
    assert sampler(QWEN3_8B, "H100", max_num_seqs=16).capacity == 16
    assert sampler(QWEN3_8B, "H100", kv_cache_gib=5.2).capacity == pytest.approx(usual.capacity / 10, abs=1)
    assert sampler(QWEN3_32B, "H100", extra={"kv_cache_dtype": "fp8"}).capacity == pytest.approx(98, abs=2)
    assert (
        sampler(QWEN3_4B, "H100", 10, 10).capacity,
        sampler(QWEN3_4B, "A100-80GB", 10, 10).capacity,
    ) == (1024, 256)


def test_tensor_parallelism_pays_where_the_weights_crowd_out_the_cache() -> None:
    one, two = (sampler(QWEN3_32B, "H100", tensor_parallel_size=gpus) for gpus in (1, 2))
    assert two.tokens_per_second / 2 > 2 * one.tokens_per_second


def test_a_hybrid_model_needs_a_block_of_state_for_each_sequence() -> None:
    for of, gpu, share in ((QWEN35_27B, "H100", 0.9), (QWEN35_4B, "L4", 0.5)):
        safe = sampler(of, gpu, gpu_memory_utilization=share).safe_max_num_seqs
        assert (
            safe
            and sampler(of, gpu, gpu_memory_utilization=share, max_num_seqs=safe).safe_max_num_seqs is None
        )
    for fine in (
        sampler(QWEN35_4B, "H100"),
        sampler(QWEN35_27B, "H100", enforce_eager=True),
        sampler(QWEN3_32B, "H100"),
    ):
        assert fine.safe_max_num_seqs is None


@pytest.mark.parametrize(
    ("config", "kilobytes"),
    [
        ({}, 12 * 4096 * 4),
        ({"sliding_window": 1024, "use_sliding_window": False}, 12 * 4096 * 4),
        ({"sliding_window": 1024}, 12 * 1024 * 4),
        ({"sliding_window": 1024, "sliding_window_pattern": 6}, (2 * 4096 + 10 * 1024) * 4),
        (
            {"sliding_window": 128, "layer_types": ["sliding_attention", "full_attention"] * 6},
            6 * (4096 + 128) * 4,
        ),
        ({"kv_lora_rank": 448, "qk_rope_head_dim": 64}, 12 * 4096),
        ({"hybrid_override_pattern": "M-M*M-M*M-M-"}, 2 * 4096 * 4),
    ],
)
def test_the_cache_of_each_family(config: dict, kilobytes: int) -> None:
    assert model(1, 12, **config)[1].attention_bytes(4096) == kilobytes * 1024


def test_shards_follow_the_tokens_the_engine_and_the_workers() -> None:
    def size(made: Sampler, workers: int = 8, rows: int | None = None) -> int:
        found, in_flight = shard_size_for(made.generated, 64, workers, rows, made)
        assert rows or (in_flight - 1) * found * 64 >= made.capacity
        return found

    usual, short = sampler(QWEN3_8B, "H100"), sampler(QWEN3_8B, "H100", 100, 128)
    assert (size(sampler(QWEN3_4B, "L4", 200, 4096)), size(usual), size(short)) == (1, 16, 64)
    assert 1000 / short.seconds_per_prompt / size(short, 1000) <= 5  # shards a second
    assert size(short, 1000, rows=1200) == 1
    assert shard_size_for(64 * 4096, 64, 1, None, None)[0] == 4


class Job:
    """A run on a rendered cluster, whose models are taken for large ones."""

    def __init__(self, given: dict, directory: Path, patch: pytest.MonkeyPatch) -> None:
        self.given, self.path, self.patch = given, directory / "job.yaml", patch

    def on(self, of: tuple, rows: int, response: int, prompt: int = 500, **cluster: Any) -> RunConfig:
        """Its configuration with the rendered settings."""
        for module in (capacity, workload):
            self.patch.setattr(module, "model_size", lambda name: of[0])
            self.patch.setattr(module, "kv_cache", lambda name: of[1])
        self.patch.setattr(capacity, "stage_rows", lambda plan, stage: rows)
        self.patch.setattr(row_counts, "stage_rows", lambda plan, stage: rows)
        self.patch.setattr(workload, "_prompts", lambda source: (rows, prompt))
        Path(self.given["prompts"]["train"]["path"]).write_text(json.dumps({"prompt": "word" * prompt}))
        sample = {"engine": {"kind": "vllm"}, "num_candidates": 64, "max_tokens": response}
        self.path.write_text(yaml.safe_dump(self.given | {"sample": sample}))
        rendered = compute_settings(workload.sized_for(ClusterOptions(**cluster), self.path))
        sample["engine"] |= rendered.get("sample", {}).get("engine", {})
        return RunConfig.model_validate(self.given | {"sample": sample, "compute": rendered["compute"]})


@pytest.fixture
def job(settings: dict, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Job:  # noqa: F811
    reward = {"kind": "classifier", "model": str(tmp_path)}
    return Job(settings | {"model": str(tmp_path), "reward": reward}, tmp_path, monkeypatch)


def planned(config: RunConfig) -> tuple[dict[str, capacity.Need], str]:
    plan, console = build_run_plan(config), Console(width=80)
    found = capacity.needs(plan)
    with console.capture() as captured, printing_to(console):
        emit_all(capacity_table.capacity_findings(plan, found))
    return {need.stage: need for need in found}, captured.get()


def test_shared_gpus_are_divided_by_the_hours_of_sampling_and_scoring(job: Job) -> None:
    needs, said = planned(job.on(QWEN3_8B, 50_000, 1000, gpus=8, gpu_type="H100", gpus_scoring=1))
    assert (needs["sample"].hours, needs["score"].hours) == pytest.approx((60, 40), rel=0.1)
    config = job.on(QWEN3_8B, 50_000, 1000, gpus=8, gpu_type="H100")
    assert (config.compute.sample.num_workers, config.compute.score.num_workers) == (5, 3)
    needs, said = planned(config)
    assert (needs["sample"].clock_hours, needs["score"].clock_hours) == pytest.approx((12, 14), rel=0.05)
    assert "clock hours" in said and "of wall-clock time" in said and "…" not in said
    assert "sequences at once on each engine" in said


@pytest.mark.parametrize("gpus", [4, 8, 32])
@pytest.mark.parametrize("gpu_type", ["H100", "A100-80GB"])
def test_in_a_rendered_plan_no_pool_takes_twice_as_long_as_another(
    job: Job, gpus: int, gpu_type: str
) -> None:
    needs, _ = planned(job.on(QWEN3_8B, 50_000, 1000, gpus=gpus, gpu_type=gpu_type))
    assert 0.5 < needs["sample"].clock_hours / needs["score"].clock_hours < 2


def test_long_responses_on_a_small_gpu_are_planned_with_their_hours(job: Job) -> None:
    config = job.on(QWEN3_4B, 2000, 4096, prompt=200, gpus=1, gpu_type="L4")
    needs, said = planned(config)
    assert 650 < needs["sample"].clock_hours < 900 and "8 sequences at once" in said
    assert config.compute.shard_size == 1


def test_the_engine_gets_what_a_small_reward_leaves_of_one_gpu(job: Job) -> None:
    config = job.on(QWEN3_4B, 2000, 1000, gpus=1, gpu_type="H100")
    assert (config.sample.engine.gpu_memory_utilization, config.compute.score.num_gpus) == (0.85, 0.15)
    placement.place(build_run_plan(config))


def test_the_plan_advises_what_would_start(job: Job) -> None:
    split = {"gpus_sampling": 24, "gpus_reward": 8, "gpus_train": 32, "gpu_type": "H100"}
    _, said = planned(job.on(QWEN35_27B, 50_000, 1000, max_num_seqs=1024, **split))
    assert "vLLM will probably fail to start" in said
    config = job.on(QWEN35_27B, 50_000, 1000, **split)
    assert config.sample.engine.max_num_seqs < 400 and "refuse" not in planned(config)[1]


def test_a_thousand_samplers_get_work_or_the_plan_says_that_they_do_not(job: Job) -> None:
    large = {"gpus_sampling": 1000, "gpus_train": 8, "gpu_type": "H100"}
    _, said = planned(job.on(QWEN3_8B, 1200, 128, shard_size=64, **large))
    assert "sample: 981 of its 1,000 workers would get no shard" in said and "compute.shard_size=1." in said
    config = job.on(QWEN3_8B, 1200, 128, **large)
    assert "no shard" not in planned(config)[1] and config.compute.score.num_workers == 250


def test_idle_workers_are_counted_by_the_stored_shards(settings: dict) -> None:  # noqa: F811
    many = {"runner": "ray", "shard_size": 1, "sample": {"num_workers": 5}}
    config = RunConfig.model_validate(settings | {"compute": many})
    assert planned(config)[1] == ""
    run_data(RunConfig.model_validate(settings))  # in shards of 4
    (need,) = capacity.needs(build_run_plan(config), redo=["sample"])
    assert need.warnings == (
        "2 of its 5 workers would get no shard: there are 10 prompts in 3 shards. Set compute.sample.num_workers=3.",
    )


def test_the_main_memory_of_a_clusters_nodes_counts(job: Job) -> None:
    size, cache = model(30.53, 48)
    experts = replace(size, active=size.parameters // 10), cache
    cluster = {"gpus_sampling": 8, "gpus_reward": 8, "gpus_train": 32, "gpu_type": "H100"}
    assert (
        "8 workers load 56.9 GiB each into the main memory of a 'trainer' node"
        in planned(job.on(experts, 100, 100, **cluster))[1]
    )
    with pytest.raises(
        ConfigError, match="cannot fit into the main memory of a 'trainer' node: each of 8 workers"
    ):
        capacity.check_memory(build_run_plan(job.on(experts, 100, 100, memory_per_gpu=48, **cluster)))
    assert "main memory" not in planned(job.on(experts, 100, 100, memory_per_gpu=96, **cluster))[1]


def test_a_stream_whose_stages_each_take_the_only_gpu_is_warned_of(
    job: Job, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(placement, "num_gpus", lambda: 1)
    for share, expected in ((1, 1), (0.5, 0)):
        compute = {name: {"num_gpus": share} for name in ("sample", "score")}
        plan = build_run_plan(RunConfig.model_validate(job.given | {"compute": compute}))
        assert len(list(placement.gpus_at_once(plan, plan.stages))) == expected
