"""Whole jobs with endpoints: the estimate, the budget, resumes, the report, and kills."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pyarrow.parquet as pq
import pytest

from rayflow.config import RunConfig
from rayflow.endpoints.ledger import read_ledger, total
from rayflow.endpoints.usage import Usage
from rayflow.errors import BudgetError, ConfigError
from rayflow.pipeline.accounts import spent_so_far
from rayflow.pipeline.run_dir import store_config
from rayflow.plans.evaluation import evaluation_config
from tests.endpoints import job
from tests.endpoints.job import invoke, settings, written
from tests.endpoints.stand_in import StandIn

NUM_REQUESTS = 2 * 12 * job.NUM_CANDIDATES


@pytest.fixture
def server() -> Iterator[StandIn]:
    with StandIn(job.teach_or_judge, "openrouter") as started:
        yield started


def rewards(root: Path) -> list[list[float]]:
    shards = sorted(next(root.glob("*-score")).rglob("*.parquet"))
    return [row for shard in shards for row in pq.read_table(shard)["rewards"].to_pylist()]


def test_a_dry_run_states_requests_and_cost_and_sends_nothing(
    server: StandIn, tmp_path: Path, tiny_model: str
) -> None:
    config = settings(tmp_path, server.url, tiny_model, requests_per_minute=6) | {"budget": {"requests": 10}}
    printed = invoke(*written(tmp_path, config), "--dry-run")
    assert "sample teacher 12 " in printed and "score judge 48 " in printed and " 3,072 " in printed
    assert "(no n): 96 requests" in printed and "takes 8 min" in printed
    assert "above budget.requests" in printed and not server.requests
    del config["reward"]["judge"]["price"]
    with pytest.raises(ConfigError, match="reward.judge has none"):
        invoke(*written(tmp_path, config), "--set", "budget.cost=5")


def test_the_evaluation_of_a_run_takes_its_budget(tmp_path: Path) -> None:
    given = settings(tmp_path, "http://127.0.0.1:1/v1", "fake") | {"budget": {"cost": 25}}
    given["prompts"]["evaluation"] = given["prompts"]["train"]
    config = RunConfig.model_validate(given)
    config.root.mkdir(parents=True)
    store_config(config)
    assert evaluation_config(config.root, []).budget.model_dump() == config.budget.model_dump()


def test_a_budget_stops_the_run_and_a_higher_one_resumes_it(
    server: StandIn, tmp_path: Path, tiny_model: str
) -> None:
    command, root = written(tmp_path, settings(tmp_path, server.url, tiny_model)), tmp_path / "runs" / "paid"
    for limit in (10, 10, 60):
        with pytest.raises(BudgetError, match=f"budget.requests is {limit}, of which {limit} is spent"):
            invoke(*command, "--set", f"budget.requests={limit}")
        assert len(server.paid) == limit
    printed = invoke(
        *command, "--set", "budget.requests=1000", "--set", "reward.judge.requests_per_minute=60000"
    )
    assert (len(server.paid), job.paid_twice(server)) == (NUM_REQUESTS, 0)
    assert f"Spent on endpoints: {NUM_REQUESTS} requests" in printed
    spend = json.loads((root / "summary.json").read_text())["spend"]
    assert {(row["stage"], row["source"], row["requests"]) for row in spend["rows"]} == {
        ("sample", "teacher", 48),
        ("score", "judge", 48),
    }
    assert spend["total"]["cost"] == pytest.approx(
        (2 * server.prompt_tokens + 10 * server.completion_tokens) / 1e6
    )
    assert "Spent on endpoints" in (root / "report.html").read_text()
    assert [path.name for path in (root / "spend").rglob("*") if path.is_file()] == ["ledger.json"]


def test_a_forced_stage_asks_again_and_its_earlier_cost_stays(
    server: StandIn, tmp_path: Path, tiny_model: str
) -> None:
    command = written(tmp_path, settings(tmp_path, server.url, tiny_model))
    with pytest.raises(BudgetError):
        invoke(*command, "--set", "budget.requests=58")
    invoke(*command, "--force-stage", "score")
    assert job.paid_twice(server) == 10
    assert read_ledger(tmp_path / "runs" / "paid")["score", "judge"].requests == 58


def test_rounds_share_one_budget(tmp_path: Path) -> None:
    for name in ("round-1", "round-2", "other"):
        (tmp_path / name / "spend").mkdir(parents=True)
        totals = [{"stage": "score", "source": "m", "usage": vars(Usage(3))}]
        (tmp_path / name / "spend" / "ledger.json").write_text(json.dumps({"totals": totals}))
    assert [total(spent_so_far(tmp_path / name)).requests for name in ("round-3", "other")] == [6, 3]


def test_an_evaluation_s_judge_is_estimated_stopped_and_resumed(tmp_path: Path) -> None:
    with StandIn(lambda body, seed: "Verdict: A") as judge:
        run = settings(tmp_path, judge.url, "fake", num_prompts=3)
        config = {key: run[key] for key in ("name", "runs_dir", "model", "compute")} | {
            "prompts": run["prompts"]["train"],
            "policy": {"model": "fake"},
            "sample": {"engine": "fake", "num_candidates": 2, "max_tokens": 8},
            "kl": None,
            "side_by_side": {"judge": run["reward"]["judge"], "num_verdicts": 4},
        }
        command = ["evaluate", written(tmp_path, config)[1]]
        assert "side-by-side judge 6 " in invoke(*command, "--dry-run")
        with pytest.raises(BudgetError):
            invoke(*command, "--set", "budget.requests=4")
        invoke(*command)
    assert len(judge.paid) == 6
    assert (
        json.loads((tmp_path / "runs" / "paid" / "summary.json").read_text())["spend"]["total"]["requests"]
        == 6
    )


@pytest.mark.slow
def test_after_a_kill_at_most_the_requests_in_flight_are_paid_again(
    server: StandIn, tmp_path: Path, tiny_model: str
) -> None:
    command = written(tmp_path, settings(tmp_path, server.url, tiny_model))
    again = job.run_with_kills(server, command, NUM_REQUESTS, kills=2, seed=0)
    print(f"Paid twice after each kill, with {job.NUM_CONCURRENT} in flight: {again} of {NUM_REQUESTS}")
    assert sum(again) <= 2 * job.NUM_CONCURRENT and len(server.paid) == NUM_REQUESTS + sum(again)
    assert total(read_ledger(tmp_path / "runs" / "paid")).requests == NUM_REQUESTS
    invoke(*command, "--set", "name=whole")
    assert rewards(tmp_path / "runs" / "paid") == rewards(tmp_path / "runs" / "whole") != []


@pytest.mark.long
def test_a_night_is_stopped_by_its_budget_and_resumed(
    server: StandIn, tmp_path: Path, tiny_model: str
) -> None:
    config = settings(tmp_path, server.url, tiny_model) | {"refresh": {}}
    command = ["refresh", written(tmp_path, config)[1], "--date", "2026-01-01"]
    assert "score judge 48 " in invoke(*command, "--dry-run")
    with pytest.raises(BudgetError):
        invoke(*command, "--set", "budget.requests=60")
    assert f"Spent on endpoints: {NUM_REQUESTS} requests" in invoke(*command)
    assert len(server.paid) == NUM_REQUESTS


@pytest.mark.slow
def test_choosing_a_checkpoint_counts_against_the_budget(
    server: StandIn, tmp_path: Path, tiny_model: str
) -> None:
    config = settings(tmp_path, server.url, tiny_model, num_prompts=4)
    held_out = tmp_path / "held_out.jsonl"
    held_out.write_text(
        "".join(json.dumps({"messages": [{"role": "user", "content": text}]}) + "\n" for text in "ab")
    )
    config["prompts"]["validation"] = {"path": str(held_out)}
    config |= {
        "evaluate": {"engine": "fake"},
        "train": {"choose": {"every_steps": 100, "num_samples": 1, "baseline": "sft"}},
    }
    command = written(tmp_path, config)[:2]
    with pytest.raises(BudgetError):
        invoke(*command, "--set", "budget.requests=35")  # 16 answers and their ratings, and 2 of the baseline
    invoke(*command)
    assert read_ledger(tmp_path / "runs" / "paid")["train", "judge"].requests == 2 == len(server.paid) - 34
