"""A policy trained by an adapter: it starts at its reference, resumes, and is the same model wherever it is read."""

from __future__ import annotations

import json
import math
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file

from rayflow.errors import ModelError
from rayflow.models.loading import load_model
from rayflow.models.resolve import base_of, check_model_folder, context_length, model_digest
from rayflow.training.backends.deepspeed import DeepSpeedBackend
from rayflow.training.backends.single import PlainBackend
from rayflow.training.checkpoints import FolderStore
from rayflow.training.job import TrainJob
from rayflow.training.loop import train
from rayflow.training.metrics import read_metrics
from rayflow.training.pack import pack
from rayflow.training.reference import ReferenceScorer
from rayflow.training.scorers import build_scorer, response_logprobs
from tests.training.helpers import (
    random_branches,
    reproducible,
    small_job,
    tiny_model_of,
    write_random_groups,
)
from tests.training.workers import optimizer_steps, run_workers

KINDS: list[dict[str, Any]] = [{"kind": "lora", "rank": 4}, {"kind": "dora"}, {"rank_stabilized": True}]
BRANCHES = random_branches(5)


@pytest.fixture(scope="module")
def groups(tiny_model: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_random_groups(tmp_path_factory.mktemp("groups") / "groups.arrow", tiny_model)


def adapted(model: str, groups: Path, folder: Path, **options: Any) -> TrainJob:
    options = {"adapter": {"rank": 4}, "learning_rate": 1e-2} | options
    return small_job(model, groups, folder, **options)


def run(job: TrainJob) -> list[dict[str, float]]:
    train(job, PlainBackend(), FolderStore(job.output_dir / "checkpoints", 2))
    return reproducible(read_metrics(job.metrics_path))


@pytest.fixture(scope="module")
def trained(
    tiny_model: str, groups: Path, tmp_path_factory: pytest.TempPathFactory
) -> tuple[TrainJob, list[dict[str, float]]]:
    job = adapted(tiny_model, groups, tmp_path_factory.mktemp("trained"))
    return job, run(job)


@pytest.mark.parametrize("adapter", KINDS, ids=str)
def test_the_policy_starts_as_its_reference_and_learns(
    tiny_model: str, groups: Path, tmp_path: Path, adapter: dict[str, Any]
) -> None:
    options = {"loss": {"kind": "sigmoid_norm", "gamma": 0.5}, "adapter": adapter}
    lines = run(adapted(tiny_model, groups, tmp_path, **options))
    assert lines[0]["loss"] == pytest.approx(math.log(2), abs=1e-6)
    assert lines[-1]["loss"] < 0.5


def test_every_linear_layer_of_the_decoder_is_trained_and_nothing_else(
    tiny_model: str, tmp_path: Path
) -> None:
    scorer = build_scorer(adapted(tiny_model, tmp_path / "none", tmp_path))
    names = {name for name, weight in scorer.model.named_parameters() if weight.requires_grad}
    layers = {name.partition(".lora_")[0].rpartition(".")[2] for name in names}
    assert layers == {*("q_proj", "k_proj", "v_proj", "o_proj"), *("gate_proj", "up_proj", "down_proj")}
    assert all(".lora_" in name for name in names)


def test_the_folder_holds_the_adapter_as_peft_has_it(trained: tuple[TrainJob, Any], tiny_model: str) -> None:
    folder = trained[0].model_dir
    weights = load_file(folder / "adapter_model.safetensors")
    assert all(name.startswith("base_model.model.model.layers.") for name in weights)
    settings = json.loads((folder / "adapter_config.json").read_text())
    assert (settings["base_model_name_or_path"], settings["r"]) == (tiny_model, 4)
    assert not (folder / "config.json").exists() and (folder / "tokenizer.json").exists()


def test_it_is_the_same_model_wherever_it_is_read(trained: tuple[TrainJob, Any], tiny_model: str) -> None:
    job, _ = trained
    folder, batch = str(job.model_dir), pack(BRANCHES, shared=True)
    check_model_folder(folder)
    assert base_of(folder) == tiny_model and context_length(folder) == context_length(tiny_model)
    assert model_digest(folder) != model_digest(tiny_model)
    backend = PlainBackend()
    backend.setup(job)
    store = FolderStore(job.output_dir / "checkpoints", 2)
    with store.newest() as checkpoint:
        assert checkpoint is not None and backend.load_state(checkpoint) == 4
    with torch.no_grad():
        start = response_logprobs(load_model(tiny_model, "float32"), batch)
        found = response_logprobs(load_model(folder, "float32"), batch)
        assert (found - start).abs().max() > 1
    scorer = ReferenceScorer(folder, "float32")
    scorer.setup()
    assert torch.allclose(
        torch.cat([torch.from_numpy(each) for each in scorer.score(BRANCHES)]), found, atol=1e-4
    )


def test_a_stopped_training_resumes_with_the_same_history(
    trained: tuple[TrainJob, Any], tiny_model: str, groups: Path, tmp_path: Path
) -> None:
    def stop(metrics: dict[str, float]) -> None:
        if metrics["step"] == 3:
            raise KeyboardInterrupt

    job = adapted(tiny_model, groups, tmp_path)
    with pytest.raises(KeyboardInterrupt):
        train(job, PlainBackend(), FolderStore(tmp_path / "checkpoints", 2), on_step=stop)
    assert run(job) == trained[1]
    state = max((tmp_path / "checkpoints").rglob("state.pt"))
    assert state.stat().st_size < Path(tiny_model, "model.safetensors").stat().st_size


def test_the_next_round_goes_on_with_the_adapter(trained: tuple[TrainJob, Any], tmp_path: Path) -> None:
    folder = str(trained[0].model_dir)
    groups = write_random_groups(tmp_path / "groups.arrow", folder)
    job = adapted(folder, groups, tmp_path / "out", loss={"kind": "sigmoid_norm", "gamma": 0.5})
    lines = run(job)
    assert lines[0]["loss"] == pytest.approx(math.log(2), abs=1e-5)
    assert lines[-1]["loss"] < 0.6
    assert base_of(str(job.model_dir)) == base_of(folder)
    with pytest.raises(ModelError, match="To continue training it, set train.adapter.rank=4"):
        build_scorer(adapted(folder, groups, tmp_path, adapter={"rank": 8}))
    with pytest.raises(ModelError, match="full fine-tuning is configured"):
        build_scorer(small_job(folder, groups, tmp_path))


def test_a_mixture_of_experts_is_refused(tmp_path: Path) -> None:
    tiny_model_of("qwen3_moe").save_pretrained(tmp_path)
    with pytest.raises(ModelError, match="cannot adapt the experts"):
        build_scorer(adapted(str(tmp_path), tmp_path / "none", tmp_path))


def steps_of_deepspeed(job: TrainJob, load: Path | None, save: Path | None) -> list[dict[str, float]]:
    return optimizer_steps(job, DeepSpeedBackend(), load, save)


@pytest.mark.trainer
@pytest.mark.parametrize(
    "options",
    [
        pytest.param({"zero_stage": 1}, marks=pytest.mark.slow),
        {"zero_stage": 3, "gradient_checkpointing": True},
    ],
    ids=str,
)
@pytest.mark.long
def test_two_workers_give_the_history_of_one_also_from_a_checkpoint(
    trained: tuple[TrainJob, Any], tiny_model: str, groups: Path, tmp_path: Path, options: dict[str, Any]
) -> None:
    saved = tmp_path / "saved"
    saved.mkdir()
    job = adapted(tiny_model, groups, tmp_path / "out", **options)
    expected = [line["loss"] for line in trained[1]]
    found, _ = run_workers(2, steps_of_deepspeed, job, None, saved)
    assert [line["loss"] for line in found] == pytest.approx(expected, abs=1e-4)
    size = sum(path.stat().st_size for path in saved.rglob("*") if path.is_file())
    assert size < Path(tiny_model, "model.safetensors").stat().st_size
    for workers in (2, 1):
        resumed = run_workers(workers, steps_of_deepspeed, job, saved, None)[0]
        assert [line["loss"] for line in resumed] == pytest.approx(expected[1:], abs=1e-4)
