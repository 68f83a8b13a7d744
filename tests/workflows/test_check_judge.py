"""`rayflow check-judge` tells a judge that reads from one that follows length or order."""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml
from typer.testing import CliRunner

from rayflow.cli.app import app
from rayflow.core.events import Event, Notice, listening
from rayflow.core.options import KindOptions
from rayflow.core.rows import Prompt
from rayflow.errors import ArtifactError, BudgetError, ConfigError, DataError
from rayflow.pipeline.checks import trial_progress
from rayflow.runtime.activity import count_tokens
from rayflow.workflows.check_judge import execute
from rayflow.workflows.check_judge.command import check_judge
from rayflow.workflows.check_judge.settings import load_settings
from tests.endpoints.stand_in import Body, Said, StandIn, input_of


class Length:
    class Config(KindOptions):
        pass

    models = ()

    def __init__(self, options: KindOptions) -> None:
        self.options = options

    def setup(self) -> None:
        pass

    def score(self, prompt: Prompt, responses: Sequence[str]) -> np.ndarray:
        return np.array([len(text) / 1000 for text in responses])


class FirstWins(Length):
    pairwise = True

    def compare(self, prompt: Prompt, responses: Sequence[str], pairs: np.ndarray) -> np.ndarray:
        return np.full(len(pairs), 0.9)


class Batched(Length):
    """Generates a token for each row, and finishes no row until `released` is set."""

    waits = True
    released = threading.Event()

    def score(self, prompt: Prompt, responses: Sequence[str]) -> np.ndarray:
        count_tokens(1)
        assert self.released.wait(20)
        return super().score(prompt, responses)


@pytest.fixture
def pairs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Eight pairs; the better response is the longer one in the first two."""
    monkeypatch.chdir(tmp_path)
    rows = []
    for i in range(8):
        texts = ["GOOD" + " so" * (9 if i < 2 else 0), "POOR" + " so" * (i + 1)][:: 1 if i % 2 else -1]
        label = {"label": 1 if i % 2 else 2, "subset": "long" if i < 2 else "short"}
        rows.append({"input": f"Question {i}?", "output_1": texts[0], "output_2": texts[1], **label})
    Path("pairs.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return "pairs.jsonl"


def checked(*arguments: str, code: int = 0) -> dict[str, Any]:
    result = CliRunner().invoke(app, ["check-judge", *arguments, "--json"], catch_exceptions=False)
    assert result.exit_code == code, result.output
    return json.loads(result.stdout)


def judge_at(server: StandIn) -> tuple[str, str]:
    return "--judge", json.dumps({"kind": "openai", "url": server.url, "model": "m"})


def rate(body: Body, seed: int) -> Said:
    """Always says 4, and knows better."""
    return Said("4", top={"4": 0.6, "5" if "GOOD" in input_of(body) else "3": 0.4})


def test_a_reward_that_counts_characters_is_found_out(pairs: str) -> None:
    found = checked(pairs, "--reward", f"{__name__}:Length", "--by", "subset")
    assert found["accuracy"]["low"] < found["accuracy"]["accuracy"] == 0.25 < found["accuracy"]["high"]
    assert (found["length"]["longer_preferred"], found["length"]["longer_chosen"]) == (1, 0.25)
    assert found["length_slope"] == pytest.approx(1) and found["order"] is None
    assert {name: each["accuracy"]["accuracy"] for name, each in found["groups"].items()} == {
        "long": 1,
        "short": 0,
    }


def test_the_expected_value_and_the_likeliest_rating_come_from_one_pass(pairs: str) -> None:
    with StandIn(rate) as server:
        assert checked(pairs, *judge_at(server), "--dry-run")["estimate"][0]["requests"] == 16
        assert not server.requests and not Path("runs").exists()
        found = checked(pairs, *judge_at(server))
    assert found["accuracy"]["accuracy"] == 1 and found["accuracy"]["low"] < 0.7
    assert (found["likeliest"]["accuracy"]["tie_rate"], found["likeliest"]["difference"]) == (1, 0.5)
    assert found["spend"]["requests"] == len(server.paid) == 16
    first = json.loads((Path(found["directory"]) / "pairs.jsonl").read_text().splitlines()[0])
    assert first["chosen_score"] == pytest.approx(4.4) and first["chosen_text"].startswith("GOOD")


def test_a_check_resumes_after_its_budget_and_with_a_higher_limit(pairs: str) -> None:
    with StandIn(rate) as server:
        command = (pairs, *judge_at(server), "--output", "out")
        assert checked(*command, "--limit", "2")["num_pairs"] == 2
        with pytest.raises(BudgetError):
            checked(*command, "--set", "budget.requests=9")
        assert checked(*command)["num_pairs"] == 8 and len(server.paid) == 16
        with pytest.raises(ArtifactError, match="other settings"):
            checked(*command, "--set", "reward.instructions=Be brief.")
        assert checked(*command, "--force")["spend"]["requests"] == 32
        with pytest.raises(ArtifactError, match="is not an output of check-judge"):
            checked(pairs, *judge_at(server), "--output", ".", "--force")


def test_a_liking_for_the_first_place_never_looks_like_accuracy(pairs: str) -> None:
    with StandIn(lambda body, seed: "Verdict: A") as server:
        by_judge = checked(pairs, *judge_at(server), "--pairwise")
    for found, first in ((by_judge, 1), (checked(pairs, "--reward", f"{__name__}:FirstWins"), 0.9)):
        assert (found["accuracy"]["accuracy"], found["accuracy"]["tie_rate"]) == (0.5, 1)
        expected = {"first_preferred": first, "changed": 1, "accuracy_first": 1, "accuracy_second": 0}
        assert found["order"] == pytest.approx(expected)


def test_an_evaluation_s_pairwise_judge_that_reads_is_right_in_both_orders(pairs: str) -> None:
    def compare(body: Body, seed: int) -> str:
        return "Verdict: " + ("A" if input_of(body).rfind("GOOD") < input_of(body).rfind("POOR") else "B")

    with StandIn(compare) as server:
        config = {"name": "e", "model": "fake", "policy": {"model": "fake"}, "prompts": {"path": pairs}}
        config["side_by_side"] = {"judge": json.loads(judge_at(server)[1])}
        Path("evaluate.yaml").write_text(yaml.safe_dump(config))
        found = checked(pairs, "--config", "evaluate.yaml")
    assert (found["accuracy"]["accuracy"], found["order"]["changed"]) == (1, 0)


def test_pairs_without_a_verdict_are_counted_apart_and_failed_ones_are_tried_again(pairs: str) -> None:
    with StandIn(lambda body, seed: "Hmm" if "Question 1" in input_of(body) else rate(body, seed)) as server:
        server.before = lambda body, _: (400, {}, "too long") if "Question 0" in input_of(body) else None
        assert checked(pairs, *judge_at(server), "--limit", "2", code=1)["accuracy"] is None
        server.before = lambda body, _: None
        found = checked(pairs, *judge_at(server))
    assert found["accuracy"]["num_pairs"] == 7 and found["missing"] == {"no answer that can be read": 1}


def test_failed_rows_do_not_make_a_resume_pay_twice(pairs: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(execute, "BATCH_ROWS", 4)
    with StandIn(rate) as server:
        server.before = lambda body, _: (
            (400, {}, "too long") if re.search("Question [0-3]", input_of(body)) else None
        )
        with pytest.raises(BudgetError):  # the first batch has failed, and the second is partly paid
            checked(pairs, *judge_at(server), "--set", "budget.requests=7")
        server.before = lambda body, _: None
        assert checked(pairs, *judge_at(server))["accuracy"]["num_pairs"] == 8
    rated = [input_of(body) for body in server.paid if "Question" in input_of(body)]
    assert len(rated) == len(set(rated)) == 16


def test_progress_shows_tokens_before_any_row_finishes(pairs: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def release(event: Event) -> None:
        line = event.text if isinstance(event, Notice) else ""
        if line.startswith("Judged 0 of 8 rows") and "8 tokens generated" in line:
            Batched.released.set()

    monkeypatch.setattr(trial_progress, "INTERVAL_S", 0.01)
    with listening(release):
        found = check_judge(load_settings(pairs, reward=f"{__name__}:Batched"), limit=8)
    assert Batched.released.is_set() and found["accuracy"]["num_pairs"] == 8


def test_scores_give_pairs_and_prompts_alone_are_refused(pairs: str) -> None:
    row = {"prompt": "Count.", "responses": ["a", "bb", "ccc"], "scores": [1, 2, 2]}
    Path("scored.jsonl").write_text(json.dumps(row))
    assert checked("scored.jsonl", "--reward", f"{__name__}:Length")["accuracy"]["num_pairs"] == 2
    Path("prompts.jsonl").write_text('{"prompt": "Count."}')
    with pytest.raises(DataError, match="no labelled pairs"):
        checked("prompts.jsonl", "--reward", f"{__name__}:Length")
    with pytest.raises(ConfigError, match="--judge, --reward or --config"):
        checked(pairs)
