"""How fast one engine samples on its GPUs, estimated from published figures. Nothing here is measured.

Every decoding step reads the weights once, and the cache of every sequence in the batch. So an engine generates at most

    bandwidth / (weights / sequences + cache bytes of one sequence)

tokens a second, and the sequences are as many as its cache holds. Large batches of short sequences are bound by
arithmetic instead. All responses count as `max_tokens` long, and a running one as half of that. The batch counts as
full, and tensor parallelism as free. Once a stage runs, its progress shows the measured speed.

The estimate is 80% of that bound, or a quarter of the published FLOPS if that is less, plus the time to read the
prompts. A prompt counts as one token for every four bytes. The cache gets `gpu_memory_utilization` of the memory,
less the weights and 5% for vLLM itself. Sliding windows, latent attention, recurrent layers and an fp8 cache are
counted.

Scoring and training reach 35% of the published FLOPS. A forward pass takes two operations per token and active
parameter. Training counts as three such passes, or two with an adapter, and one more with gradient checkpointing.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

from rayflow.core.options import KindOptions, declared, setting
from rayflow.engines.base import engine_needs
from rayflow.models.kv_cache import KvCache
from rayflow.runtime.gpu_specs import GIB, Gpu
from rayflow.training.memory import ModelSize

DECODING, READING = 0.25, 0.35
"""Shares of a GPU's published FLOPS: in decoding large batches, and in training and passes over known texts."""
_BANDWIDTH = 0.8
"""Share of the published memory bandwidth."""
_OVERHEAD = 0.05
"""Share of a GPU's memory that vLLM takes for activations, logits and CUDA graphs."""
_TOKENS_PER_SECOND = 30_000
"""The most that one engine puts out, however small its model."""

_SHARD_SECONDS = 120.0
"""Of an engine's time for one shard: what a lost worker costs is a few times that."""
_SHARD_TOKENS = 2**20
"""The same where the engine's speed is not known."""
_SHARD_PROMPTS = 64
_SHARDS_PER_SECOND = 5.0
"""That one driver is asked to schedule."""
_SHARDS_PER_WORKER = 4


@dataclass(frozen=True)
class _Batching:
    """The settings of vLLM and of the transformers engine that limit a batch."""

    max_num_seqs: int | None = setting(None)
    max_batch_rows: int | None = setting(None)
    enforce_eager: bool | None = setting(None)
    extra: dict[str, Any] | None = setting(None)


@dataclass(frozen=True)
class Sampler:
    """One engine with its model and its work.

    Attributes:
        size, cache: of the model; without a cache only the weights and the arithmetic limit it.
        gpu: the kind of its GPUs.
        weights: bytes.
        prompt_tokens, max_tokens, num_candidates: of a prompt.
        tensor_parallel: GPUs that compute every step together.
        memory_gpus: GPUs whose memory it has; more than `tensor_parallel` where layers are spread over them.
        utilization: share of each GPU's memory.
        cache_limit: bytes on each GPU, where they are set.
        max_num_seqs: the engine's limit.
        width: bytes of a cached value.
        needs_state_blocks: vLLM's CUDA graphs need a block of recurrent state for each of `max_num_seqs`.
    """

    size: ModelSize
    cache: KvCache | None
    gpu: Gpu
    weights: float
    prompt_tokens: float
    max_tokens: int
    num_candidates: int
    tensor_parallel: int = 1
    memory_gpus: float = 1.0
    utilization: float = 0.9
    cache_limit: float | None = None
    max_num_seqs: int = 256
    width: int = 2
    needs_state_blocks: bool = False

    @classmethod
    def of(
        cls,
        options: KindOptions,
        size: ModelSize,
        cache: KvCache | None,
        gpu: Gpu,
        num_gpus: float,
        prompt_tokens: float,
        max_tokens: int,
        num_candidates: int,
    ) -> Sampler:
        """From an engine's settings, for a worker of `num_gpus`."""
        engine, batching = engine_needs(options), declared(_Batching, None, options)
        extra, is_vllm = batching.extra or {}, engine.tensor_parallel_size is not None
        is_large = gpu.memory_gib >= 70 and "A100" not in gpu.name  # as vLLM chooses
        limit = extra.get("max_num_seqs") or batching.max_num_seqs or batching.max_batch_rows
        is_fp8 = str(extra.get("kv_cache_dtype", "")).startswith("fp8")
        return cls(
            size,
            cache,
            gpu,
            size.loaded("auto" if size.quantized and is_vllm else engine.dtype),
            prompt_tokens,
            max_tokens,
            num_candidates,
            tensor_parallel=engine.tensor_parallel_size or 1,
            memory_gpus=engine.tensor_parallel_size or max(1.0, num_gpus),
            utilization=engine.gpu_memory_utilization or min(1.0, num_gpus),
            cache_limit=engine.kv_cache_gib and engine.kv_cache_gib * GIB,
            max_num_seqs=limit or (1024 if is_large else 256),
            width=1 if is_fp8 else 4 if engine.dtype == "float32" else 2,
            needs_state_blocks=is_vllm and not extra.get("enforce_eager", batching.enforce_eager),
        )

    @property
    def cache_bytes(self) -> float:
        """On all its GPUs."""
        if self.cache_limit:
            return self.cache_limit * self.memory_gpus
        return max(0.0, (self.utilization - _OVERHEAD) * self.gpu.memory * self.memory_gpus - self.weights)

    @property
    def capacity(self) -> int:
        """Sequences that it can decode at once. The candidates of a prompt share the prompt's cache."""
        held = self._sequence_bytes(self.max_tokens / 2 + self.prompt_tokens / self.num_candidates)
        return max(1, min(self.max_num_seqs, int(self.cache_bytes / held))) if held else self.max_num_seqs

    @property
    def holds_one_sequence(self) -> bool:
        """Whether the cache has room for a prompt with its longest response."""
        return self._sequence_bytes(self.prompt_tokens + self.max_tokens) <= self.cache_bytes

    @property
    def state_blocks(self) -> int | None:
        """The largest `max_num_seqs` with which vLLM starts a hybrid model; None where there is no such limit.

        vLLM groups the layers by the number of those with attention, and a block holds one state for each of a group.
        """
        cache = self.cache
        if not self.needs_state_blocks or cache is None or not cache.recurrent_bytes:
            return None
        group = min(
            cache.recurrent_layers, cache.full_layers + cache.sliding_layers or cache.recurrent_layers
        )
        return int(self.cache_bytes / (group * cache.state_bytes))

    @property
    def safe_max_num_seqs(self) -> int | None:
        """What to set where vLLM would refuse to start, with a margin for the estimate; None where it starts."""
        blocks = self.state_blocks
        return max(1, int(0.8 * blocks)) if blocks is not None and blocks < self.max_num_seqs else None

    @property
    def bandwidth_bound(self) -> float:
        """Tokens per second at the published bandwidth."""
        if not self.gpu.bandwidth:
            return math.inf
        cache = self._sequence_bytes(self.prompt_tokens + self.max_tokens / 2)
        return self.tensor_parallel * self.gpu.bandwidth * 1e9 / (self.weights / self.capacity + cache)

    @property
    def tokens_per_second(self) -> float:
        """Generated, with the time for reading the prompts."""
        arithmetic = self.tensor_parallel * self.gpu.teraflops * 1e12 / (2 * self.size.active)
        decoding = min(_TOKENS_PER_SECOND, DECODING * arithmetic, _BANDWIDTH * self.bandwidth_bound)
        return self.generated / (self.generated / decoding + self.prompt_tokens / (READING * arithmetic))

    @property
    def generated(self) -> int:
        """Tokens for one prompt."""
        return self.num_candidates * self.max_tokens

    @property
    def seconds_per_prompt(self) -> float:
        """Of the engine, when its batch is full."""
        return self.generated / self.tokens_per_second

    def _sequence_bytes(self, tokens: float) -> float:
        if self.cache is None:
            return 0.0
        copies = max(1.0, self.tensor_parallel / self.cache.heads)
        return copies * self.cache.attention_bytes(tokens, self.width) + self.cache.recurrent_bytes


def reading_seconds(gpu: Gpu, active: float, tokens: float) -> float:
    """Of one GPU for a forward pass of a model with so many active parameters over known tokens."""
    return tokens * 2 * active / (READING * gpu.teraflops * 1e12)


def shard_size_for(
    generated: int, num_candidates: int, workers: int, rows: int | None, sampler: Sampler | None
) -> tuple[int, int]:
    """The prompts of a shard, and the shards in flight that keep an engine full.

    Args:
        generated: tokens for one prompt.
        num_candidates: of a prompt.
        workers: engines.
        rows: prompts of the job, where they are known.
        sampler: one of the engines, where its GPU and its model are known.
    """
    if sampler is None:
        size, capacity = min(_SHARD_PROMPTS, _SHARD_TOKENS / generated), 1024
    else:
        size, capacity = min(_SHARD_PROMPTS, _SHARD_SECONDS / sampler.seconds_per_prompt), sampler.capacity
        size = max(size, 2 ** math.ceil(math.log2(workers / sampler.seconds_per_prompt / _SHARDS_PER_SECOND)))
    prompts_at_once = capacity / num_candidates
    size = max(size, prompts_at_once / 8)
    if rows is not None:
        size = min(size, rows / workers / _SHARDS_PER_WORKER)
    size = 2 ** int(math.log2(max(1.0, size)))
    # Two more: a shard's last responses run long after the others. But no worker may take another's share.
    in_flight = math.ceil(prompts_at_once / size) + 2
    return size, in_flight if rows is None else min(in_flight, max(1, math.ceil(rows / size / workers)))
