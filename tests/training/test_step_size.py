"""An adaptive learning rate ends at its target, whatever the guess, the loss, the adapter and the workers."""

import math

import numpy as np
import pytest
import torch
from transformers import AutoModelForCausalLM

from rayflow.training.backends.deepspeed import DeepSpeedBackend
from rayflow.training.backends.single import PlainBackend
from rayflow.training.checkpoints import FolderStore
from rayflow.training.dataset import GroupFile
from rayflow.training.loop import train
from rayflow.training.metrics import PEAK_RATE, TARGET_KL, TASK_KL, read_metrics
from rayflow.training.options import TrainOptions
from rayflow.training.overshoot import OvershootError, train_within_target
from rayflow.training.step_size import StepSize, TaskKl
from rayflow.training.steps import Steps
from tests.training.helpers import random_branches, reproducible, small_job, tiny_model_of, write_groups_of
from tests.training.workers import optimizer_steps, run_workers


def final_kl(num_steps, too_high, exponent=1.0, floor=0.0):
    """Of a policy that the unscaled schedule would move `too_high` times as far as the target of 1."""
    schedule = np.minimum(
        np.arange(1, num_steps + 1) / math.ceil(num_steps / 10), np.linspace(1.1, 0.1, num_steps)
    )
    control, moved = StepSize(schedule.tolist(), 1.0), 0.0
    for number in range(1, num_steps + 1):
        moved += control.rate(number) / schedule.sum()
        kl = (too_high * moved**exponent) ** 2 + floor
        control.record(number, kl if control.is_due(number) else None)
    return kl


@pytest.mark.parametrize(
    ("num_steps", "too_high"), [(5, 0.5), (4, 4), (40, 0.1), (40, 20), (2000, 0.1), (2000, 50)]
)
def test_a_wrong_guess_ends_at_the_target(num_steps, too_high):
    assert final_kl(num_steps, too_high) == pytest.approx(1, rel=0.1)


@pytest.mark.parametrize("num_steps", [4, 40, 2000])
@pytest.mark.parametrize("policy", [{"exponent": 0.7}, {"floor": 0.1}], ids=["random walk", "rounding noise"])
def test_a_distance_that_is_not_proportional_to_the_rates_ends_near_the_target(num_steps, policy):
    """Four steps are too few to find that out, and then end short of it."""
    assert (0.25 if num_steps == 4 else 0.9) < final_kl(num_steps, 1, **policy) < 1.1


def test_a_policy_that_cannot_move_gets_a_bounded_rate_and_few_measurements():
    control, due = StepSize([1.0] * 1000, 1.0), 0
    for number in range(1, 1000):
        due += control.is_due(number)
        control.record(number, 0.0 if control.is_due(number) else None)
    assert control.rate(1000) == 32 and due < 30


@pytest.fixture(scope="module")
def groups(tiny_model, tmp_path_factory):
    return write_groups_of(
        tmp_path_factory.mktemp("groups") / "groups.arrow", tiny_model, random_branches(21)
    )


def adaptive_job(model, groups, folder, **options):
    return small_job(model, groups, folder, learning_rate="adaptive", **{"target_kl": 0.002} | options)


def run(job, on_step=None):
    train(job, PlainBackend(), FolderStore(job.output_dir / "checkpoints", 2), on_step)
    return reproducible(read_metrics(job.metrics_path))


@pytest.mark.parametrize(
    "options",
    [{}, {"target_kl": 0.02}, {"loss": "hinge_norm"}, {"adapter": {"rank": 4}}, {"share_prompt": False}],
    ids=str,
)
def test_a_training_ends_near_its_target(tiny_model, groups, tmp_path, options):
    *_, last = run(adaptive_job(tiny_model, groups, tmp_path, num_epochs=4, **options))
    assert last[TASK_KL] == pytest.approx(last[TARGET_KL], rel=0.25)


def test_prompts_that_fill_one_batch_get_enough_steps_to_near_the_target(tiny_model, groups, tmp_path):
    lines = run(adaptive_job(tiny_model, groups, tmp_path, batch_size=32, loss="margin_dpo_nll"))
    assert 4 <= len(lines) < 8 and 0.5 < lines[-1][TASK_KL] / lines[-1][TARGET_KL] < 2


@pytest.mark.parametrize(
    ("settings", "sizes"),
    [
        ({}, [1, 1, 2, 6, 8]),
        ({"num_epochs": 2}, [1, 3, 8, 8, 8]),
        ({"learning_rate": 1e-5}, [8] * 5),
        ({"loss": "dpo"}, [8] * 5),
    ],
)
def test_batches_shrink_only_for_the_recipe_with_fewer_than_four_steps(settings, sizes):
    options = TrainOptions(
        **{"batch_size": 8, "learning_rate": "adaptive", "loss": "margin_dpo_nll"} | settings
    )
    assert [options.prompts_per_step(each) for each in (1, 7, 9, 24, 25)] == sizes


@pytest.mark.parametrize(
    "options", [{"num_epochs": 2}, {"batch_size": 32}], ids=["several steps", "one step"]
)
def test_a_first_step_that_overshoots_is_taken_again(tiny_model, groups, tmp_path, monkeypatch, options):
    monkeypatch.setattr("rayflow.training.step_size.first_rate", lambda *_: 0.1)
    job, messages = adaptive_job(tiny_model, groups, tmp_path, **options), []
    lines = train_within_target(job, run, messages.append)
    assert "Training begins again" in messages[0]
    assert 0.5 < lines[-1][TASK_KL] / lines[-1][TARGET_KL] < 2
    # A later command resumes with the same rates.
    cuts = train_within_target(job, lambda job: job.rate_cuts, messages.append)
    assert len(cuts) == len(messages)


def test_a_kl_that_no_rate_removes_ends_the_restarts(tiny_model, groups, tmp_path, monkeypatch):
    monkeypatch.setattr(TaskKl, "__call__", lambda _: 1.0)
    job, messages = adaptive_job(tiny_model, groups, tmp_path), []
    with pytest.raises(OvershootError, match="KL of 1,"):
        run(job)
    assert train_within_target(job, run, messages.append) and len(messages) == 3


def test_a_stopped_training_resumes_with_the_same_rates(tiny_model, groups, tmp_path):
    def stop(metrics):
        if metrics["step"] == 5:
            raise KeyboardInterrupt

    job = adaptive_job(tiny_model, groups, tmp_path / "stopped")
    with pytest.raises(KeyboardInterrupt):
        run(job, stop)
    lines = run(job)
    assert lines == run(adaptive_job(tiny_model, groups, tmp_path / "whole"))
    fixed = run(small_job(tiny_model, groups, tmp_path / "fixed", learning_rate=lines[-1][PEAK_RATE]))
    assert sum(each["learning_rate"] for each in fixed) == pytest.approx(
        sum(each["learning_rate"] for each in lines)
    )


@pytest.mark.parametrize(("length", "tolerance"), [(9, 0.01), (700, 0.2)])
def test_the_kl_and_the_entropy_are_those_of_plain_transformers(tmp_path, length, tolerance):
    tiny_model_of("llama", max_position_embeddings=1024).save_pretrained(tmp_path)
    rng = np.random.default_rng(0)
    prompt, *responses = (rng.integers(3, 128, size).astype(np.int32) for size in (5, *[length] * 4))
    path = write_groups_of(tmp_path / "groups.arrow", str(tmp_path), [(prompt, responses)])
    backend = PlainBackend()
    backend.setup(small_job(str(tmp_path), path, tmp_path))
    task_kl = TaskKl([GroupFile(path)[0]], backend, shared=True)
    assert task_kl() == pytest.approx(0, abs=1e-3)
    backend.scorer.model.lm_head.weight.data *= 1.3
    ids = torch.tensor(np.array([np.concatenate([prompt, each]) for each in responses[:2]]))
    start = AutoModelForCausalLM.from_pretrained(tmp_path)(ids).logits[:, 4:-1].detach()
    before, after = start.log_softmax(-1), (1.3 * start).log_softmax(-1)
    assert task_kl() == pytest.approx(float((before.exp() * (before - after)).sum()) / 2, rel=tolerance)
    assert task_kl.entropy == pytest.approx(-float((before.exp() * before).sum()) / 2, rel=tolerance)


def resumed_steps(job):
    """The second backend goes on from the first one's first step."""
    first = optimizer_steps(job, DeepSpeedBackend(), save=job.output_dir / "state")
    backend = DeepSpeedBackend()
    backend.setup(job)
    steps = Steps(job, GroupFile(job.groups_path), backend)
    steps.step_size.replay(first[: backend.load_state(job.output_dir / "state")])
    return first[:1] + [steps.run(*each) for each in steps.plans(1)]


@pytest.mark.trainer
@pytest.mark.slow
def test_three_workers_under_zero_3_take_the_rates_of_one_also_after_a_checkpoint(
    tiny_model, groups, tmp_path
):
    job = adaptive_job(tiny_model, groups, tmp_path, zero_stage=3)
    found, expected = run_workers(3, resumed_steps, job)[0], optimizer_steps(job, PlainBackend())
    for name in ("learning_rate", "loss"):
        assert [each[name] for each in found] == pytest.approx([each[name] for each in expected], rel=0.02)
