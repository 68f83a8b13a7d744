"""MKL's race cannot be provoked, so these tests check the order of calls that prevents it."""

import pkgutil
from types import SimpleNamespace

import pytest

from rayflow.models.vllm.settings import CPU_WORKER
from rayflow.runtime.hardware import warm_up_vector_math

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", [CPU_WORKER, "rayflow.models.vllm.cpu_lora.LoraWorker"])
def test_mkl_has_chosen_its_kernels_before_the_model_loads(name, monkeypatch):
    vllm_worker = pytest.importorskip("vllm.v1.worker.cpu_worker").CPUWorker
    warm_ups = []
    monkeypatch.setattr(
        vllm_worker, "load_model", lambda _: warm_ups.append(warm_up_vector_math.cache_info().currsize)
    )
    worker = object.__new__(pkgutil.resolve_name(name))
    worker.vllm_config = SimpleNamespace(lora_config=SimpleNamespace(max_loras=2))
    warm_up_vector_math.cache_clear()
    worker.load_model()
    assert warm_ups == [1]
