"""The other side of `grpo`: TRL's GRPOTrainer in a process of its own.

On a CPU its seconds are CPU time, so give it one core.
"""

from __future__ import annotations

import argparse
import json
import math
import os
import time
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import psutil

from rayflow.config import RunConfig, load_config
from rayflow.core.options import build
from rayflow.models.device_map import disable_cudnn_attention
from rayflow.models.downcast import default_dtype
from rayflow.models.vllm.settings import cpu_arguments, prepare_environment
from rayflow.rewards.base import scored
from rayflow.runtime.hardware import computed_in, keep_freed_memory
from rayflow.runtime.hidden_packages import hide_broken_packages
from rayflow.sources.read import read_row

NUM_GENERATIONS = 8
_KV_CACHE_GIB, _MAX_MODEL_LEN = 1, 1024


def reward_function(config: RunConfig, tokenizer: Any) -> Any:
    """The run's own reward, with its guards and its rule for truncated responses."""
    reward = build("reward", config.reward)
    reward.setup()

    def task_reward(completions: list[Any], completion_ids: list[list[int]], row: list[str], **_: Any) -> Any:
        rewards = []
        for first in range(0, len(row), NUM_GENERATIONS):
            group, prompt = slice(first, first + NUM_GENERATIONS), read_row(json.loads(row[first]))
            texts = [each if isinstance(each, str) else each[0]["content"] for each in completions[group]]
            cut = np.array([ids[-1] != tokenizer.eos_token_id for ids in completion_ids[group]])
            rewards += scored(reward, prompt, texts, cut).rewards.tolist()
        return rewards

    return task_reward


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


def train(
    config: RunConfig,
    num_prompts: int,
    num_points: int,
    prompts_per_step: int,
    timed_every: int | None = None,
    prompts_per_pass: int = 4,
    **tuned: Any,
) -> None:
    """The run directory gets the checkpoints, and `points.json` with their seconds and sampled responses.

    `tuned` are settings of `GRPOConfig`. On a CPU, the seconds are those of TRL's own passes only with `timed_every`.
    """
    hide_broken_packages()
    keep_freed_memory()  # as rayflow's workers do
    uses_vllm = config.sample.engine.kind == "vllm"
    if uses_vllm:
        prepare_environment()
    import torch
    from datasets import Dataset
    from transformers import AutoTokenizer, TrainerCallback
    from trl import GRPOConfig, GRPOTrainer

    from tests.benchmarks.grpo_shortcut import ShortcutTrainer

    lines = Path(config.prompts.train.path).read_text(encoding="utf-8").splitlines()
    lines, num_steps = lines[: config.prompts.train.limit], num_prompts // prompts_per_step
    tokenizer, points = AutoTokenizer.from_pretrained(config.model), []
    prompts = [row.get("messages") or row["prompt"] for row in map(json.loads, lines)]
    output = Path(config.runs_dir, config.name)
    precision = config.train.precision or default_dtype(config.model)
    is_cpu = not torch.cuda.is_available()
    dtype = computed_in(getattr(torch, precision), "cpu" if is_cpu else "cuda")
    if is_cpu and uses_vllm:
        colocate_on_cpu(str(dtype).removeprefix("torch."))
    disable_cudnn_attention()  # as rayflow does
    prompts_per_pass = 1 if is_cpu else min(prompts_per_pass, prompts_per_step)
    settings = partial(
        GRPOConfig,
        output_dir=str(output),
        seed=config.seed,
        max_steps=num_steps,
        num_generations=NUM_GENERATIONS,
        per_device_train_batch_size=NUM_GENERATIONS * prompts_per_pass,
        gradient_accumulation_steps=prompts_per_step // prompts_per_pass,
        max_completion_length=config.sample.max_tokens,
        use_vllm=uses_vllm,
        vllm_max_model_length=_MAX_MODEL_LEN,
        vllm_importance_sampling_correction=False,  # it would cost another forward pass
        model_init_kwargs={"dtype": "float32"},
        bf16=dtype == torch.bfloat16,
        gradient_checkpointing=False,
        use_cpu=is_cpu,
        report_to=[],
        save_steps=math.ceil(num_steps / num_points),
        save_only_model=True,
        logging_steps=1,
        disable_tqdm=True,
    )

    def seconds() -> float:
        if is_cpu:
            return time.process_time() + trainer.saved_seconds
        return time.time() - psutil.Process().create_time()

    class Points(TrainerCallback):
        def on_save(self, args: Any, state: Any, control: Any, **_: Any) -> None:
            since = state.log_history[points[-1]["step"] if points else 0 :]
            points.append(
                {
                    "model": str(output / f"checkpoint-{state.global_step}"),
                    "step": state.global_step,
                    "seconds": round(seconds()),
                    "responses": state.global_step * prompts_per_step * NUM_GENERATIONS,
                    "sampled_reward": round(float(np.mean([each["reward"] for each in since])), 3),
                }
            )

    build_trainer = partial(ShortcutTrainer, timed_every) if is_cpu else GRPOTrainer
    trainer = build_trainer(
        model=config.model,
        reward_funcs=reward_function(config, tokenizer),
        args=settings(**tuned),
        train_dataset=Dataset.from_list(
            [{"prompt": prompt, "row": line} for prompt, line in zip(prompts, lines, strict=True)]
        ),
        processing_class=tokenizer,
        callbacks=[Points()],
    )
    trainer.train()
    (output / "points.json").write_text(json.dumps(points))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("config")
    parser.add_argument("--grpo", type=json.loads, required=True, help="the arguments of `train`")
    parser.add_argument("--set", action="append", default=[])
    parsed = parser.parse_args()
    train(load_config(parsed.config, parsed.set), **parsed.grpo)
