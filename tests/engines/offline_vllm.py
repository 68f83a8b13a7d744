"""Log-probabilities from vLLM's offline engine, each in a process forked from one that has imported vLLM once."""

from __future__ import annotations

import multiprocessing
import os
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from importlib.util import find_spec
from itertools import islice
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

from rayflow.models.resolve import base_of, config_path
from rayflow.models.vllm.adapter_check import INSPECTION
from rayflow.models.vllm.lora import adapter_arguments
from rayflow.models.vllm.served_adapter import served_adapter
from rayflow.models.vllm.settings import prepare_environment
from rayflow.storage.files import read_json

_PRELOADED = (
    *("vllm.entrypoints.llm", "vllm.v1.engine.core", "vllm.v1.worker.cpu_worker", "vllm.lora.worker_manager"),
    *("vllm.model_executor.models.llama", "vllm.model_executor.models.transformers"),
)
_IMAGE_PROCESSORS = [f"transformers.models.{name}.image_processing_{name}" for name in ("gemma3", "pixtral")]


@dataclass(frozen=True)
class Scored:
    """What one engine computes.

    Attributes:
        base: summed log-probabilities of the responses under the full model, or under an adapter's base model.
        adapted: the same under the adapter; empty without one.
        ignored: the adapter's modules that vLLM has not applied.
    """

    base: list[float]
    adapted: list[float]
    ignored: list[str]


def vllm_logprobs(model: Path, groups: Any, dtype: str = "float32") -> Scored:
    """Score the responses of `groups` under a full model, or under an adapter and its base model."""
    prepare_environment()
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__, *_PRELOADED])
    with ProcessPoolExecutor(1, mp_context=context) as pool:
        return pool.submit(_score, str(model), groups, dtype).result()


def _score(model: str, groups: Any, dtype: str) -> Scored:
    prepare_environment()  # the tests of training may have started the fork server
    os.environ |= {"VLLM_ENABLE_V1_MULTIPROCESSING": "0", "VLLM_CPU_OMP_THREADS_BIND": "nobind"}
    if find_spec("torchvision") is None:
        # They import torchvision, and a model that is given no image never calls them.
        sys.modules.update({name: MagicMock() for name in _IMAGE_PROCESSORS})
    from vllm import LLM, ModelRegistry
    from vllm.lora.request import LoRARequest

    # vLLM would start another process to look at a class that is not imported yet.
    for name in (*read_json(Path(str(config_path(model))))["architectures"], "TransformersForCausalLM"):
        if name in ModelRegistry.models:
            ModelRegistry.register_model(name, ModelRegistry.models[name].load_model_cls())
    base = base_of(model)
    engine = LLM(
        base or model,
        dtype=dtype,
        enforce_eager=True,
        language_model_only=True,
        distributed_executor_backend="uni",
        kv_cache_memory_bytes=64 << 20,
        enable_prefix_caching=False,
        max_model_len=64,
        max_num_batched_tokens=512,
        max_num_seqs=16,
        **adapter_arguments(model),
    )
    if base is None:
        return Scored(_sums(engine, groups, None), [], [])
    with tempfile.TemporaryDirectory() as scratch:
        adapted = _sums(engine, groups, LoRARequest("policy", 1, served_adapter(model, Path(scratch))))
    ignored = engine.collective_rpc(INSPECTION, args=(1,))[0]["ignored"]
    return Scored(_sums(engine, groups, None), adapted, ignored)


def _sums(engine: Any, groups: Any, adapter: Any) -> list[float]:
    """One request for each token, which it must generate: on CPU, `prompt_logprobs` fails with an adapter."""
    from vllm import SamplingParams

    pairs = [(prompt.tolist(), response.tolist()) for prompt, responses in groups for response in responses]
    outputs = engine.generate(
        [
            {"prompt_token_ids": prompt + response[:i]}
            for prompt, response in pairs
            for i in range(len(response))
        ],
        [
            SamplingParams(
                temperature=0, max_tokens=1, logprobs=0, allowed_token_ids=[token], detokenize=False
            )
            for _, response in pairs
            for token in response
        ],
        lora_request=adapter,
        use_tqdm=False,
    )
    values = (output.outputs[0].cumulative_logprob for output in outputs)
    return [sum(islice(values, len(response))) for _, response in pairs]
