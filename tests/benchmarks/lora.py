"""Sampling with a LoRA adapter on a CPU: rayflow's kernels, vLLM's own, and the base model without an adapter.

Each side has an engine of its own. Its start and a first request are not timed.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
import time
from pathlib import Path
from typing import Any

import numpy as np


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """The model, the adapter's rank and the shape."""
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--rank", type=int, default=32)
    parser.add_argument("--num-prompts", type=int, default=32)
    parser.add_argument("--prompt-tokens", type=int, default=64)
    parser.add_argument("--max-tokens", type=int, default=32)


def run(arguments: argparse.Namespace) -> dict[str, Any]:
    """Generated tokens per second of each side."""
    if min(arguments.rank, arguments.num_prompts, arguments.prompt_tokens, arguments.max_tokens) < 1:
        raise SystemExit("--rank, --num-prompts, --prompt-tokens and --max-tokens must be at least 1.")
    from tests.training.helpers import write_adapter

    with tempfile.TemporaryDirectory() as scratch:
        adapter = write_adapter(arguments.model, Path(scratch, "model"), size=0.01, rank=arguments.rank)
        sides = {
            "rayflow": (adapter, {}),
            "vllm": (adapter, {"worker_cls": "auto"}),
            "base": (arguments.model, {}),
        }
        rates = {name: asyncio.run(_rate(arguments, *side)) for name, side in sides.items()}
    return {
        **{f"{name}_tokens_per_s": round(rate, 1) for name, rate in rates.items()},
        **{f"ratio_to_{name}": round(rates["rayflow"] / rates[name], 2) for name in ("vllm", "base")},
    }


async def _rate(arguments: argparse.Namespace, model: str, extra: dict[str, str]) -> float:
    from rayflow.engines.base import SamplingOptions
    from rayflow.engines.vllm import VllmEngine

    shape = (1 + arguments.num_prompts, arguments.prompt_tokens)
    warm_up, *prompts = np.random.default_rng(0).integers(100, 10_000, shape)
    length = arguments.max_tokens
    sampling = SamplingOptions(num_candidates=1, temperature=0, min_tokens=length - 1, max_tokens=length)
    engine = VllmEngine(VllmEngine.Config(max_model_len=shape[1] + length, kv_cache_gib=1, extra=extra))
    engine.setup(model)
    try:
        await engine.generate(warm_up, sampling, 0)
        start = time.perf_counter()
        made = await asyncio.gather(*(engine.generate(prompt, sampling, 0) for prompt in prompts))
        return sum(len(each.token_ids[0]) for each in made) / (time.perf_counter() - start)
    finally:
        engine.close()
