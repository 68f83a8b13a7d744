"""This machine as a worker finds it: its GPUs, its cores, and the number type that a model computes in.

GPUs and server processors compute in half precision. Many laptops' processors do not, and PyTorch then goes
through their vectors number by number, several times slower than float32. There the same weights compute in
float32: it rounds less, and nothing else changes.

A step of a language model allocates and frees tensors of tens of megabytes. glibc gives such blocks back to
the system at once, and fetching and clearing their pages again takes about a tenth of a step's time. A
process on CPU therefore keeps the memory that it frees, and stays at its peak size, which it would reach
again in the next step anyway.

A Ray that rayflow starts on at most 8 cores, without GPU pools, gets these settings in `GLIBC_TUNABLES`. To opt out,
set that variable or `MALLOC_ARENA_MAX`. `THP_MEM_ALLOC_ENABLE=0` opts out of huge pages (see `main_memory`); on a
cluster, set it in the workers' environment.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import gc
import os
import re
import sys
import tempfile
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rayflow.errors import StageError
from rayflow.runtime.gpu_specs import GIB, Gpu, gpu_called
from rayflow.runtime.nvidia import why_none

if TYPE_CHECKING:
    import torch


NO_GPUS = {"CUDA_VISIBLE_DEVICES": ""}
"""The environment of a process that computes on cores."""

_SMALL_MACHINE = 8
"""Up to this many cores one kept free costs too much; beyond, there are cores for everybody."""

_TOP_PAD = 2**28
_ENVIRONMENT = {
    "MALLOC_MMAP_MAX_": "0",
    "MALLOC_TRIM_THRESHOLD_": str(2**34),
    "MALLOC_TOP_PAD_": str(_TOP_PAD),
}
_MALLOPT = ((-4, 0), (-1, 2**31 - 1), (-2, _TOP_PAD))  # M_MMAP_MAX, M_TRIM_THRESHOLD, M_TOP_PAD


def num_gpus() -> int:
    """How many torch can use on this machine."""
    import torch

    # `device_count` asks NVML, which also answers under a driver that is too old for this CUDA.
    found = torch.cuda.device_count()
    return found if found and torch.cuda.is_available() else 0


def smallest_gpu() -> Gpu | None:
    """The GPU with the least memory that torch sees on this machine; None: it sees none."""
    import torch

    found = [torch.cuda.get_device_properties(i) for i in range(num_gpus())]
    if not found:
        return None
    least = min(found, key=lambda each: each.total_memory)
    known = gpu_called(least.name) or Gpu(least.name, 0.0, 0.0)
    return Gpu(known.name, least.total_memory / GIB, known.teraflops, known.bandwidth)


def gpu_without_bfloat16() -> str:
    """The name of a GPU of this machine from before Ampere; "" if it has none."""
    import torch

    found = map(torch.cuda.get_device_properties, range(num_gpus()))
    return next((each.name for each in found if each.major < 8), "")


def require_gpus(count: int) -> None:
    """Refuse to go on without `count` GPUs.

    Raises:
        StageError: fewer are visible to torch on this machine.
    """
    found = num_gpus()
    if not found and count and (why := why_none()):
        raise StageError(why)
    if found < count:
        raise StageError(
            f"The configuration requests {count} GPU(s) on this machine, which has {found}. Set num_gpus to 0 in "
            "the compute block, or run on a machine with GPUs (compute.address)."
        )


def hide_gpus() -> None:
    """Let this process compute on cores: for workers that Ray has given no GPU.

    Ray leaves all of the machine's GPUs visible to them, where they would take memory that others count on.
    """
    os.environ.update(NO_GPUS)
    # transformers uses flash-linear-attention wherever it imports, and would call its Triton kernels on CPU tensors.
    sys.modules.setdefault("fla", None)  # type: ignore[arg-type]


@contextlib.contextmanager
def gpu_to_itself(num_gpus: float) -> Iterator[None]:
    """Let workers that share a GPU load their models one after another.

    vLLM measures what is free on the device before and after it has loaded, and takes the difference for its own: what
    a neighbour loads meanwhile would be missing from its cache, or end it. Locks of files, which the kernel drops when
    their owner ends.

    Args:
        num_gpus: the worker's; only one with a fraction shares.
    """
    devices = os.environ.get("CUDA_VISIBLE_DEVICES", "") if 0 < num_gpus < 1 else ""
    with contextlib.ExitStack() as held:
        for device in sorted(filter(None, devices.split(","))):
            name = f"rayflow-{os.getuid()}-gpu-{re.sub(r'[^A-Za-z0-9-]', '_', device)}.lock"
            file = held.enter_context(open(Path(tempfile.gettempdir(), name), "a"))
            fcntl.flock(file, fcntl.LOCK_EX)
        yield


def free_gpu_memory() -> None:
    """Give back what models that are gone have left: torch keeps it for itself, and other processes want it."""
    torch = sys.modules.get("torch")
    if torch is not None and torch.cuda.is_initialized():
        gc.collect()
        torch.cuda.empty_cache()


def computed_in(dtype: torch.dtype, device: torch.device | str) -> torch.dtype:
    """`dtype`, or float32 where the device has no arithmetic for a `dtype` of 16 bits.

    Args:
        dtype: what the settings ask for.
        device: such as "cpu" or "cuda:0".
    """
    import torch

    return dtype if not str(device).startswith("cpu") or processor_has(dtype) else torch.float32


def torch_dtype(name: str) -> Any:
    """The torch dtype of a name such as "bfloat16"."""
    import torch

    return getattr(torch, name)


@cache
def processor_has(dtype: torch.dtype) -> bool:
    """Whether this machine's processor multiplies matrices of `dtype` with instructions for it.

    Asked of the processor where PyTorch knows its instructions. oneDNN says that it supports bfloat16 on an Intel Xeon
    that has AVX-512 without `avx512_bf16`, and took three times as long there as in float32.
    """
    import torch

    instructions, asked = {
        torch.bfloat16: (("avx512_bf16", "amx_bf16", "avx_ne_convert"), "_is_mkldnn_bf16_supported"),
        torch.float16: (("avx512_fp16", "amx_fp16", "avx_ne_convert"), "_is_mkldnn_fp16_supported"),
    }.get(dtype, ((), ""))
    if not asked:
        return True
    capabilities: dict[str, object] = getattr(torch.cpu, "get_capabilities", dict)()
    if capabilities.get("architecture") == "x86_64":
        return any(capabilities.get(name) for name in instructions)
    known = getattr(torch.ops.mkldnn, asked, None)  # missing where PyTorch is built without oneDNN
    return bool(known and known())


def cores_to_share() -> list[int]:
    """Numbers of the cores that this process may use, if they are few; none on a larger machine or outside Linux."""
    cores = sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else []
    return cores if len(cores) <= _SMALL_MACHINE else []


def compute_on_all_cores() -> None:
    """Give torch, if it is loaded, all cores of a small machine, where Ray has allowed this worker one thread."""
    torch, cores = sys.modules.get("torch"), cores_to_share()
    if torch is not None and cores and torch.get_num_threads() == 1:
        torch.set_num_threads(len(cores))


@cache
def warm_up_vector_math() -> None:
    """Call MKL's elementwise functions once from one thread, before a model does from several.

    MKL picks its kernels at the first call. Threads that make that call together can get a kernel of low accuracy, so
    two runs with one seed differ (pytorch/pytorch#188792).
    """
    import torch

    for dtype in (torch.float32, torch.float64):
        one = torch.ones(1, dtype=dtype, device="cpu")
        for function in (torch.cos, torch.sin, torch.exp, torch.log, torch.sqrt, torch.tanh, torch.erf):
            function(one)


@cache
def keep_freed_memory() -> None:
    """For this process, from now on; nothing where the C library is not glibc or the user has tuned it."""
    if _is_tuned():
        return
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        for parameter, value in _MALLOPT:
            mallopt(parameter, value)


def keep_freed_memory_in_children() -> None:
    """For the processes that this one starts: glibc reads these settings when a process begins."""
    if not _is_tuned():
        os.environ.update(_ENVIRONMENT)


def malloc_tunables() -> dict[str, str]:
    """The environment of workers that compute on a small machine's CPUs. Empty where the user has tuned glibc.

    They keep freed memory in every thread. A thread's own arena would still unmap each block above 64 MiB.
    """
    if _is_tuned() or "MALLOC_ARENA_MAX" in os.environ or not cores_to_share():
        return {}
    values = {name.removeprefix("MALLOC_").rstrip("_").lower(): value for name, value in _ENVIRONMENT.items()}
    values["arena_max"] = "1"
    if os.environ.get("THP_MEM_ALLOC_ENABLE") == "1":
        # For the whole heap: PyTorch's request misses small tensors and the ends of large ones.
        values["hugetlb"] = "1"
    return {"GLIBC_TUNABLES": ":".join(f"glibc.malloc.{name}={value}" for name, value in values.items())}


def _is_tuned() -> bool:
    return any(name in os.environ for name in _ENVIRONMENT) or "GLIBC_TUNABLES" in os.environ
