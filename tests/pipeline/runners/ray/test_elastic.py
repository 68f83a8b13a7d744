"""On how many workers training resumes: after a lost node, and after one worker ran out of memory."""

from __future__ import annotations

import dataclasses
import json

import pytest
from ray.train import TrainingFailedError

from rayflow.pipeline.runners.ray import elastic
from rayflow.pipeline.runners.ray import train as ray_train
from rayflow.pipeline.runners.ray.train import TrainCompute, train_with_ray
from rayflow.training.memory_settings import MemorySettings
from rayflow.training.out_of_memory import GpuMemoryError, train_within_memory
from tests.pipeline.runners.ray.test_train import assert_same_history, groups, plain  # noqa: F401
from tests.training.helpers import small_job
from tests.training.small_gpu import JobOnSmallGpus
from tests.training.test_memory import LLAMA_8B


@pytest.fixture
def job(tmp_path, monkeypatch):
    """Of an 8B model that started on 16 workers and needs 4."""
    monkeypatch.setattr(elastic, "model_size", lambda model: LLAMA_8B)
    made = small_job("model", tmp_path / "groups.arrow", tmp_path)
    MemorySettings(2, False, 8192, 16, min_workers=4).write(made.memory_path)
    return made


def resumed(job, *available, saved_by=None):
    """(workers, seconds waited), where each wait for all workers takes five minutes and ends with these."""
    if saved_by:
        (job.checkpoints_dir / "one").mkdir(parents=True, exist_ok=True)
        (job.checkpoints_dir / "one" / "shape.json").write_text(json.dumps({"num_workers": saved_by}))
    answers, seconds = iter(available), [0]

    def wait():
        seconds[0] += 300
        return next(answers)

    return elastic.workers_to_resume_on(job, 16, wait, clock=lambda: seconds[0]), seconds[0]


@pytest.mark.usefixtures("terminal")
def test_training_waits_while_the_model_does_not_fit_on_the_workers_that_are_left(job, capsys):
    assert resumed(job, 0, 2, 2, 8) == (8, 1200)
    printed = capsys.readouterr().out
    assert printed.count("only 2 of 16 training workers are available, and the model needs at least 4") == 1
    assert "resumes on 8 of 16 workers" in printed


@pytest.mark.usefixtures("terminal")
def test_training_waits_as_long_as_converting_its_checkpoint_would_take(job, capsys):
    assert resumed(job, 8, 8, 8, saved_by=16) == (8, 900)
    assert "would take about 13 minutes" in capsys.readouterr().out
    assert job.saving_progress_path.read_bytes() == b".."  # for the stall watch
    assert resumed(job, 8, 16, saved_by=16) == (16, 600)
    assert resumed(job, 8, saved_by=8) == (8, 300)  # nothing to convert


def test_a_shrunken_group_without_smaller_settings_waits_for_more_workers(job, monkeypatch):
    tries, available = [], iter([8, 8, 12])

    def fit(job, compute, num_workers, *_):
        tries.append(num_workers)
        if num_workers == 8:
            cause = GpuMemoryError("out of memory")
            cause.smaller = None
            monkeypatch.setattr(ray_train, "_cause", lambda error: cause)
        if num_workers != 12:
            raise TrainingFailedError("failed")

    monkeypatch.setattr(ray_train, "_fit_once", fit)
    monkeypatch.setattr(ray_train, "machines", set)
    monkeypatch.setattr(ray_train, "is_any_lost", lambda hosts: True)
    monkeypatch.setattr(ray_train, "room_for", lambda *_: next(available))
    ray_train._fit(job, TrainCompute(16, max_failures=0), "run", str(job.output_dir))
    assert tries == [16, 8, 12]


@pytest.mark.slow
@pytest.mark.trainer
def test_two_deepspeed_workers_recover_when_one_runs_out_of_memory(
    ray_cluster,
    tiny_model,
    groups,  # noqa: F811
    plain,  # noqa: F811
    tmp_path,
):
    made = small_job(tiny_model, groups, tmp_path / "out", zero_stage=2)
    job = JobOnSmallGpus(**{each.name: getattr(made, each.name) for each in dataclasses.fields(made)})
    compute, steps, lines = TrainCompute(2, max_failures=0), [], []

    def train(job, on_step):
        return train_with_ray(job, compute, "checkpoints", job.output_dir, on_step).metrics_history

    history = train_within_memory(job, train, lambda line: steps.append(line["step"]), lines.append)
    assert_same_history(history, plain[1])
    assert steps == [1, 2, 3, 4, 5, 6] and len(lines) == 2
    assert (
        lines[1] == "A GPU ran out of memory. Training resumes with gradient_checkpointing=true (was false)."
    )
    assert (job.model_dir / "model.safetensors").exists()
