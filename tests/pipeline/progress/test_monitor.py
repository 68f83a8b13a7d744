"""Rates, the time left, and seconds over several calls, of which one that was killed counts up to its last sign of
life.
"""

from __future__ import annotations

import io
import time
from pathlib import Path

import pytest
from rich.console import Console

from rayflow.config import RunConfig
from rayflow.core.formatting import duration
from rayflow.pipeline.progress.monitor import StepProgress, stopwatch
from rayflow.pipeline.progress.stage import StageCount
from rayflow.storage.files import read_json
from rayflow.terminal.listener import printing_to
from tests.pipeline.helpers import data_plan, run_data


def test_the_first_step_only_starts_the_clock() -> None:
    now = 60.0  # a training that resumes at its 40th step, after loading for a minute
    progress = StepProgress(total=100, clock=lambda: now)
    progress.update({"step": 41, "loss": 0.5})
    assert progress.status.seconds_left is None
    now = 70.0
    progress.update({"step": 43, "loss": 0.5})
    assert progress.status.seconds_left == pytest.approx(285)


def test_a_line_for_steps_has_no_time_left_before_it_is_known(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rayflow.terminal.progress.LINE_SECONDS", 1e-9)
    console = Console(file=io.StringIO(), width=200)
    with printing_to(console), StepProgress(total=4) as progress:
        for step in (1, 2):
            progress.update({"step": step, "loss": 0.5, "tokens_per_second": 99.6})
    first, second = console.file.getvalue().splitlines()
    assert first == "  train 1/4 steps (loss 0.5000, 100 tokens/s)"
    assert second.startswith("  train 2/4 steps (loss 0.5000, 100 tokens/s, ") and second.endswith(" s left)")


def test_clock() -> None:
    assert [duration(s) for s in (0.4, 59.4, 185, 7800)] == ["0.4 s", "59 s", "3 min 5 s", "2 h 10 min"]


def test_a_killed_call_counts_up_to_its_last_sign_of_life(tmp_path: Path) -> None:
    path, left = tmp_path / "seconds.json", b""
    with stopwatch(path, beat_s=0.01):
        until = time.monotonic() + 20
        while not path.exists() and time.monotonic() < until:
            time.sleep(0.01)
        left = path.read_bytes()  # all that a kill at this moment leaves
    path.write_bytes(left)
    before = read_json(path)["seconds"]
    with stopwatch(path) as spent:
        time.sleep(0.05)
        assert spent() >= before + 0.05 > 0.05
    assert read_json(path)["seconds"] >= before + 0.05
    assert [each.name for each in tmp_path.iterdir()] == ["seconds.json"]


def test_a_call_that_fails_counts_whole_and_an_absent_folder_is_no_error(tmp_path: Path) -> None:
    path = tmp_path / "stage" / "seconds.json"
    with stopwatch(path):
        pass
    assert not path.parent.exists()
    with pytest.raises(KeyboardInterrupt), stopwatch(path):
        path.parent.mkdir()
        time.sleep(0.05)
        raise KeyboardInterrupt
    assert read_json(path)["seconds"] >= 0.05
    path.write_text("[]")
    with stopwatch(path) as spent:
        assert spent() < 10


def test_a_stage_in_one_piece_says_what_all_calls_took(
    config: RunConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    def killed(count: StageCount, limit: float) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(StageCount, "check", killed)
        run_data(config)
    prompts = data_plan(config).artifacts["prompts"]
    path = prompts.folder / "seconds.json"
    assert not prompts.committed and 0 < read_json(path)["seconds"] < 100
    path.write_text('{"seconds": 1000.0}')
    plan, _ = run_data(config)
    assert 1000 < plan.artifacts["prompts"].manifest().seconds < 1100
    assert plan.artifacts["sample"].manifest().seconds < 100
