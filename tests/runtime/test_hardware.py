"""What is said of this machine's GPUs, cores and memory, and the number type that a model computes in here."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch

from rayflow.engines.base import SamplingOptions
from rayflow.engines.transformers import TransformersEngine
from rayflow.engines.vllm import VllmEngine
from rayflow.errors import StageError
from rayflow.models.loading import load_model, load_policy
from rayflow.rewards.models import load_weights
from rayflow.runtime import hardware
from rayflow.runtime.hardware import computed_in, cores_to_share, processor_has

HALF = (torch.bfloat16, torch.float16)

_FAULTS = """
import os, resource, sys
{setup}
def work():
    block = bytearray(1 << 26)  # a block of 64 MiB that glibc would map and unmap
work()
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(20): work()
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""

IN_PROCESS = "from rayflow.runtime.hardware import keep_freed_memory; keep_freed_memory()"
IN_CHILDREN = (
    "from rayflow.runtime.hardware import keep_freed_memory_in_children\n"
    "if 'CHILD' not in os.environ:\n"
    "    keep_freed_memory_in_children(); os.environ['CHILD'] = '1'; os.execv(sys.executable, sys.orig_argv)"
)


def test_more_gpus_than_there_are_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("torch.cuda.device_count", lambda: 1)
    monkeypatch.setattr("torch.cuda.is_available", lambda: True)
    hardware.require_gpus(1)
    with pytest.raises(StageError, match="requests 2 GPU.s. on this machine, which has 1"):
        hardware.require_gpus(2)


def test_workers_that_share_a_gpu_load_one_after_another(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    code = (
        "import time; from rayflow.runtime.hardware import gpu_to_itself\n"
        "with gpu_to_itself({share}): print(time.time()); time.sleep(0.3); print(time.time())"
    )

    def spans(*workers: tuple[str, float]) -> list[list[float]]:
        started = [
            subprocess.Popen(
                [sys.executable, "-c", code.format(share=share)],
                env={**os.environ, "CUDA_VISIBLE_DEVICES": devices, "TMPDIR": str(tmp_path)},
                stdout=subprocess.PIPE,
                text=True,
            )
            for devices, share in workers
        ]
        return sorted([float(line) for line in each.communicate()[0].split()] for each in started)

    first, second, third = spans(("GPU-a/1", 0.5), ("GPU-a/1", 0.5), ("2,GPU-a/1", 0.25))
    assert first[1] <= second[0] and second[1] <= third[0]
    assert len(list(tmp_path.iterdir())) == 2
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "2")
    with hardware.gpu_to_itself(0.5), hardware.gpu_to_itself(1), hardware.gpu_to_itself(0):
        pass  # one with a whole GPU, or none, waits for nobody


def test_hidden_gpus_are_hidden_from_this_process_and_from_those_it_starts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0,1")
    hardware.hide_gpus()
    assert os.environ["CUDA_VISIBLE_DEVICES"] == ""
    code = "import torch; print(torch.cuda.device_count())"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "0"


def test_gpu_only_kernels_cannot_be_imported_once_gpus_are_hidden(
    monkeypatch: pytest.MonkeyPatch, tmp_path
) -> None:
    (tmp_path / "fla.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    monkeypatch.delitem(sys.modules, "fla", raising=False)
    hardware.hide_gpus()
    with pytest.raises(ImportError):
        __import__("fla")


def test_memory_is_freed_where_a_gpu_was_used_and_torch_is_not_loaded_for_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    import torch

    emptied: list[bool] = []
    monkeypatch.setattr("torch.cuda.empty_cache", lambda: emptied.append(True))
    for used in (False, True):
        monkeypatch.setattr("torch.cuda.is_initialized", lambda used=used: used)
        hardware.free_gpu_memory()
        assert emptied == [True] * used
    monkeypatch.delitem(sys.modules, "torch")
    hardware.free_gpu_memory()
    assert "torch" not in sys.modules and emptied == [True]
    sys.modules["torch"] = torch


@pytest.fixture(params=[True, False], ids=["with", "without"])
def has_half(request, monkeypatch):
    """A processor with and without arithmetic for 16 bits."""
    monkeypatch.setattr(hardware, "processor_has", lambda dtype: request.param or dtype not in HALF)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    return request.param


@pytest.mark.parametrize("dtype", HALF)
def test_only_a_processor_without_it_leaves_half_precision(has_half, dtype):
    assert computed_in(dtype, "cpu") == (dtype if has_half else torch.float32)
    assert computed_in(dtype, torch.device("cuda", 1)) == dtype
    assert computed_in(torch.float32, "cpu") == torch.float32
    assert computed_in(torch.float64, "cpu") == torch.float64


@pytest.fixture
def asked_anew():
    processor_has.cache_clear()
    yield
    processor_has.cache_clear()


@pytest.mark.parametrize(
    ("capabilities", "onednn", "has"),
    [
        ({"architecture": "x86_64", "avx512_f": True}, True, False),  # oneDNN imitates it with AVX-512
        ({"architecture": "x86_64", "avx512_f": True, "avx512_bf16": True}, True, True),
        ({"architecture": "x86_64", "amx_bf16": True}, True, True),
        ({"architecture": "aarch64"}, True, True),
        ({"architecture": "aarch64"}, False, False),
        (None, True, True),  # a PyTorch that does not tell
    ],
)
def test_a_processor_has_bfloat16_that_has_instructions_for_it(
    monkeypatch, asked_anew, capabilities, onednn, has
):
    if capabilities is None:
        monkeypatch.delattr(torch.cpu, "get_capabilities", raising=False)
    else:
        monkeypatch.setattr(torch.cpu, "get_capabilities", lambda: capabilities, raising=False)
    monkeypatch.setattr(torch.ops.mkldnn, "_is_mkldnn_bf16_supported", lambda: onednn)
    assert processor_has(torch.bfloat16) == has
    assert processor_has(torch.float32)


@pytest.mark.skipif(not os.path.exists("/proc/cpuinfo"), reason="Linux tells what a processor has")
def test_this_processor_is_asked(asked_anew):
    with open("/proc/cpuinfo", encoding="utf-8") as file:
        told = file.read()
    if "flags" in told:  # x86
        assert processor_has(torch.bfloat16) == any(
            name in told for name in ("avx512_bf16", "amx_bf16", "avx_ne_convert")
        )


def test_a_model_keeps_its_weights(has_half, tiny_model):
    expected = torch.bfloat16 if has_half else torch.float32
    whole = load_model(tiny_model, "float32").state_dict()
    for model in (
        load_model(tiny_model, "bfloat16"),
        load_weights(load_policy, tiny_model, "bfloat16", "cpu"),
    ):
        assert model.dtype == expected
        for name, weight in model.state_dict().items():
            assert torch.allclose(weight.float(), whole[name], rtol=2**-8, atol=0), name
        assert model.base_model.rotary_emb.inv_freq.dtype == torch.float32  # no weight, and never rounded


def test_an_engine_in_half_precision_answers(has_half, tiny_model):
    engine = TransformersEngine(TransformersEngine.Config(dtype="bfloat16", device="cpu"))
    engine.setup(tiny_model)
    try:
        assert engine._model.dtype == (torch.bfloat16 if has_half else torch.float32)
        sampling = SamplingOptions(num_candidates=3, temperature=1.0, top_k=0, top_p=1.0, max_tokens=4)
        found = asyncio.run(engine.generate(np.array([5, 6, 7], dtype=np.int32), sampling, 1))
        assert len(found.responses) == 3
    finally:
        engine.close()


@pytest.mark.parametrize("asked", ["auto", "bfloat16", "float16"])
def test_vllm_is_asked_for_what_the_processor_has(has_half, asked):
    arguments = VllmEngine(VllmEngine.Config(dtype=asked))._cpu_arguments(asked)
    assert arguments["dtype"] == (asked if has_half else torch.float32)


def test_vllm_s_own_setting_wins(has_half):
    engine = VllmEngine(VllmEngine.Config(extra={"dtype": "bfloat16"}))
    assert engine._arguments("model", is_cpu=True)["dtype"] == "bfloat16"


@pytest.mark.parametrize(
    ("mine", "shared"), [({3, 1}, [1, 3]), (set(range(8)), list(range(8))), (set(range(9)), [])]
)
def test_the_cores_of_a_small_machine_are_shared(
    monkeypatch: pytest.MonkeyPatch, mine: set[int], shared: list[int]
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: mine)
    assert cores_to_share() == shared


def test_a_system_that_does_not_tell_has_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "sched_getaffinity", raising=False)
    assert cores_to_share() == []


def faults(setup: str, **environment: str) -> int:
    code = _FAULTS.format(setup=setup)
    env = {"PATH": "", "PYTHONPATH": ":".join(sys.path), **environment}
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, env=env)
    return int(done.stdout)


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="glibc's allocator")
@pytest.mark.parametrize("setup", [IN_PROCESS, IN_CHILDREN])
def test_blocks_are_not_faulted_in_again(setup):
    assert faults(setup) < faults("") / 2


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="glibc's allocator")
def test_what_the_user_has_tuned_stays():
    tuned = {"MALLOC_MMAP_MAX_": "65536", "MALLOC_MMAP_THRESHOLD_": "65536"}
    assert faults(IN_PROCESS, **tuned) > 20


_FAULTS_IN_A_THREAD = _FAULTS.replace("\nwork()\n", "\npool.submit(work).result()\n").replace(
    "range(20): work()", "range(20): pool.submit(work).result()"
)


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="glibc's allocator")
def test_a_workers_thread_keeps_large_blocks_too(monkeypatch):
    monkeypatch.setattr(sys.modules[__name__], "_FAULTS", _FAULTS_IN_A_THREAD)
    monkeypatch.setattr(hardware, "cores_to_share", lambda: [0, 1])
    monkeypatch.setattr("os.environ", {})
    setup = "import concurrent.futures as futures; pool = futures.ThreadPoolExecutor(1)"
    assert faults(setup, **hardware.malloc_tunables()) < faults(f"{setup}\n{IN_PROCESS}") / 2


@pytest.mark.parametrize(
    ("variables", "num_cores", "expected"),
    [
        ({"THP_MEM_ALLOC_ENABLE": "1"}, 2, "huge pages"),
        ({"THP_MEM_ALLOC_ENABLE": "0"}, 2, "small pages"),
        ({"GLIBC_TUNABLES": "glibc.malloc.check=3"}, 2, None),
        ({"MALLOC_ARENA_MAX": "4"}, 2, None),
        ({}, 0, None),
    ],
)
def test_malloc_is_tuned_on_a_small_machine_unless_the_user_has(monkeypatch, variables, num_cores, expected):
    monkeypatch.setattr(hardware, "cores_to_share", lambda: list(range(num_cores)))
    monkeypatch.setattr("os.environ", variables)
    tunables = hardware.malloc_tunables().get("GLIBC_TUNABLES")
    assert (tunables and ("huge pages" if "hugetlb=1" in tunables else "small pages")) == expected
