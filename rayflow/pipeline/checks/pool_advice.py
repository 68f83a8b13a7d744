"""What a plan says about its pools: engines that would not start, and workers that would idle."""

from __future__ import annotations

import math
from collections.abc import Iterator

from rayflow.core.formatting import count, memory
from rayflow.pipeline.checks.throughput import Sampler


def describe_sampler(sampler: Sampler) -> str:
    """What one engine does."""
    rate = rounded(sampler.tokens_per_second)
    cache = f", {memory(sampler.cache_bytes)} of KV cache" if sampler.cache else ""
    return f"{count(sampler.capacity, 'sequence')} at once on each engine{cache}, about {rate} tokens/s"


def engine_warnings(sampler: Sampler) -> Iterator[str]:
    """Why an engine would not start."""
    if not sampler.holds_one_sequence:
        yield (
            f"The KV cache ({memory(sampler.cache_bytes)}) may not hold one response of {sampler.max_tokens:,} tokens. "
            "Raise sample.engine.gpu_memory_utilization or tensor_parallel_size, or lower sample.max_tokens."
        )
    elif safe := sampler.safe_max_num_seqs:
        yield (
            f"vLLM will probably fail to start: this hybrid model has memory for the recurrent state of about "
            f"{sampler.state_blocks:,} sequences, and max_num_seqs is {sampler.max_num_seqs:,}. Set "
            f"sample.engine.max_num_seqs={safe}."
        )


def idle_workers(workers: int, rows: int, shard_size: int, is_stored: bool, block: str) -> Iterator[str]:
    """A warning where a pool, which the configuration calls `block`, has more workers than there are shards."""
    shards = math.ceil(rows / shard_size)
    if shards < workers:
        smaller = "" if is_stored or rows < workers else f", or compute.shard_size={rows // workers}"
        yield (
            f"{workers - shards:,} of its {workers:,} workers would get no shard: there are {count(rows, 'prompt')} in "
            f"{count(shards, 'shard')}. Set {block}.num_workers={shards}{smaller}."
        )


def rounded(estimate: float) -> str:
    """With two digits, so that estimates can be compared."""
    return f"{float(f'{estimate:.2g}'):,g}"
