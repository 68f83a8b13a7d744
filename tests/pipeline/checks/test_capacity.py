"""What a run takes is said, and what cannot fit refused, before anything starts."""

from __future__ import annotations

import gzip
import io
import json
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml
from rich.console import Console

from rayflow.config import PromptSource, RunConfig, override
from rayflow.config.evaluate import EvaluateConfig
from rayflow.errors import ConfigError
from rayflow.models.device_map import bytes_over
from rayflow.pipeline.checks import (
    capacity,
    cluster_gpus,
    main_memory,
    row_counts,
    training_plan,
)
from rayflow.pipeline.runners.ray import nodes as ray_gpus
from rayflow.plans.evaluation import build_evaluation_plan
from rayflow.plans.run import build_run_plan
from rayflow.runtime.gpu_specs import GIB, Gpu
from rayflow.terminal.listener import printing_to
from rayflow.training.activations import Activations
from rayflow.training.memory import CHOSEN, ModelSize, state_bytes
from rayflow.workflows import job
from tests.pipeline.conftest import prompt_file, settings  # noqa: F401
from tests.training.test_memory import LLAMA_8B, LLAMA_8B_CONFIG, LLAMA_70B


@pytest.fixture
def on_gpus(settings: dict, tiny_model: str, monkeypatch: pytest.MonkeyPatch) -> dict:  # noqa: F811
    """A run on a cluster of H100s, whose model is taken for one of eight billion parameters."""
    sized(monkeypatch, LLAMA_8B)
    pool = {"num_workers": 8, "num_gpus": 1}
    nodes = [{"name": "gpu", "count": 8, "num_cpus": 64, "num_gpus": 8, "gpu": "H100"}]
    compute = {
        "runner": "ray",
        "address": "auto",
        "nodes": nodes,
        "sample": pool,
        "reference": pool,
        "train": pool,
    }
    sample = {"engine": {"kind": "vllm"}, "num_candidates": 64, "max_tokens": 300}
    return {**settings, "model": tiny_model, "sample": sample, "compute": compute}


def sized(monkeypatch: pytest.MonkeyPatch, size: ModelSize) -> None:
    monkeypatch.setattr(capacity, "model_size", lambda model: size)


def dry_run(settings: dict, **changed: Any) -> str:  # noqa: F811
    text = io.StringIO()
    made = RunConfig.model_validate(settings)
    with printing_to(Console(file=text, width=150)):
        job.run(override(made, changed) if changed else made, dry_run=True)
    return text.getvalue()


def rows(text: str) -> dict[str, list[str]]:
    """The table of what the stages take, by their names."""
    _, _, table = text.partition("\nestimate ")
    lines = (line.split("  ") for line in table.splitlines()[1:])
    return {
        line[0].strip(): [cell.strip() for cell in line[1:] if cell.strip()]
        for line in lines
        if len(line) > 2
    }


def test_each_stage_says_its_gpus_memory_disk_and_hours(on_gpus: dict) -> None:
    said = dry_run(on_gpus)
    found = rows(said)
    assert found["sample"] == ["8 H100", "17 of 79 GiB", "under 1", "under 1"]
    assert found["reference"][:2] == ["8 H100", "17 of 79 GiB"]
    assert found["train"][2] == "15.0 GiB"  # the model: ten prompts make no checkpoint
    assert "estimated from the published speed of H100" in said
    assert "Training with zero_stage=2, gradient_checkpointing=false" in said


def test_hours_grow_with_the_prompts_and_the_checkpoints_of_a_long_training_count(
    on_gpus: dict,
    prompt_file: Path,  # noqa: F811
) -> None:
    prompt_file.write_text("".join(json.dumps({"prompt": f"number {i}"}) + "\n" for i in range(20_000)))
    found = rows(dry_run(on_gpus))
    assert float(found["sample"][-2]) == pytest.approx(7, abs=3)
    assert found["train"][2] == "329.1 GiB"


def test_nothing_is_said_of_hours_and_memory_where_the_gpus_are_not_known(on_gpus: dict) -> None:
    del on_gpus["compute"]["nodes"][0]["gpu"]
    said = dry_run(on_gpus)
    assert rows(said)["sample"] == ["8", "17 GiB"]
    assert "estimated" not in said and "gpu: H100 in compute.nodes" in said
    assert "zero_stage=auto, gradient_checkpointing=auto, micro_batch_tokens=auto" in said


def test_a_run_on_cores_says_what_it_said(settings: dict, tiny_model: str) -> None:  # noqa: F811
    said = dry_run({**settings, "model": tiny_model})
    assert "memory per GPU" not in said and "Training with" not in said


@pytest.mark.parametrize(
    ("changed", "said"),
    [
        (
            {},
            "'sample' cannot fit .* needs 131.4 GiB per GPU, .*tensor_parallel_size=2, compute.sample.num_gpus=2",
        ),
        (
            {"compute.sample.num_gpus": 4, "sample.engine.tensor_parallel_size": 4},
            "'reference' cannot fit .* H100 has 79.0 GiB. .*compute.reference.num_gpus",
        ),
        (
            {
                "compute.sample.num_gpus": 4,
                "sample.engine.tensor_parallel_size": 4,
                "compute.reference.num_gpus": 4,
            },
            r"'train' cannot fit .* It needs \d\d such GPUs \(compute.train.num_workers\) and train.zero_stage=3",
        ),
    ],
)
def test_what_cannot_fit_is_refused_with_what_would(
    on_gpus: dict, changed: dict, said: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sized(monkeypatch, LLAMA_70B)
    with pytest.raises(ConfigError, match=said):
        dry_run(on_gpus, **changed)


def test_an_adapter_is_advised_where_all_weights_do_not_fit(
    on_gpus: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    sized(monkeypatch, LLAMA_70B)
    on_gpus["sample"]["engine"]["tensor_parallel_size"] = 4
    on_gpus["compute"] |= {name: {"num_workers": 2, "num_gpus": 4} for name in ("sample", "reference")}
    with pytest.raises(
        ConfigError, match="Or train a LoRA adapter, which fits on these GPUs: train.adapter.kind=lora"
    ):
        dry_run(on_gpus)
    said = dry_run(on_gpus, **{"train.adapter": {"kind": "lora"}})
    assert "Training with zero_stage=3" in said and "may run out of memory" not in said


def test_what_is_advised_fits(on_gpus: dict, monkeypatch: pytest.MonkeyPatch) -> None:
    sized(monkeypatch, LLAMA_70B)
    spread = {"num_workers": 2, "num_gpus": 4}
    on_gpus["sample"]["engine"]["tensor_parallel_size"] = 4
    on_gpus["compute"] |= {"sample": spread, "reference": spread}
    with pytest.raises(ConfigError) as refused:
        dry_run(on_gpus)
    count = int(str(refused.value).partition("It needs ")[2].split()[0])
    said = dry_run(on_gpus, **{"compute.train.num_workers": count})
    assert "zero_stage=3" in said and "may run out of memory" not in said


def test_a_setting_that_is_given_stays_and_is_told_of_where_it_does_not_fit(on_gpus: dict) -> None:
    on_gpus["train"] = {"zero_stage": 1, "gradient_checkpointing": False, "micro_batch_tokens": 8192}
    said = dry_run(on_gpus)
    assert "Training with zero_stage=1, gradient_checkpointing=false, micro_batch_tokens=8192." in said
    assert "train may run out of memory. Set train.zero_stage=2" in said


def chosen(given: RunConfig) -> tuple[Any, ...]:
    """The values in the plan's line about the memory settings."""
    (line,) = (need.settings for need in capacity.needs(build_run_plan(given)) if need.stage == "train")
    return tuple(yaml.safe_load(value) for value in re.findall(r"=(\w+)", line))


def test_what_is_left_out_is_chosen_for_gpus(on_gpus: dict) -> None:
    assert chosen(RunConfig.model_validate(on_gpus))[:2] == (2, False)
    on_gpus["train"] = {"zero_stage": 3}
    assert chosen(RunConfig.model_validate(on_gpus))[0] == 3


def test_an_override_leaves_open_what_was_left_out(on_gpus: dict) -> None:
    """As a study's rows and a run's rounds are made."""
    made = override(RunConfig.model_validate(on_gpus), {"seed": 4, "train.learning_rate": 1e-6})
    assert not made.train.model_fields_set.intersection(CHOSEN)
    assert chosen(made)[0] == 2


def test_a_stored_configuration_keeps_automatic_settings_automatic(on_gpus: dict) -> None:
    on_gpus["train"] = {"zero_stage": 3, "gradient_checkpointing": "auto"}
    stored = yaml.safe_load(RunConfig.model_validate(on_gpus).to_yaml())
    assert [stored["train"][name] for name in CHOSEN] == [3, "auto", "auto"]
    assert RunConfig.model_validate(stored).train.automatic == set(CHOSEN) - {"zero_stage"}


def test_long_prompts_count_in_the_plan(on_gpus: dict, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(capacity, "stage_prompt_tokens", lambda plan, stage: 12_000)
    monkeypatch.setattr(row_counts, "stage_prompt_tokens", lambda plan, stage: 12_000)
    assert chosen(RunConfig.model_validate(on_gpus))[:2] == (1, True)


def test_the_local_runner_trains_on_this_machines_gpu_without_a_pool(
    on_gpus: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(capacity, "find_driver", lambda: object())
    monkeypatch.setattr(capacity, "smallest_gpu", lambda: Gpu("Some card", 24, 0))
    monkeypatch.setattr(cluster_gpus, "smallest_gpu", lambda: Gpu("Some card", 24, 0))
    on_gpus |= {"compute": {"runner": "local"}, "train": {"adapter": {"rank": 8}}}
    assert chosen(RunConfig.model_validate(on_gpus))[:2] == (1, True)


def test_trainers_without_work_are_warned_of(on_gpus: dict) -> None:
    """Four accepted responses are two pairs, and so two parts."""
    assert "would be idle" not in dry_run(on_gpus, **{"train.batch_size": 4})
    assert (
        "train: 2 of its 8 workers would be idle: a step of 3 prompts splits into at most 6 parts. Set "
        "compute.train.num_workers=6, or train.batch_size=4."
    ) in dry_run(on_gpus, **{"train.batch_size": 3})


@pytest.mark.parametrize("is_installed", [False, True])
def test_linear_attention_without_its_kernels_is_warned_of(
    on_gpus: dict, monkeypatch: pytest.MonkeyPatch, is_installed: bool
) -> None:
    monkeypatch.setattr(training_plan, "has_fla", lambda: is_installed)
    assert "flash-linear-attention" not in dry_run(on_gpus)
    linear = {"full_attention_interval": 4, "linear_num_value_heads": 32, "linear_key_head_dim": 128}
    sized(monkeypatch, replace(LLAMA_8B, activations=Activations.of(LLAMA_8B_CONFIG | linear)))
    assert ("flash-linear-attention is not installed" in dry_run(on_gpus)) != is_installed


def test_a_disk_that_is_too_small_is_told_of(on_gpus: dict, monkeypatch: pytest.MonkeyPatch) -> None:
    usage = type("Usage", (), {"free": GIB})
    monkeypatch.setattr("shutil.disk_usage", lambda path: usage)
    assert "has 1.0 GiB free, and this run may store 15.0 GiB: free disk space" in dry_run(on_gpus)


def test_this_machines_gpus_count_where_the_run_stays_on_it(
    on_gpus: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(capacity, "smallest_gpu", lambda: Gpu("Some card", 12, 0))
    monkeypatch.setattr(cluster_gpus, "smallest_gpu", lambda: Gpu("Some card", 12, 0))
    made = RunConfig.model_validate({**on_gpus, "compute": {"runner": "ray", "train": {"num_gpus": 1}}})
    assert cluster_gpus.gpu_for(made.compute, made.compute.train) == Gpu("Some card", 12, 0)
    assert cluster_gpus.gpu_for(made.compute, made.compute.score) is None


def test_the_candidates_of_two_models_count(on_gpus: dict) -> None:
    plan = build_run_plan(RunConfig.model_validate(on_gpus))
    found = {need.stage: need for need in capacity.needs(plan)}
    on_gpus["sample"]["weaker_model"] = on_gpus["model"]
    on_gpus |= {"select": "all", "pair": "delta"}
    both = {need.stage: need for need in capacity.needs(build_run_plan(RunConfig.model_validate(on_gpus)))}
    assert both["sample-stronger"].hours == both["sample"].hours == found["sample"].hours
    assert both["sample"].disk == 2 * found["sample"].disk
    prompt = len("Tell me of number 0.") / 4  # is read once
    ratio = (prompt + 2 * 64 * 300) / (prompt + 4 * 300)
    assert both["reference"].hours == pytest.approx(ratio * found["reference"].hours)


def test_the_rows_of_a_large_source_are_counted_unless_they_would_have_to_be_read(tmp_path: Path) -> None:
    import pyarrow as pa
    import pyarrow.parquet as pq

    lines = [{"prompt": f"n {i}"} for i in range(7)]
    text = "".join(json.dumps(line) + "\n" for line in lines)
    (tmp_path / "a.jsonl").write_text(text)
    (tmp_path / "a.json").write_text(json.dumps(lines))
    with gzip.open(tmp_path / "a.jsonl.gz", "wt") as file:
        file.write(text)
    pq.write_table(pa.Table.from_pylist(lines), tmp_path / "a.parquet")
    for name, count in {"a.jsonl": 7, "a.parquet": 7, "a.json": None, "a.jsonl.gz": None}.items():
        assert row_counts.num_rows(PromptSource(path=str(tmp_path / name))) == count
        assert row_counts.num_rows(PromptSource(path=str(tmp_path / name), limit=3)) == 3
    parts = [{"path": str(tmp_path / "a.jsonl")}, {"path": str(tmp_path / "a.parquet"), "limit": 2}]
    assert row_counts.num_rows(PromptSource(mix=parts)) == 9
    parts = [{**part, "weight": weight} for part, weight in zip(parts, (1, 2), strict=True)]
    assert row_counts.num_rows(PromptSource(mix=parts)) == 3


def test_a_part_is_not_refused_for_the_training_after_it(
    on_gpus: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    sized(monkeypatch, LLAMA_70B)
    on_gpus["sample"]["engine"] = {"kind": "fake"}
    on_gpus["compute"] |= {"runner": "local", "address": None, "sample": {}, "reference": {"num_gpus": 0}}
    made = RunConfig.model_validate(on_gpus)
    for dry in (True, False):
        job.run(made, dry_run=dry, until="select")
        with pytest.raises(ConfigError, match="'train' cannot fit"):
            job.run(made, dry_run=dry)


def test_a_joined_cluster_is_asked_for_its_gpus(on_gpus: dict, monkeypatch: pytest.MonkeyPatch) -> None:
    del on_gpus["compute"]["nodes"]
    compute = RunConfig.model_validate(on_gpus).compute
    assert cluster_gpus.gpu_for(compute, compute.train) is None
    large, small = (
        {"CPU": 8, "GPU": 8, "accelerator_type:H100": 1},
        {"CPU": 8, "GPU": 4, "accelerator_type:L4": 1},
    )
    head = {"CPU": 4, "node:__internal_head__": 1}
    monkeypatch.setattr(cluster_gpus, "_ASKED", {})
    for there, expected in (
        ([head, large, small], "L4"),
        ([head, large], "H100"),
        ([head], None),
        ([], None),
    ):
        monkeypatch.setattr(ray_gpus, "machines_at", lambda address, there=there: there)
        cluster_gpus.ask_cluster(compute)
        gpu = cluster_gpus.gpu_for(compute, compute.train)
        assert (gpu and gpu.name) == expected
    assert ray_gpus.kind_of({"GPU": 8, "accelerator_type:A100": 1}) is None  # of 40 or of 80 GB


def test_this_machines_main_memory_counts(on_gpus: dict, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(main_memory, "memory_bytes", lambda: (64 * GIB, 32 * GIB))
    monkeypatch.setattr(capacity, "smallest_gpu", lambda: None)
    monkeypatch.setattr(cluster_gpus, "smallest_gpu", lambda: None)

    def check(**train: Any) -> None:
        compute = {"runner": "ray", "train": {"num_workers": 8, "num_gpus": 1}, **train.pop("compute", {})}
        made = RunConfig.model_validate({**on_gpus, "compute": compute, "train": train})
        capacity.check_memory(build_run_plan(made))

    check()  # of the files' own type: the workers share their pages
    with pytest.raises(
        ConfigError, match="'train' cannot fit into this machine's main memory: each of 8 workers"
    ):
        check(precision="float32")
    with pytest.raises(ConfigError, match="each of 1 workers needs .* GiB, and the total is 64.0 GiB"):
        check(compute={"train": {}})


def test_the_local_runner_is_one_process(on_gpus: dict) -> None:
    on_gpus["compute"] |= {"runner": "local"}
    found = {need.stage: need for need in capacity.needs(build_run_plan(RunConfig.model_validate(on_gpus)))}
    assert {name: need.gpus for name, need in found.items()} == {"sample": 1, "reference": 1, "train": 1}
    assert found["train"].least == state_bytes(LLAMA_8B, RunConfig.model_validate(on_gpus).train, 1)
    assert chosen(RunConfig.model_validate(on_gpus))[0] == 1  # there is nobody to split with


def test_the_divergence_is_estimated_in_the_precision_that_it_is_computed_in(on_gpus: dict) -> None:
    made = {"name": "e", "policy": on_gpus["model"], "prompts": on_gpus["prompts"]["train"]}
    made |= {key: on_gpus[key] for key in ("model", "runs_dir", "compute")} | {
        "rewards": {"own": on_gpus["reward"]}
    }
    found = {
        precision: max(
            need.least for need in capacity.needs(build_evaluation_plan(EvaluateConfig(**made, kl=kl)))
        )
        for precision, kl in {"float32": {}, "bfloat16": {"precision": "bfloat16"}}.items()
    }
    assert found["float32"] == 2 * found["bfloat16"] == LLAMA_8B.loaded("float32")


def test_a_reward_that_chooses_the_checkpoint_takes_memory_beside_the_training(
    on_gpus: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    given = []
    monkeypatch.setattr(
        training_plan, "chosen_for", lambda *arguments, **named: given.extend(arguments[6:]) or {}
    )
    on_gpus["train"] = {"choose": {"every_steps": 5, "baseline": "sft"}}
    on_gpus["prompts"]["validation"] = on_gpus["prompts"]["train"]
    for size in (0, 16 * GIB):
        monkeypatch.setattr(training_plan, "reward_bytes", lambda reward, size=size: size)
        chosen(RunConfig.model_validate(on_gpus))
    alone, both = given
    assert both - alone == pytest.approx(bytes_over(8, 16 * GIB) / 8)
