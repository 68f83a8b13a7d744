"""What only a GPU can confirm about training memory: the estimate, the allocator, and recovery from a real OOM."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest

from rayflow.training.job import TrainJob
from rayflow.training.memory_settings import MemorySettings
from rayflow.training.metrics import PEAK_GPU, Metrics, read_metrics
from rayflow.training.options import TrainOptions
from rayflow.training.out_of_memory import train_within_memory
from tests.gpu.conftest import REHEARSED
from tests.training.helpers import random_branches, write_adapter, write_groups_of

pytestmark = [pytest.mark.gpu, pytest.mark.skipif(REHEARSED, reason="needs CUDA's allocator")]


@pytest.fixture(autouse=True)
def whole_gpu(device: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    import torch

    for name in ("PYTORCH_ALLOC_CONF", "PYTORCH_CUDA_ALLOC_CONF"):
        monkeypatch.delenv(name, raising=False)
    yield
    torch.cuda.set_per_process_memory_fraction(1.0)


def job_of(directory: Path, policy: str, prompt: int, response: int, **options: object) -> TrainJob:
    rng = np.random.default_rng(0)

    def tokens(count: int) -> np.ndarray:
        return rng.integers(1000, 18000, count).astype(np.int32)

    branches = [(tokens(prompt), [tokens(response) for _ in range(4)]) for _ in range(24)]
    groups = write_groups_of(directory / "groups.arrow", policy, branches, "bfloat16")
    return TrainJob(TrainOptions(batch_size=8, **options), policy, groups, directory, seed=0)


def run(job: TrainJob, on_step=lambda metrics: None) -> tuple[list[Metrics], list[str]]:
    import torch

    from rayflow.runtime.hardware import free_gpu_memory
    from rayflow.training.backends.single import PlainBackend
    from rayflow.training.checkpoints import FolderStore
    from rayflow.training.loop import train

    def once(job: TrainJob, on_step) -> list[Metrics]:
        train(job, PlainBackend(), FolderStore(job.checkpoints_dir, 1), on_step)
        return read_metrics(job.metrics_path)

    free_gpu_memory()
    torch.cuda.reset_peak_memory_stats()
    lines: list[str] = []
    return train_within_memory(job, once, on_step, lines.append), lines


@pytest.mark.parametrize("options", [{}, {"gradient_checkpointing": True}, {"adapter": {}}], ids=str)
@pytest.mark.parametrize(("prompt", "response"), [(32, 900), (900, 32)])
def test_the_peak_stays_below_the_estimate(
    policy: str, tmp_path: Path, prompt: int, response: int, options
) -> None:
    import torch

    job, expandable = job_of(tmp_path, policy, prompt, response, **options), []
    history, lines = run(
        job, lambda _: expandable.extend(s["is_expandable"] for s in torch.cuda.memory_snapshot())
    )
    settings = MemorySettings.read(job.memory_path)
    assert len(lines) == 1 and any(expandable)
    assert max(step[PEAK_GPU] for step in history) <= settings.estimated_bytes <= settings.gpu_bytes


def test_training_recovers_from_a_real_out_of_memory_error(policy: str, tmp_path: Path) -> None:
    """The allocator is capped below the first run's peak, which the choice of settings does not see."""
    import torch

    expected, _ = run(job_of(tmp_path / "free", policy, 32, 900))
    peak = max(step[PEAK_GPU] for step in expected)
    job = job_of(tmp_path / "capped", policy, 32, 900)
    torch.cuda.set_per_process_memory_fraction(0.85 * peak / torch.cuda.mem_get_info()[1])
    history, lines = run(job)
    assert lines[0].startswith("A GPU ran out of memory. Training resumes with")
    assert [step["loss"] for step in history] == pytest.approx([step["loss"] for step in expected], abs=0.02)


def test_a_model_that_is_larger_than_the_gpu_is_merged(
    policy: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    import torch

    from rayflow.publish.merge import merged
    from rayflow.runtime.hardware import free_gpu_memory

    adapter = write_adapter(policy, tmp_path / "adapter")
    free_gpu_memory()
    before = torch.cuda.memory_allocated()
    torch.cuda.reset_peak_memory_stats()
    monkeypatch.setattr(torch.cuda, "mem_get_info", lambda *_: (2**30, 2**30))
    model, lost = merged(adapter, random_branches(4), "float32")
    assert lost < 1e-2 and model.device.type == "cpu"
    assert torch.cuda.max_memory_allocated() - before < 0.7 * model.get_memory_footprint()


def test_qwen3_5_uses_flash_linear_attention_and_equals_the_reference_code() -> None:
    import inspect

    import torch
    from fla.ops.gated_delta_rule import chunk_gated_delta_rule
    from transformers.models.qwen3_5.modeling_qwen3_5 import torch_chunk_gated_delta_rule as used

    torch.manual_seed(0)
    states = [torch.randn(1, 300, 4, 128, device="cuda", dtype=torch.bfloat16) for _ in range(3)]
    gates = {"g": -torch.rand(1, 300, 4, device="cuda"), "beta": torch.rand(1, 300, 4).to(states[0])}
    found, fused, reference = (
        function(*states, **gates, use_qk_l2norm_in_kernel=True)[0].float()
        for function in (used, chunk_gated_delta_rule, inspect.unwrap(used))
    )
    assert torch.equal(found, fused)
    assert (fused - reference).norm() < 0.02 * reference.norm()
