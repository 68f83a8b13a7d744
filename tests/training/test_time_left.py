import io
import time

import numpy as np
import pytest
from rich.console import Console

from rayflow.pipeline.progress.monitor import StepProgress
from rayflow.terminal.listener import printing_to
from rayflow.training.backends.single import PlainBackend
from rayflow.training.checkpoints import FolderStore
from rayflow.training.loop import train
from rayflow.training.time_left import Estimate, TrainingTimer
from tests.training.helpers import small_job, write_random_groups


def errors(tokens, first=1, warm_up=0.0, validate_every=None):
    """Of the expected end, after each half step. A token takes a second, saving 7 s, and a validation 500 s."""
    now, ends = 1000.0, []
    timer = TrainingTimer(np.array(tokens), 7, validate_every, lambda: now)
    for number in range(first, len(tokens) + 1):
        timer.begin_step(number)
        now += warm_up * (number == first)
        for fraction in (0.5, 1.0):
            now += tokens[number - 1] / 2
            timer.advance(fraction)
            ends.append(now + timer.estimate.seconds_left)
        if validate_every and (number % validate_every == 0 or number == len(tokens)):
            now += 500
            timer.add_validation(500)
    return np.array(ends) - now - (0 if validate_every else 7)


@pytest.mark.parametrize("first", [1, 3])
def test_unequal_steps_are_foreseen_from_the_first_pass_on(first):
    assert errors([100, 900, 300, 20], first) == pytest.approx(0)


def test_a_slow_first_step_is_forgotten():
    assert errors([100] * 9, warm_up=300)[4:] == pytest.approx(0)


def test_validations_count_once_one_was_timed():
    assert errors([100] * 7, validate_every=3)[6:] == pytest.approx(0)


def test_a_real_training_publishes_its_passes(tiny_model, tmp_path, monkeypatch):
    monkeypatch.setattr("rayflow.training.time_left.WRITE_S", 0.01)
    job = small_job(tiny_model, write_random_groups(tmp_path / "groups.arrow", tiny_model), tmp_path)
    seen = [0.0]

    class Watched(PlainBackend):
        def backward(self, *arguments):
            deadline = time.monotonic() + 30
            while not (
                (found := Estimate.read(job.time_left_path)) and found.steps % 1 and found.steps > seen[-1]
            ):
                assert time.monotonic() < deadline
                time.sleep(0.01)
            seen.append(found.steps)
            super().backward(*arguments)

    train(job, Watched(), FolderStore(job.checkpoints_dir, 1))
    assert 0 < seen[1] < 0.34 and 5 < seen[-1] < 6
    assert not job.time_left_path.exists()


def test_the_driver_counts_down_within_the_first_step(tmp_path):
    now, path, console = 0.0, tmp_path / "time-left.json", Console(file=io.StringIO())
    path.write_text('{"steps": 2.5, "seconds_left": 5}')  # of a killed command
    with printing_to(console), StepProgress(3, time_left_path=path, clock=lambda: now) as progress:
        now = 15.0
        progress.refresh()
        path.write_text('{"steps": 0.1, "seconds_left": 600}')
        progress.refresh()
        now = 30.0
        progress.refresh()
    lines = console.file.getvalue().splitlines()
    assert lines == ["  train 0/3 steps (starting)", "  train 0/3 steps (9 min 45 s left)"]
