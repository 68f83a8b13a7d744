"""The other side of `online`: TRL's GRPOTrainer in a process of its own."""

from __future__ import annotations

import argparse
import json
import os
from pathlib import Path
from typing import Any

import numpy as np

from rayflow.config import RunConfig, load_config
from rayflow.core.options import build
from rayflow.models.vllm.settings import cpu_arguments, prepare_environment
from rayflow.rewards.base import scored
from rayflow.runtime.hardware import keep_freed_memory
from rayflow.runtime.hidden_packages import hide_broken_packages
from rayflow.sources.read import read_row

NUM_GENERATIONS, PROMPTS_PER_STEP = 8, 2
_KV_CACHE_GIB = 0.25  # holds a step's sixteen sequences


def reward_function(config: RunConfig, tokenizer: Any, generated: list[int]) -> Any:
    """The run's own reward, with its guards and its rule for truncated responses. It also counts the tokens."""
    reward = build("reward", config.reward)
    reward.setup()

    def constraints(completions: list[Any], completion_ids: list[list[int]], row: list[str], **_: Any) -> Any:
        generated.extend(map(len, completion_ids))
        cuts = (np.array([ids[-1] != tokenizer.eos_token_id]) for ids in completion_ids)
        return [
            float(scored(reward, read_row(json.loads(line)), [messages[0]["content"]], cut).rewards[0])
            for line, messages, cut in zip(row, completions, cuts, strict=True)
        ]

    return constraints


def colocate_on_cpu(dtype: str) -> None:
    """Make TRL's colocated vLLM work on a CPU, where it fails at the first weight sync.

    vLLM packs each weight for oneDNN and drops the original. Here it keeps that, and packs again after each sync.
    """
    from trl.generation import vllm_generation
    from vllm.model_executor.layers import utils

    plain, sync = vllm_generation.LLM, vllm_generation.VLLMGeneration.sync_weights
    pack, layers = utils.dispatch_cpu_unquantized_gemm, []

    def pack_and_keep(layer: Any, remove_weight: bool) -> None:
        layers.append(layer)
        pack(layer, remove_weight=False)

    def sync_and_pack(generation: Any) -> None:
        sync(generation)
        for layer in layers:
            pack(layer, remove_weight=False)

    def on_cpu(**arguments: Any) -> Any:
        own = cpu_arguments(_KV_CACHE_GIB) | {"kv_cache_memory_bytes": int(_KV_CACHE_GIB * 2**30)}
        own |= {"enforce_eager": True, "distributed_executor_backend": "uni", "dtype": dtype}
        return plain(**arguments | own)

    os.environ |= {"VLLM_ENABLE_V1_MULTIPROCESSING": "0", "VLLM_CPU_OMP_THREADS_BIND": "nobind"}
    vllm_generation.LLM, vllm_generation.VLLMGeneration.sync_weights = on_cpu, sync_and_pack
    utils.dispatch_cpu_unquantized_gemm = pack_and_keep


def train(config: RunConfig, num_steps: int) -> None:
    """Train on the prompts of the configuration's rounds. The run directory gets `model` and `tokens.txt`."""
    hide_broken_packages()
    keep_freed_memory()  # as rayflow's workers do
    prepare_environment()
    import torch
    from datasets import Dataset
    from transformers import AutoTokenizer
    from trl import GRPOConfig, GRPOTrainer

    lines = Path(config.prompts.train.path).read_text(encoding="utf-8").splitlines()
    lines = lines[: config.rounds.num * config.rounds.prompts_per_round]
    tokenizer, generated = AutoTokenizer.from_pretrained(config.model), []
    is_cpu, output = not torch.cuda.is_available(), Path(config.runs_dir, config.name)
    if is_cpu:
        colocate_on_cpu(config.sample.engine.dtype)
    settings = GRPOConfig(
        output_dir=str(output),
        seed=config.seed,
        learning_rate=config.train.learning_rate,
        max_steps=num_steps,
        num_generations=NUM_GENERATIONS,
        per_device_train_batch_size=NUM_GENERATIONS,
        gradient_accumulation_steps=PROMPTS_PER_STEP,
        max_completion_length=config.sample.max_tokens,
        temperature=config.sample.temperature,
        top_k=config.sample.top_k,
        use_vllm=True,
        vllm_max_model_length=config.sample.engine.max_model_len,
        vllm_importance_sampling_correction=False,  # it would cost another forward pass
        model_init_kwargs={"dtype": "float32"},
        bf16=config.train.precision == "bfloat16",
        gradient_checkpointing=False,
        use_cpu=is_cpu,
        report_to=[],
        save_strategy="no",
        logging_steps=1,
        disable_tqdm=True,
    )
    trainer = GRPOTrainer(
        model=config.model,
        reward_funcs=reward_function(config, tokenizer, generated),
        args=settings,
        train_dataset=Dataset.from_list(
            [{"prompt": json.loads(each)["messages"], "row": each} for each in lines]
        ),
        processing_class=tokenizer,
    )
    trainer.train()
    trainer.save_model(str(output / "model"))
    (output / "tokens.txt").write_text(str(sum(generated)))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("config")
    parser.add_argument("--steps", type=int, required=True)
    parser.add_argument("--set", action="append", default=[])
    parsed = parser.parse_args()
    train(load_config(parsed.config, parsed.set), parsed.steps)
