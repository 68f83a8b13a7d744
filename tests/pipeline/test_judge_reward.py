"""The judge reward in jobs: what is stored, what fails, what overlaps, and what the reports show."""

import asyncio
import io
import json
import threading
from dataclasses import replace

import numpy as np
import pytest
import yaml
from rich.console import Console

from rayflow.config import RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.core.events import emit_all
from rayflow.core.options import KindOptions
from rayflow.core.rows import Criteria, Example, Failure, Responses, Scores
from rayflow.core.schema import to_table, view
from rayflow.errors import ConfigError
from rayflow.pipeline.checks.reward_inputs import reward_input_findings
from rayflow.pipeline.execute import Pipeline
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.score_row import reward_options
from rayflow.pipeline.stages.base import CheckContext
from rayflow.pipeline.stages.rubric import grown_criteria
from rayflow.pipeline.stages.score import GivenScoreStage, ScoreStage
from rayflow.plans.evaluation import build_evaluation_plan
from rayflow.plans.run import build_run_plan
from rayflow.report import evaluation_report
from rayflow.report.criteria import criteria_sections
from rayflow.terminal.listener import printing_to
from tests.pipeline.helpers import run_data, tables, with_settings
from tests.rewards.judge.test_reward import PLEASE
from tests.rewards.judges import TEXT, TextJudge

RATED = {"kind": "judge", "judge": TEXT, "num_samples": 1, "store_rationales": True}
LOCAL = {"kind": "judge", "judge": {"kind": "engine", "model": "fake", "engine": {"kind": "fake"}}}


def score(reward, *groups, finish_reasons=()):
    stage = ScoreStage(name="score", reward_options=reward_options(reward))
    columns = {"messages": (), "target": None, "metadata": '{"task": "t"}', "finish_reasons": finish_reasons}
    rows = [
        Responses(prompt_id=str(i), prompt="Why?", responses=each, **columns) for i, each in enumerate(groups)
    ]
    stage.setup()
    try:
        return asyncio.run(stage.process(rows))
    finally:
        stage.close()


def test_a_run_stores_each_criterion_with_its_mass(settings):
    plan, _ = run_data(
        with_settings(settings, reward=LOCAL | {"rubric": ["a", {"criterion": "b", "points": -2}]})
    )
    stored = tables(plan)
    assert stored["pair"] and plan.stages["score"].pool.in_flight == 2
    for row in stored["score"]:
        a, b = np.array(row["criterion_scores"])
        np.testing.assert_allclose(row["rewards"], a - 2 * b)
        np.testing.assert_allclose(row["label_masses"], np.full((2, 16), 0.9), rtol=1e-6)
        assert (row["criteria"], row["criterion_weights"], row["rationales"]) == (["a", "b"], [1, -2], [])
    (section,) = criteria_sections(plan)
    assert (section.num_answers, section.is_compared, len(section.criteria)) == (10 * 16 * 2, False, 2)


@pytest.mark.parametrize(("pool", "in_flight"), [({}, 2), ({"in_flight": 1}, 1)])
def test_a_stored_configuration_keeps_the_judges_shards_in_flight(settings, pool, in_flight):
    config = with_settings(settings, reward=LOCAL, compute={"score": pool})
    stored = RunConfig.model_validate(yaml.safe_load(config.to_yaml()))
    assert build_run_plan(stored).stages["score"].pool.in_flight == in_flight


@pytest.mark.parametrize(
    "reward",
    [
        RATED,
        {"kind": "ensemble", "members": [{"reward": PLEASE, "weight": 0}, {"reward": RATED}]},
        {"kind": "by_task", "column": "task", "tasks": {"t": RATED, "other": PLEASE}},
        {"kind": "chain", "members": [{"reward": PLEASE, "min_reward": 0}, {"reward": RATED}]},
    ],
    ids=lambda reward: reward["kind"],
)
def test_a_missing_rating_fails_its_row_wherever_the_judge_stands(reward):
    good, bad = score(reward, ("rating=2", "rating=5"), ("rating=2", "rating=no"))
    assert good.rewards.tolist() == good.criterion_scores[0].tolist() == [2, 5]
    assert good.rationales == ("2", "5")
    assert (
        bad.reason == "judge's answer is missing"
        and "1 of 2 responses" in bad.detail
        and "'no'" in bad.detail
    )


def test_a_criterion_that_is_dropped_is_warned_of_once(capsys):
    score(RATED | {"rubric": ["a"]}, ("a=1",))
    assert "omits" not in capsys.readouterr().err
    rows = score(
        RATED | {"rubric": ["a", {"criterion": "polite", "verifier": PLEASE}]}, *[("a=x please",)] * 2
    )
    assert [row.rewards.tolist() for row in rows] == [[1], [1]]
    assert capsys.readouterr().err.count("omits 1 of 2 criteria") == 1


def test_responses_that_the_judge_never_sees_have_no_scores():
    chain = {"kind": "chain", "members": [{"reward": PLEASE, "min_reward": 1}, {"reward": RATED}]}
    (row,) = score(chain, ("rating=5", "", "rating=3 please"), finish_reasons=("stop", "thinking", "stop"))
    np.testing.assert_equal(row.criterion_scores, [[np.nan, np.nan, 3]])
    assert row.rationales == ("", "", "3")


def test_given_responses_are_judged_where_the_data_has_no_scores():
    stage = GivenScoreStage(name="score", reward_options=reward_options(RATED))
    columns = {"prompt": "Why?", "messages": (), "target": None, "responses": ("rating=2",), "pairs": ()}
    rows = [Example(prompt_id=str(each), rewards=np.array([each]), **columns) for each in (7.0, np.nan)]
    stage.setup()
    stored = to_table(asyncio.run(stage.process(rows)), stage.writes).to_pydict()
    stage.close()
    assert (stored["rewards"], stored["rationales"]) == ([[7], [2]], [[], ["2"]])


def test_two_judges_are_told_apart_by_their_names():
    members = [{"name": "one", "reward": RATED}, {"name": "two", "reward": RATED | {"rubric": ["a"]}}]
    (row,) = score({"kind": "ensemble", "members": members}, ("rating=4 a=1",))
    assert row.criteria == ("one: rating", "two: a") and row.rewards.tolist() == [5]


class Gathering(TextJudge):
    """Answers only once twelve prompts are in flight."""

    class Config(KindOptions):
        kind: str = "tests.pipeline.test_judge_reward:Gathering"

    def setup(self):
        self.barrier = asyncio.Barrier(12)

    async def answers(self, text, num, sampling, seed):
        await asyncio.wait_for(self.barrier.wait(), 30)
        return ("3",) * num


_inside = threading.Lock()


def not_thread_safe(response):
    assert _inside.acquire(blocking=False)
    threading.Event().wait(0.002)  # lets the other threads run
    _inside.release()
    return 1.0


def test_prompts_overlap_in_the_judge_while_the_other_members_take_turns():
    rule = PLEASE | {"function": "tests.pipeline.test_judge_reward:not_thread_safe"}
    members = [{"reward": rule}, {"reward": RATED | {"judge": Gathering.Config().kind}}]
    rows = score({"kind": "ensemble", "members": members}, *[("x",)] * 12)
    assert [row.rewards.tolist() for row in rows] == [[4]] * 12


def test_a_group_that_is_sampled_again_keeps_its_criteria(settings):
    select = {"kind": "threshold", "threshold": 0.85, "scale": "none"}
    select |= {"shortfall": "resample", "max_resamples": 1}
    config = with_settings(
        settings,
        reward=LOCAL | {"rubric": ["a"], "store_rationales": True},
        select=select,
        max_failed_fraction=1.0,
    )
    plan = build_run_plan(config)
    plan = replace(plan, steps=tuple(step for step in plan.steps[:4]))
    Pipeline(plan, LocalRunner(config.compute)).run(())
    grown = tables(plan)["rescore-1"]
    assert grown
    for row in grown:
        assert (
            row["criterion_scores"] == [row["rewards"]] and len(row["rationales"]) == len(row["rewards"]) > 16
        )


def test_further_responses_on_other_criteria_are_not_joined():
    whole, partial = score(RATED | {"rubric": ["a", "b"]}, ("a=1 b=1",), ("a=1 b=?",))
    assert isinstance(grown_criteria(whole, partial), Failure)
    unasked = view(Scores, Criteria)(prompt_id="0", rewards=np.zeros(2))
    np.testing.assert_equal(grown_criteria(unasked, whole)["criterion_scores"], [[np.nan, np.nan, 1]] * 2)


def evaluate(tmp_path, tiny_model, rows, reward, name="evaluation"):
    """Compares each row's `after` with its target."""
    prompts, responses = tmp_path / "prompts.jsonl", tmp_path / "responses.jsonl"
    prompts.write_text("\n".join(json.dumps({k: v for k, v in row.items() if k != "after"}) for row in rows))
    responses.write_text(
        "\n".join(json.dumps({"prompt": row["prompt"], "responses": [row["after"]]}) for row in rows)
    )
    config = EvaluateConfig.model_validate(
        {
            "name": name,
            "runs_dir": str(tmp_path),
            "model": tiny_model,
            "prompts": {"path": str(prompts)},
            "policy": {"responses": {"path": str(responses)}},
            "baseline": "target",
            "rewards": {"graded": reward},
            "kl": None,
            "compute": {"runner": "local"},
        }
    )
    plan = build_evaluation_plan(config)
    Pipeline(plan, LocalRunner(config.compute)).run(())
    return plan


def test_the_report_shows_each_criterion_before_and_after(tmp_path, tiny_model):
    rubrics = [
        {"criterion": "a", "points": 2, "tags": ["<i>axis"]},
        {"criterion": "b", "points": -1, "tags": ["<i>axis"]},
    ]
    afters = ["a=1 b=0", "a=1 b=0", "a=0 b=1", "a=1 b=?"]
    rows = [
        {"prompt": f"Why {i}?", "target": "a=0 b=1", "rubrics": rubrics, "after": after}
        for i, after in enumerate(afters)
    ]
    plan = evaluate(tmp_path, tiny_model, rows, RATED | {"rubric": {"column": "rubrics"}})
    data = evaluation_report.collect(plan)
    (section,) = data.criteria
    a, b = section.criteria
    assert (a.name, a.weight, a.num_prompts, a.before, a.after) == ("a", 2, 4, 0, 0.75)
    assert (b.weight, b.num_prompts, b.before, b.change) == (-1, 3, 1, pytest.approx(-2 / 3))
    assert (section.tags[0].before, section.tags[0].after) == (0, 0.75)
    assert (section.num_missing, section.num_incomparable) == (1, 1)
    assert data.measures.rewards["graded"].win_rate.num_prompts == 3
    page = evaluation_report.page(data).html()
    assert "&lt;i&gt;axis" in page and "The win rate excludes 1 prompt" in page


def test_both_sides_and_later_jobs_read_the_rubric_that_was_written_first(tmp_path, tiny_model):
    TextJudge.asked.clear()
    rows = [{"prompt": f"Why {i}?", "target": "So.", "after": "Well."} for i in range(3)]
    reward = RATED | {"rubric": {"generate": {"store": str(tmp_path / "rubrics")}}}
    first, second = (
        tables(evaluate(tmp_path, tiny_model, rows, reward, name)) for name in ("first", "second")
    )
    stages = first["policy-score-graded"], first["baseline-score-graded"], second["policy-score-graded"]
    assert len({str([row["criteria"] for row in rows]) for rows in stages}) == 1
    assert sum(text.startswith("Write a rubric") for text in TextJudge.asked) == 3


def test_rows_that_are_scored_at_once_share_one_request_for_their_rubric(tmp_path, monkeypatch):
    answers = TextJudge.answers

    async def slow(self, *arguments):
        await asyncio.sleep(0.05)
        return await answers(self, *arguments)

    monkeypatch.setattr(TextJudge, "answers", slow)
    TextJudge.asked.clear()
    graded = RATED | {"rubric": {"generate": {"store": str(tmp_path)}}}
    # The other member is not thread-safe, so the rows also take turns.
    reward = {"kind": "ensemble", "members": [{"reward": PLEASE}, {"reward": graded}]}
    rows = score(reward, *[("So.",)] * 4)
    assert not any(isinstance(row, Failure) for row in rows)
    assert sum(text.startswith("Write a rubric") for text in TextJudge.asked) == 1


def on_vllm(**engine):
    return {
        "kind": "judge",
        "judge": {"kind": "engine", "model": "judge", "engine": {"kind": "vllm", **engine}},
    }


@pytest.mark.parametrize(
    ("reward", "compute", "message"),
    [
        (
            on_vllm(tensor_parallel_size=2),
            {"score": {"num_gpus": 1}},
            "reward.judge.engine.tensor_parallel_size is 2",
        ),
        (on_vllm(), {"score": {"num_gpus": 0.5}}, "reward.judge.engine.gpu_memory_utilization to 0.5"),
        (
            {"kind": "ensemble", "members": [{"name": name, "reward": on_vllm()} for name in "ab"]},
            {"score": {"num_gpus": 1}},
            "together take 1.8",
        ),
        (RATED | {"rubric": {"generate": {"store": "rubrics"}}}, {}, "relative path 'rubrics'"),
    ],
)
def test_what_the_workers_cannot_do_is_refused_beforehand(settings, monkeypatch, reward, compute, message):
    monkeypatch.setattr("rayflow.pipeline.stages.rubric.check_served", lambda model: None)
    plan = build_run_plan(with_settings(settings, reward=reward, compute={"address": "auto", **compute}))
    with pytest.raises(ConfigError, match=message):
        plan.stages["score"].check(CheckContext(plan.config, plan.stages, committed=False, pending=True))


def test_the_plan_knows_the_judges_engine_and_the_dry_run_its_context(settings):
    plan = build_run_plan(with_settings(settings, reward=on_vllm(tensor_parallel_size=2, dtype="float32")))
    used = plan.stages["score"].resources()
    assert (used.models, used.precision, used.engine.tensor_parallel_size) == (("judge",), "float32", 2)
    short = {"kind": "judge", "judge": LOCAL["judge"] | {"engine": {"kind": "fake", "max_model_len": 64}}}
    printed = io.StringIO()
    with printing_to(Console(file=printed)):
        emit_all(reward_input_findings(build_run_plan(with_settings(settings, reward=short))))
    assert "the expected value of its label" in printed.getvalue()
    assert "has a context of 64 tokens, which about 10 of the first 10 prompts" in printed.getvalue()
