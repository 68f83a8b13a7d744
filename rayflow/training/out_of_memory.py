"""CUDA out of memory in training: the error of a worker, and the driver's restart with smaller settings.

One worker runs out of memory while the others wait in a collective, so the group cannot recover in place. The driver
starts it again from the newest checkpoint.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from rayflow.errors import ConfigError
from rayflow.training.memory import zero_stages
from rayflow.training.memory_choice import pass_sizes, reduced
from rayflow.training.memory_settings import MemorySettings, as_text
from rayflow.training.metrics import Metrics

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob

OnStep = Callable[[Metrics], None]


class GpuMemoryError(ConfigError):
    """A GPU ran out of memory in training. The same settings would fail again.

    Attributes:
        failed: the settings in use.
        smaller: the settings to try next; None if there are none.
    """

    failed: MemorySettings
    smaller: MemorySettings | None

    @classmethod
    def of(cls, job: TrainJob, failed: MemorySettings, in_pass: bool, cause: Exception) -> GpuMemoryError:
        """From PyTorch's error; see `memory_choice.reduced` for the other arguments."""
        smaller = reduced(job, failed, in_pass)
        message = f"Training ran out of GPU memory with {as_text(failed.values)}"
        if smaller is None:
            fixes = "; or ".join(_remedies(job, failed, in_pass))
            message += f", and no automatic setting can be reduced further. To fix it: {fixes}"
        reported = str(cause).partition("\n")[0]
        error = cls(f"{message}. Finished stages and checkpoints are kept. PyTorch reports: {reported}")
        error.failed, error.smaller = failed, smaller
        return error


def _remedies(job: TrainJob, failed: MemorySettings, in_pass: bool) -> list[str]:
    options, found = job.options, []
    sizes = pass_sizes(job, failed.num_workers)
    can_partition = failed.num_workers > 1 and failed.zero_stage < zero_stages(options)[-1]
    helps = {
        "zero_stage": can_partition,
        "gradient_checkpointing": in_pass and not failed.gradient_checkpointing,
        "micro_batch_tokens": in_pass and sizes.pass_tokens(failed.micro_batch_tokens) > sizes.longest,
    }
    if given := {name: "auto" for name in helps if helps[name] and name not in options.automatic}:
        found.append(f"set {as_text(given, 'train.')}")
    if can_partition and "zero_stage" in options.automatic:
        found.append(
            "start again with --force-stage train --set train.zero_stage=3, which cannot load the checkpoints"
        )
    found.append("use more GPUs (compute.train.num_workers, with compute.runner=ray) or larger ones")
    if options.adapter is None and job.objective == "policy":
        found.append("train a LoRA adapter (train.adapter.kind=lora)")
    if in_pass:
        found.append(
            f"shorten the prompts or sample.max_tokens, because the longest sequence ({sizes.longest:,} tokens) is "
            "never split"
        )
    return found


def train_within_memory(
    job: TrainJob,
    train: Callable[[TrainJob, OnStep], list[Metrics]],
    on_step: OnStep,
    log: Callable[[str], None],
) -> list[Metrics]:
    """Call `train` until it ends without running out of memory, with smaller settings each time.

    Args:
        job: with its options as the user gave them.
        train: a runner's training, which resumes from the newest checkpoint.
        on_step: called once for each step, also where a restart repeats steps.
        log: takes a line for the user.

    Raises:
        GpuMemoryError: no automatic setting can be reduced further.
    """
    last_step, is_described = 0, False

    def report(metrics: Metrics) -> None:
        nonlocal last_step, is_described
        if metrics["step"] <= last_step:
            return
        last_step = int(metrics["step"])
        if not is_described and (settings := MemorySettings.read(job.memory_path)):
            is_described = True
            if settings.gpu_bytes:
                log(settings.describe())
        on_step(metrics)

    limit = MemorySettings.read(job.memory_limit_path)
    job.memory_path.unlink(missing_ok=True)  # of an earlier start, perhaps on other GPUs
    while True:
        try:
            return train(replace(job, memory_limit=limit), report)
        except GpuMemoryError as error:
            if error.smaller is None:
                raise
            before, limit = error.failed.values, error.smaller
        limit.write(job.memory_limit_path)
        ((name, value),) = limit.values.items() - before.items()
        log(
            f"A GPU ran out of memory. Training resumes with {as_text({name: value})} "
            f"(was {str(before[name]).lower()})."
        )
