"""`rayflow try-reward` tells a sound reward from one that can be gamed."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import yaml
from typer.testing import CliRunner

from rayflow.cli.app import app


def strict(response: str, target: str) -> float:
    return float(response == f"#### {target}")


def lenient(response: str, target: str) -> float:
    return float(target in response)


def fragile(response: str, level: int) -> float:
    return 1 / len(response)


@pytest.fixture
def data(tmp_path: Path) -> str:
    rows = [
        {"question": f"What is ten times {name}?", "answer": f"{i + 1}0"} for i, name in enumerate("abcd")
    ]
    rows[0]["level"] = 1
    (tmp_path / "sums.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return str(tmp_path / "sums.jsonl")


def tried(*arguments: str) -> tuple[int, dict]:
    result = CliRunner().invoke(app, ["try-reward", *arguments, "--json"], catch_exceptions=False)
    return result.exit_code, json.loads(result.stdout)


def test_a_sound_verifier_passes(data: str) -> None:
    code, found = tried(data, "--reward", f"{__name__}:strict", "--set", "reward.verifier=true")
    passed = {name: each["passed"] for name, each in found["responses"].items()}
    assert (code, passed.pop("gold answer"), set(passed.values())) == (0, 4, {0})
    assert {"empty", "truncated", "prompt echoed", "another row's gold answer"} <= set(passed)
    assert found["cost"]["seconds_per_prompt"] > 0


def test_a_run_s_reward_that_a_list_of_numbers_games_is_found(data: str, tmp_path: Path) -> None:
    reward = {"kind": "rule", "function": f"{__name__}:lenient"}
    config = {"name": "r", "model": "fake", "prompts": {"train": {"path": data}}, "reward": reward}
    (tmp_path / "run.yaml").write_text(yaml.safe_dump(config))
    result = CliRunner().invoke(app, ["try-reward", str(tmp_path / "run.yaml"), "--limit", "3"])
    assert result.exit_code == 1
    assert "A wrong response (numbers listed) passes in 3 of 3 rows." in result.stdout
    assert "Row 1, numbers listed: reward 1" in result.stdout
    assert result.stdout.startswith(f"Reward '{__name__}:lenient'")


def test_without_a_gold_answer_no_note_compares_with_one(tmp_path: Path) -> None:
    (tmp_path / "prompts.jsonl").write_text('{"question": "Why?"}')
    _, found = tried(str(tmp_path / "prompts.jsonl"), "--reward", "rayflow.rewards.length:num_words")
    (note,) = [each for each in found["notes"] if "gold" in each]
    assert note.startswith("No row has a gold answer")


def test_rows_and_responses_without_a_reward_are_problems(data: str) -> None:
    code, found = tried(data, "--reward", f"{__name__}:fragile")
    assert code == 1 and found["unscorable"]["errors"] == 3
    (example,) = found["responses"]["empty"]["examples"]
    assert example["reward"] is None and "ZeroDivisionError" in example["reason"]
