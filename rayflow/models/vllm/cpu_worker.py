"""vLLM's CPU worker, with the same RoPE table at every start."""

from __future__ import annotations

from typing import Any

from vllm.v1.worker.cpu_worker import CPUWorker

from rayflow.runtime.hardware import warm_up_vector_math


class ReproducibleWorker(CPUWorker):
    """For `worker_cls`."""

    def load_model(self, *args: Any, **kwargs: Any) -> None:
        # The RoPE table is the process's first cosine, and every later token reads it.
        warm_up_vector_math()
        super().load_model(*args, **kwargs)
