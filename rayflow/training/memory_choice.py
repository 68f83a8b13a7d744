"""Choosing the memory settings when training starts, and reducing them after a GPU ran out of memory.

They change no result, so they are outside the fingerprint. Only those that the user left unset are ever changed.

On GPUs the candidates are ZeRO-1 and ZeRO-2, and then ZeRO-1, ZeRO-2 and ZeRO-3 with gradient checkpointing. A single
GPU uses ZeRO-1. The first candidate wins that fits the longest sequence, and passes of 4,096 tokens, into 92% of the
free memory. Gradient checkpointing also wins if small passes would repeat long prompts at a greater cost. Passes are
then as large as fit, up to 16,384 tokens or the longest pair, because under ZeRO-3 every pass gathers all weights.
With `train.choose.every_steps`, memory is left for a copy of the policy and for the reward model.

After an out-of-memory error, the pass is halved down to 4,096 tokens. Then gradient checkpointing is turned on, the
pass is halved down to the longest prompt with one response, and the ZeRO stage is raised. DeepSpeed cannot convert a
checkpoint to or from ZeRO-3, so the choice stays on its checkpoint's side of that boundary, also after a lost node.
`memory-limit.json` keeps the reduced settings for later commands.
"""

from __future__ import annotations

import json
import math
from collections.abc import Collection
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from rayflow.core.options import build
from rayflow.losses.base import needs
from rayflow.models.device_map import bytes_over
from rayflow.models.resolve import read_config
from rayflow.runtime.hardware import processor_has, torch_dtype
from rayflow.runtime.main_memory import memory_bytes
from rayflow.storage.paths import Place
from rayflow.training.checkpoints import SHAPE
from rayflow.training.dataset import GroupFile
from rayflow.training.memory import (
    BUSY_TOKENS,
    chosen_for,
    fewest_workers,
    model_size,
    most_tokens,
    training_bytes,
    zero_stages,
)
from rayflow.training.memory_settings import MemorySettings
from rayflow.training.options import CHOSEN, TrainOptions
from rayflow.training.pack import Layout
from rayflow.training.pass_sizes import PassSizes

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob

_LARGER_GPU = 1.1
"""With this much more free memory, an earlier out-of-memory error no longer limits the settings."""
_GROUP_SLACK = 1.25
"""On CPUs a pass grows by up to this factor if no group is split then. Each part would compute the prompt again."""


def pass_sizes(job: TrainJob, num_workers: int) -> PassSizes:
    """The sizes of the job's real training data."""
    groups, options = GroupFile(job.groups_path), job.options
    lengths = groups.lengths()
    shared = Layout.choose(read_config(job.model_path), lengths, options.share_prompt).shared
    separable = needs(build("loss", options.loss)).separable
    return PassSizes.measured(groups, lengths, math.ceil(options.batch_size / num_workers), shared, separable)


def choose(
    job: TrainJob, num_workers: int, gpu_bytes: float | None, gpus_per_node: int = 1
) -> MemorySettings:
    """The settings for this group of workers.

    Args:
        job: with its options as the user gave them, and the limit from an earlier out-of-memory error.
        num_workers: of the group.
        gpu_bytes: the free memory of its smallest GPU; None on CPUs.
        gpus_per_node: the GPUs that a model can be spread over to evaluate a checkpoint.
    """
    options, stages = job.options, resumable_stages(job)
    values = {name: value for name, value in options if name in CHOSEN} | {"zero_stage": stages[0]}
    if gpu_bytes is None and "micro_batch_tokens" in options.automatic:
        values["micro_batch_tokens"] = _tokens_on_cpus(job, num_workers)
    size = model_size(job.model_path) if gpu_bytes else None
    if size is None or gpu_bytes is None:
        return _limited(MemorySettings(**values, num_workers=num_workers, gpu_bytes=gpu_bytes), job, stages)
    sizes, beside = pass_sizes(job, num_workers), 0.0
    if job.judge is not None:
        lenders = min(num_workers, gpus_per_node)
        beside = bytes_over(lenders, size.loaded(options.precision) + job.judge.reward_bytes) / lenders
    values |= chosen_for(size, options, num_workers, gpu_bytes, options.automatic, sizes, beside, stages)
    found = _limited(MemorySettings(**values, num_workers=num_workers, gpu_bytes=gpu_bytes), job, stages)
    later = _stages_after(found.zero_stage, options)
    return replace(
        found,
        estimated_bytes=training_bytes(size, options.model_copy(update=found.values), num_workers, sizes),
        min_workers=fewest_workers(
            size, options, gpu_bytes, options.automatic, sizes, later, most=num_workers
        ),
    )


def _tokens_on_cpus(job: TrainJob, num_workers: int) -> int:
    """The default; or more, where that saves splitting and all workers fit into half of the main memory."""
    options, lengths = job.options, GroupFile(job.groups_path).lengths()
    default = options.micro_batch_tokens
    if not (lengths.num_responses * (lengths.prompt + lengths.response_max) > default).any():
        return default
    sizes = replace(pass_sizes(job, num_workers), on_cpu=True)
    whole = int((lengths.prompt + lengths.response_total).max())
    wanted = max(sizes.unsplit, whole if sizes.shared and whole <= _GROUP_SLACK * default else 0)
    if wanted <= default or not (size := model_size(job.model_path)):
        return default
    if not processor_has(torch_dtype(options.precision or "bfloat16")):
        options = options.model_copy(update={"precision": "float32"})
    # The total, not the free memory: a resumed run then makes the same passes.
    fitting = most_tokens(size, options, num_workers, memory_bytes()[0] / 2 / num_workers, sizes)
    return max(default, min(fitting, wanted))


def _limited(found: MemorySettings, job: TrainJob, stages: Collection[int]) -> MemorySettings:
    """No automatic setting takes more memory than in `job.memory_limit`, unless the hardware has grown since."""
    limit = job.memory_limit
    if limit is None or found.num_workers > limit.num_workers:
        return found
    if limit.gpu_bytes and (found.gpu_bytes or math.inf) > _LARGER_GPU * limit.gpu_bytes:
        return found
    smaller: dict[str, Any] = {
        "zero_stage": max(found.zero_stage, limit.zero_stage if limit.zero_stage in stages else 0),
        "gradient_checkpointing": found.gradient_checkpointing or limit.gradient_checkpointing,
        "micro_batch_tokens": min(found.micro_batch_tokens, limit.micro_batch_tokens),
    }
    return replace(found, **{name: smaller[name] for name in job.options.automatic})


def reduced(job: TrainJob, failed: MemorySettings, in_pass: bool) -> MemorySettings | None:
    """The next settings to try after an out-of-memory error; None if no automatic setting saves more.

    Args:
        job: with its options as the user gave them.
        failed: the settings that ran out of memory.
        in_pass: whether it happened in an optimizer step. Elsewhere only a higher ZeRO stage helps.
    """
    automatic = job.options.automatic
    if in_pass:
        sizes = pass_sizes(job, failed.num_workers)
        tokens = sizes.pass_tokens(failed.micro_batch_tokens)
        half = max(tokens // 2, sizes.longest)
        can_halve = "micro_batch_tokens" in automatic and half < tokens
        can_recompute = "gradient_checkpointing" in automatic and not failed.gradient_checkpointing
        # Halving comes first while it keeps the GPU busy and costs less than recomputing does.
        is_cheap = tokens // 2 >= max(BUSY_TOKENS, sizes.longest) and sizes.work(half) <= 4 / 3 * sizes.work(
            tokens
        )
        if can_halve and (is_cheap or not can_recompute):
            return replace(failed, micro_batch_tokens=half)
        if can_recompute:
            return replace(failed, gradient_checkpointing=True)
    higher = [stage for stage in resumable_stages(job) if stage > failed.zero_stage]
    return replace(failed, zero_stage=higher[0]) if higher and failed.num_workers > 1 else None


def resumable_stages(job: TrainJob) -> tuple[int, ...]:
    """The ZeRO stages that the job may use, given its newest checkpoint."""
    if "zero_stage" not in job.options.automatic:
        return (job.options.zero_stage,)
    saved = checkpoint_shape(job)
    return _stages_after(saved["zero_stage"], job.options) if saved else zero_stages(job.options)


def _stages_after(saved: int, options: TrainOptions) -> tuple[int, ...]:
    """DeepSpeed converts a checkpoint between stages 1 and 2 only, and not Adafactor's."""
    can_rise = saved == 1 and options.optimizer != "adafactor" and "zero_stage" in options.automatic
    return (1, 2) if can_rise else (saved,)


def checkpoint_shape(job: TrainJob) -> dict[str, Any] | None:
    """The `checkpoints.SHAPE` of the newest readable DeepSpeed checkpoint; None without one."""
    paths: list[Place] = [*job.checkpoints_dir.glob(f"*/{SHAPE}")]
    for path in sorted(paths, key=str, reverse=True):
        try:
            return json.loads(path.read_text())
        except (OSError, ValueError):  # the store reports a corrupt checkpoint
            continue
    return None
