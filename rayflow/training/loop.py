"""The training loop. Row in: training groups. Out: a model folder and one metrics line per optimizer step."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace

import numpy as np

from rayflow.models.attention import kernels
from rayflow.models.fused_operations import CHECKS
from rayflow.storage.paths import delete
from rayflow.training.backends.base import Backend
from rayflow.training.best_checkpoint import Chooser
from rayflow.training.checkpoints import CheckpointStore, Pace
from rayflow.training.dataset import GroupFile
from rayflow.training.job import TrainJob
from rayflow.training.memory_settings import MemorySettings
from rayflow.training.metrics import Metrics, MetricsLog, read_metrics
from rayflow.training.read_back import Probe, SavedModelError, probe_groups
from rayflow.training.steps import Steps
from rayflow.training.time_left import TrainingTimer
from rayflow.training.worker_memory import (
    agreed_settings,
    expandable_segments,
    reporting_out_of_memory,
    try_largest_pass,
)


def train(
    job: TrainJob,
    backend: Backend,
    store: CheckpointStore,
    on_step: Callable[[Metrics], None] | None = None,
) -> None:
    """Train from the newest checkpoint of `store`, or from the start, to the end; save the model.

    Args:
        job: what is trained on what.
        backend: not set up yet.
        store: where checkpoints are kept and found.
        on_step: called on rank 0 with each step's metrics. `step` is 1-based; see `metrics.averages`.

    Raises:
        DataError: there is nothing to train on, or a group exceeds the model's context.
        ModelError: the model cannot be loaded, or the saved model is not the trained one (see `read_back`).
        StageError: the loss is not finite; it names the step and the prompts.
        OvershootError: the first step at an adaptive rate went too far; it holds the correction (see `overshoot`).
        GpuMemoryError: a GPU ran out of memory; it holds the settings to try next (see `out_of_memory`).
    """
    job = replace(job, options=job.options.model_copy(update={"precision": job.precision}))
    with expandable_segments():
        settings = agreed_settings(job, backend)
        with reporting_out_of_memory(job, settings, in_pass=False):
            _train(job, settings, backend, store, on_step)


def _train(
    given: TrainJob,
    settings: MemorySettings,
    backend: Backend,
    store: CheckpointStore,
    on_step: Callable[[Metrics], None] | None,
) -> None:
    job = replace(given, options=given.options.model_copy(update=settings.values))
    groups = GroupFile(job.groups_path)
    backend.setup(job)
    steps = Steps(job, groups, backend)
    with store.newest() as folder:
        done = backend.load_state(folder) if folder is not None else 0
    if steps.step_size is not None and done:
        steps.step_size.replay(read_metrics(job.metrics_path)[:done])
    probe = _probe(job, steps)
    begin = time.monotonic()
    if job.trial_save and not done:
        try_to_save(job, backend, probe)
    validate_every = job.options.choose.every_steps if job.options.choose else None
    timer = TrainingTimer(steps.tokens_by_step(), time.monotonic() - begin, validate_every)
    log = MetricsLog(job.metrics_path, done) if backend.rank == 0 else None
    chooser = Chooser(job, backend, store, done, probe) if job.options.choose else None
    every, pace = job.options.checkpoint_every_steps, Pace()
    with timer.published(job.time_left_path) if backend.rank == 0 else nullcontext():
        for number, plan in steps.plans(first=done):
            if chooser is not None and chooser.finished:
                break
            if number == done + 1 and settings.gpu_bytes:
                try_largest_pass(given, settings, steps, is_fresh=not done)
            timer.begin_step(number)
            kernels.USED.clear()
            with reporting_out_of_memory(given, settings, in_pass=True):
                metrics = steps.run(number, plan, timer.advance)
            if number == done + 1 and backend.rank == 0:
                attention = " and ".join(sorted(kernels.USED)) or "the model's own"
                fused = ", ".join(f"{name} {outcome}" for name, outcome in CHECKS.items())
                replace(settings, attention=attention, fused=fused).write(job.memory_path)
            begin = time.monotonic()
            if chooser is not None and (validation := chooser.after(number, steps.total)):
                timer.add_validation(time.monotonic() - begin)
                metrics |= validation
            if log is not None:
                log.append(metrics)
                if on_step is not None:
                    on_step(metrics)
            due = every and number % every == 0 and number < steps.total
            if due and _agree(backend, pace.has_time()):
                if log is not None:
                    log.flush()
                with pace.saving():
                    store.save(number, lambda path, number=number: backend.save_state(path, number))
    if log is not None:
        log.flush()
    if chooser is not None:
        chooser.keep_best()
    else:
        _save_trained(job, backend, store, probe, steps.total)
    if backend.rank == 0:
        job.saving_progress_path.unlink(missing_ok=True)


def _probe(job: TrainJob, steps: Steps) -> Probe:
    adapter = job.options.adapter
    return Probe(
        probe_groups(steps.groups[int(index)].branches for index in steps.members),
        shared=steps.layout.shared,
        compare_outputs=adapter is None or adapter.base != "4bit",
        keep_rejected=True,
        progress_path=job.saving_progress_path,
    )


def _save_trained(job: TrainJob, backend: Backend, store: CheckpointStore, probe: Probe, step: int) -> None:
    """Save the model. If it fails the check, save a checkpoint of the last step, so that no training is lost."""
    try:
        backend.save_model(job.model_dir, job.model_path, probe)
    except SavedModelError as error:
        if _agree(backend, step not in store.steps()):
            store.save(step, lambda path: backend.save_state(path, step))
        raise SavedModelError(
            f"{error} The training is kept in the checkpoint of step {step}: run again to save the model from it."
        ) from error


def _agree(backend: Backend, answer: bool) -> bool:
    """The first worker's answer, for all: their clocks differ."""
    return bool(backend.add_up(np.array([float(answer and backend.rank == 0)]))[0])


def try_to_save(job: TrainJob, backend: Backend, probe: Probe) -> None:
    """Save and read back the model before the first step: what cannot be saved, or finds no room, is not trained."""
    folder = job.model_dir.with_name("first-model")
    try:
        backend.save_model(folder, job.model_path, replace(probe, keep_rejected=False, keep_weights=False))
    except SavedModelError as error:
        raise SavedModelError(
            f"{error} Nothing was trained. Check that transformers can save this model and load it again, or start "
            "from another checkpoint of it, such as an unquantized one."
        ) from error
    if backend.rank == 0:
        delete(folder)
