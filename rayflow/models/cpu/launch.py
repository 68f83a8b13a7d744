"""Compiles kernels, and runs them on PyTorch's OpenMP threads.

A thread pool of their own would compete with those threads, which spin for milliseconds after every operator.
"""

from __future__ import annotations

import contextlib
import ctypes
import platform
from collections.abc import Callable
from functools import cache
from typing import Any

import numba
import numpy as np
import torch
from numba.extending import intrinsic

_PARALLEL_SIZE = 200_000
"""Elements that a kernel reads. With fewer, it ends before another thread has started."""
_ThreadFunction = ctypes.CFUNCTYPE(None, ctypes.c_void_p)


def kernel(function: Callable[..., Any]) -> Callable[..., Any]:
    """Compile `function` at its first call, or load it from Numba's cache."""
    compiled = numba.njit(function, nogil=True, error_model="numpy", no_cfunc_wrapper=True)
    with contextlib.suppress(RuntimeError):  # no directory is writable
        compiled.enable_caching()
    return compiled


subroutine = numba.njit(error_model="numpy", no_cpython_wrapper=True, no_cfunc_wrapper=True, forceinline=True)
"""For a function that only kernels call."""


@subroutine
def aligned_zeros(size: int) -> np.ndarray:
    """Zeros that start at a cache line."""
    zeros = np.zeros(size + 16, np.float32)
    return zeros[16 - np.int64(zeros.ctypes.data) % 64 // 4 :]


def can_launch(*tensors: torch.Tensor) -> bool:
    """Whether kernels can compute with these tensors."""
    dtype = tensors[0].dtype
    return (
        dtype in (torch.float32, torch.bfloat16)
        and all(each.is_cpu and each.dtype == dtype and each.numel() for each in tensors)
        and _openmp() is not None
    )


@cache
def _openmp() -> ctypes.CDLL | None:
    """PyTorch's OpenMP runtime, on the processors on which the kernels were measured."""
    if platform.system() != "Linux" or torch.backends.cpu.get_cpu_capability() not in ("AVX2", "AVX512"):
        return None
    process = ctypes.CDLL(None)
    return process if hasattr(process, "GOMP_parallel_start") and not numba.config.DISABLE_JIT else None


def flat(tensor: torch.Tensor) -> np.ndarray:
    """The memory from a tensor's first element to its last, as `simd` reads it."""
    span = 1 + sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride(), strict=True))
    tensor = tensor.detach().as_strided((span,), (1,))
    return (tensor.view(torch.int16) if tensor.dtype == torch.bfloat16 else tensor).numpy()


@intrinsic
def next_task(_: Any, counter: Any) -> Any:
    """The lowest task number that no thread has taken yet."""

    def generate(context: Any, builder: Any, signature: Any, values: Any) -> Any:
        address = context.make_array(counter)(context, builder, values[0]).data
        return builder.atomic_rmw("add", address, context.get_constant(numba.int64, 1), "monotonic")

    return numba.int64(counter), generate


def launch(function: Callable[..., None], size: int, *arguments: Any) -> None:
    """Call `function(counter, *arguments)` on every thread. It reads about `size` elements in all."""
    counter, threads, openmp = np.zeros(1, np.int64), torch.get_num_threads(), _openmp()
    if threads == 1 or size < _PARALLEL_SIZE or openmp is None:
        function(counter, *arguments)
        return
    errors: list[Exception] = []

    @_ThreadFunction
    def work(_: Any) -> None:
        try:
            function(counter, *arguments)
        except Exception as error:  # ctypes would only print it
            errors.append(error)

    # GOMP_parallel would call `work` on this thread too, where ctypes would swallow a KeyboardInterrupt.
    start, end = openmp.GOMP_parallel_start, openmp.GOMP_parallel_end
    try:
        start(work, None, threads)
        function(counter, *arguments)
    finally:
        end()
    if errors:
        raise errors[0]
