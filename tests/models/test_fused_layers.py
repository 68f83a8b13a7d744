"""The compiled layers give the values and gradients of transformers' own, on CPUs."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from torch._dynamo.utils import counters

import rayflow
from rayflow.models import fused_layers, fused_operations
from rayflow.models.fused_layers import fuse_layers
from rayflow.models.prefix_sharing import SHARED_FAMILIES
from rayflow.training.backends.deepspeed import DeepSpeedBackend
from rayflow.training.memory_settings import MemorySettings
from rayflow.training.pack import pack
from rayflow.training.scorers import build_scorer, response_logprobs
from tests.models.test_encoder_decoder import job
from tests.trained import stage_model
from tests.training.helpers import (
    gradients,
    random_branches,
    small_job,
    tiny_model_of,
    write_adapter,
    write_random_groups,
)
from tests.training.workers import optimizer_steps, run_workers


@pytest.fixture(autouse=True)
def turned_on(monkeypatch):
    monkeypatch.setattr(fused_layers, "_setting", True)
    yield
    fused_operations._passes_check.cache_clear()
    fused_operations.CHECKS.clear()


@pytest.fixture
def uncompiled(monkeypatch):
    """The same formulas, without the seconds that each kernel takes to compile."""
    monkeypatch.setattr(fused_operations, "_compiled", lambda function: function)
    monkeypatch.setattr(fused_operations, "PROBE_TOKENS", 16)


def passed():
    return {name for name, outcome in fused_operations.CHECKS.items() if "unfused" in outcome}


def assert_same(fused, plain, shared=True, seed=0, tolerance=1e-4):
    batch = pack(random_branches(2, vocabulary=128, seed=seed), shared=shared)
    ours, theirs = (response_logprobs(each, batch) for each in (fused, plain))
    for found, right in ((ours, theirs), (gradients(fused, ours).float(), gradients(plain, theirs).float())):
        assert (found - right).norm() <= tolerance * right.norm()


@pytest.mark.long
@pytest.mark.parametrize("family", sorted(SHARED_FAMILIES))
def test_every_family_keeps_its_values_and_gradients(family, uncompiled):
    fuse_layers(fused := tiny_model_of(family))
    assert_same(fused, tiny_model_of(family))
    assert passed() == fused_operations.CHECKS.keys()
    assert len(passed()) == 3 or family not in ("llama", "qwen2", "qwen3", "mistral", "smollm3", "granite")


@pytest.mark.long
def test_compiled_kernels_serve_every_length_and_layout_with_lora_and_checkpointing(tiny_model, tmp_path):
    adapter, graphs = write_adapter(tiny_model, tmp_path / "adapter"), []
    torch.compiler.reset()
    before = counters["stats"]["unique_graphs"]
    for seed, (lora, checkpointing, shared) in enumerate(np.ndindex(2, 2, 2)):
        settings = {"adapter": {"rank": 4} if lora else None, "gradient_checkpointing": not checkpointing}
        training = small_job(adapter if lora else tiny_model, tmp_path, tmp_path, **settings)
        fused, plain = (build_scorer(replace(training, fused_layers=each)).model for each in (True, False))
        assert_same(fused, plain, bool(shared), seed)
        graphs.append(counters["stats"]["unique_graphs"] - before)
    assert len(passed()) == 3
    assert set(graphs) == {6}, "forward and backward of each operation"


@pytest.mark.slow
def test_compiled_kernels_in_bfloat16():
    fuse_layers(fused := tiny_model_of("qwen3").bfloat16())
    assert_same(fused, tiny_model_of("qwen3").bfloat16(), tolerance=0.05)
    assert len(passed()) == 3


@pytest.mark.parametrize("fault", ["it differs by", "RuntimeError: no compiler"])
def test_a_kernel_that_fails_its_check_is_not_used(fault, uncompiled, monkeypatch, capsys):
    def faulty(*inputs):
        if "compiler" in fault:
            raise RuntimeError("no compiler")
        return tuple(1.01 * each for each in fused_operations.SWIGLU.backward(*inputs))

    monkeypatch.setattr(
        fused_operations, "_compiled", lambda own: faulty if own is fused_operations.SWIGLU.backward else own
    )
    fuse_layers(fused := tiny_model_of("llama"))
    assert_same(fused, tiny_model_of("llama"))
    assert passed() == {"RMSNorm", "RoPE"}
    assert capsys.readouterr().err.count(f"The fused SwiGLU failed its check ({fault}") == 1


@pytest.mark.long
@pytest.mark.parametrize("setting", [True, False, "auto"])
def test_one_setting_decides_and_the_report_has_the_times_of_both_paths(
    setting, uncompiled, tiny_model, tmp_path
):
    config = job(tiny_model, tmp_path)
    run = rayflow.run(
        config, {"compute.fused_layers": setting, "sample.engine": {"kind": "fake"}}, quiet=True
    )
    stored = MemorySettings.read(stage_model(run).parent / "memory.json")
    assert stored.fused.count("ms (unfused") == len(passed()) == (3 if setting is True else 0)
    assert stored.fused in run.report.read_text()


def both_paths(training):
    found = [
        optimizer_steps(replace(training, fused_layers=each), DeepSpeedBackend()) for each in (False, True)
    ]
    return [[(step["loss"], step["grad_norm"]) for step in steps] for steps in found], passed()


@pytest.mark.slow
@pytest.mark.trainer
@pytest.mark.parametrize(("zero_stage", "checkpointing"), [(2, False), (3, False), (3, True)])
def test_two_workers_under_zero_take_the_same_steps(zero_stage, checkpointing, tiny_model, tmp_path):
    groups = write_random_groups(tmp_path / "groups.arrow", tiny_model)
    training = small_job(
        tiny_model, groups, tmp_path, zero_stage=zero_stage, gradient_checkpointing=checkpointing
    )
    for (plain, fused), operations in run_workers(2, both_paths, training):
        assert len(operations) == 3
        torch.testing.assert_close(fused, plain, rtol=1e-4, atol=1e-5)
