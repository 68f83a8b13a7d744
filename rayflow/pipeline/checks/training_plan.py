"""What a plan expects of training on GPUs: its memory settings, what would make it fit, and what would slow it down.

The workers choose the real settings when training starts (see `training.memory_choice`).
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace

from rayflow.config import RunConfig
from rayflow.core.formatting import count
from rayflow.core.options import build
from rayflow.installation import install_command
from rayflow.losses.base import needs
from rayflow.models.device_map import bytes_over
from rayflow.pipeline.stages.validation import reward_bytes
from rayflow.runtime.gpu_specs import Gpu
from rayflow.training.memory import ModelSize, chosen_for, fewest_workers, fits, has_fla
from rayflow.training.memory_settings import as_text
from rayflow.training.options import CHOSEN, AdapterOptions, TrainOptions
from rayflow.training.pass_sizes import PassSizes

_MOST_GPUS = 4096


def assumed_sizes(
    size: ModelSize, options: TrainOptions, workers: int, prompt: int, response: int, responses: int
) -> PassSizes:
    """Every prompt with so many responses of the greatest length, paired off where the loss reads pairs."""
    loss = needs(build("loss", options.loss))
    together = responses if not loss.separable else 2 if loss.unit == "pairs" else 1
    shared = options.share_prompt is not False and size.shares_prompts
    sizes = PassSizes.assumed(prompt, response, responses, together, shared)
    return replace(sizes, step_tokens=math.ceil(options.batch_size / workers) * sizes.work(2**62))


def expected_options(
    size: ModelSize, options: TrainOptions, workers: int, gpu: Gpu | None, sizes: PassSizes, beside: float
) -> TrainOptions:
    """The options with the settings that the workers will probably choose; the smallest for an unknown GPU."""
    memory = gpu.memory if gpu else 0.0
    return options.model_copy(
        update=chosen_for(size, options, workers, memory, options.automatic, sizes, beside)
    )


def validation_bytes(config: RunConfig, size: ModelSize, gpus: int) -> float:
    """What `train.choose` takes on each of a node's training GPUs, which together hold the policy and the reward."""
    if not config.train.validates_checkpoints:
        return 0.0
    return bytes_over(gpus, size.loaded(config.train.precision) + reward_bytes(config.rewards[0])) / gpus


def describe_training(given: TrainOptions, expected: TrainOptions, gpu: Gpu | None) -> str:
    """The plan's line about the memory settings."""
    shown = {
        name: value for name, value in expected if name in CHOSEN and (gpu or name not in given.automatic)
    }
    line = as_text({name: shown.get(name, "auto") for name in CHOSEN})
    if not given.automatic:
        return f"Training with {line}."
    note = "expected; automatic settings are" if gpu else "automatic settings are"
    return f"Training with {line} ({note} chosen when training starts)."


def smaller_training(size: ModelSize, options: TrainOptions, workers: int, gpu: Gpu, sizes: PassSizes) -> str:
    """The settings under which a training run would fit, or the number of GPUs that it needs."""
    if fits(size, options, workers, gpu.memory, sizes=sizes):
        return f"Set {as_text(chosen_for(size, options, workers, gpu.memory, sizes=sizes), 'train.')}"
    enough = fewest_workers(size, options, gpu.memory, CHOSEN, sizes, (), _MOST_GPUS)
    if enough < _MOST_GPUS:
        stage = chosen_for(size, options, enough, gpu.memory, sizes=sizes)["zero_stage"]
        advice = f"It needs {enough} such GPUs (compute.train.num_workers) and train.zero_stage={stage}"
    else:
        advice = (
            f"More such GPUs do not help: use larger ones, or sequences shorter than {sizes.longest:,} tokens"
        )
    with_adapter = options.model_copy(update={"adapter": AdapterOptions()})
    is_dense = size.active == size.parameters
    if options.adapter is None and is_dense and fits(size, with_adapter, workers, gpu.memory, sizes=sizes):
        advice += ". Or train a LoRA adapter, which fits on these GPUs: train.adapter.kind=lora"
    return advice


def idle_trainers(options: TrainOptions, workers: int, sizes: PassSizes, rows: int | None) -> Iterator[str]:
    """A warning where an optimizer step has fewer independent parts than there are workers."""
    if not sizes.sample:
        return
    prompts = min(options.batch_size, rows or options.batch_size)
    parts = prompts * sizes.num_shares(options.micro_batch_tokens)
    if parts < workers:
        larger = f", or train.batch_size={math.ceil(workers * prompts / parts)}" if prompts != rows else ""
        yield (
            f"{workers - parts:,} of its {workers:,} workers would be idle: a step of {count(prompts, 'prompt')} "
            f"splits into at most {count(parts, 'part')}. Set compute.train.num_workers={parts}{larger}."
        )


def missing_kernels(size: ModelSize) -> Iterator[str]:
    """A warning where a model with linear attention would train on transformers' reference code."""
    if size.activations.has_fused_kernels and not has_fla():
        yield (
            "flash-linear-attention is not installed here. Without it on the GPU workers, this model's linear "
            f"attention is much slower and takes more memory. Install it with: {install_command('gpu')}"
        )
