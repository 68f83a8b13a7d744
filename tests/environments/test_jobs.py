"""Jobs with an environment, through the stages of any other job."""

import json

import numpy as np
import pytest

import rayflow
from rayflow.config import RunConfig
from rayflow.core.options import build
from rayflow.core.rows import (
    Answered,
    Candidates,
    ComponentScores,
    Episodes,
    PreferencePairs,
    Reference,
    Scores,
)
from rayflow.core.schema import view
from rayflow.environments.episode import read_episode
from rayflow.errors import ConfigError, DataError, ModelError, StageError
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.evaluate import on_one_scale
from rayflow.pipeline.stages.rubric import CriterionWeights
from rayflow.pipeline.verdict.comparison import StoredSide, paired_sides
from rayflow.plans.stored import open_plan
from rayflow.rewards.rule import RuleReward
from rayflow.storage.artifact import each_shard
from tests.environments.scripted import call, job, prompt

MODULE = "tests.environments.tools"
TOOLS = {"tools": [f"{MODULE}:add", f"{MODULE}:act"]}
RIGHT, WRONG = [call("add", a=1, b=2), "3"], [call("add", a=1, b=1), "2"]


def function(name):
    return {"kind": "function", "function": f"{MODULE}:{name}"}


def stored(directory, stages, *records):
    artifacts = open_plan(directory / "runs/agent").artifacts
    sources = [artifacts[name] for name in stages]
    return [row for index in each_shard(sources) for row in read_rows(sources, index, view(*records))]


def rows_of(*episodes, count=2, **columns):
    return [{"prompt": prompt(*episodes, number=number), **columns} for number in range(count)]


@pytest.mark.long
def test_a_job_trains_on_the_sampled_tokens_alone_and_is_evaluated_with_its_tools(tmp_path, tool_model):
    import torch
    from transformers import AutoModelForCausalLM

    other = [call("add", a=2, b=1), "3"]
    rows = rows_of(RIGHT, WRONG, other, [call("act", how="crash"), "3"], count=4)
    (tmp_path / "test.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows[2:]))
    settings = job(
        tmp_path, tool_model, rows[:2], TOOLS, reward=function("is_three"), evaluate={"drift": None}
    )
    settings["prompts"]["evaluation"] = {"path": str(tmp_path / "test.jsonl")}
    settings["pair"] = {"kind": "best_worst", "tied": "all"}
    settings["train"] = {
        "loss": "sigmoid_norm",
        "learning_rate": 1e-3,
        "precision": "float32",
    }
    settings["reference"] = {"precision": "float32", "check_fraction": 0}
    rayflow.run(settings)

    row = stored(
        tmp_path, ["sample", "score", "pair", "reference"], Candidates, Scores, PreferencePairs, Reference
    )[0]
    assert row.rewards[:3].tolist() == [1, 0, 1] and row.rewards[3] < 0
    assert {int(chosen) for chosen, _ in row.pairs} == {0, 2}  # the same answer after another call

    def logprob(model, ids):
        whole = torch.tensor([*row.prompt_token_ids, *np.where(ids < 0, ~ids, ids)])
        terms = model(whole[None]).logits[0, :-1].log_softmax(-1).gather(1, whole[1:, None])[-len(ids) :, 0]
        return float(terms[torch.tensor(ids >= 0)].sum().detach())

    trained = open_plan(tmp_path / "runs/agent").artifacts["train"].folder / "model"
    before, after = (
        np.array([logprob(model, ids) for ids in row.token_ids])
        for model in map(AutoModelForCausalLM.from_pretrained, (tool_model, trained))
    )
    known = np.isfinite(row.ref_logprobs)
    assert known.sum() >= 3 and np.allclose(row.ref_logprobs[known], before[known], atol=1e-2)
    assert all((after - before)[chosen] > (after - before)[rejected] for chosen, rejected in row.pairs)
    for stage in ("eval-sample-sft", "eval-sample-policy"):
        assert read_episode(stored(tmp_path, [stage], Episodes)[0].episodes[0]).turns[1]["content"] == "3"


@pytest.mark.long
def test_an_environments_reward_and_trls_functions_read_the_episodes(tmp_path, tool_model):
    rows = rows_of(
        [call("increase", by=3), "done"], [call("increase", by=1), "done"], ["no"], ["<tool_call>"], goal=3
    )
    members = [{"reward": "environment"}]
    members += [{"name": name, "reward": function(name)} for name in ("of_turns", "of_environments")]
    settings = job(tmp_path, tool_model, rows, {"factory": f"{MODULE}:Counter"})
    assert RunConfig.model_validate(settings).reward.kind == "environment"
    rayflow.run(settings | {"reward": {"kind": "ensemble", "members": members}}, until="select")
    row = stored(tmp_path, ["score"], ComponentScores)[0]
    assert [part[:3].tolist() for part in row.component_rewards] == [[1, 0, 0], [33, 31, 10], [1, 0, 0]]
    assert row.rewards.argmin() == 3


@pytest.mark.long
def test_a_broken_tool_stops_the_job_before_its_rows_are_stored(tmp_path, tool_model):
    rows = rows_of([call("act", how="raise"), "3"], count=8)
    with pytest.raises(StageError, match="32 of the latest 32 tool calls failed.*the database is down"):
        rayflow.run(job(tmp_path, tool_model, rows, TOOLS, reward=function("is_three")), until="select")
    assert not open_plan(tmp_path / "runs/agent").artifacts["sample"].shards.committed()


def test_a_model_without_tools_is_refused(tmp_path, tiny_model):
    with pytest.raises(ModelError, match="has no tools"):
        rayflow.run(
            job(tmp_path, tiny_model, rows_of(RIGHT), TOOLS, reward=function("is_three")), dry_run=True
        )


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ({"environment": {"max_turns": 2}}, "name tools"),
        ({"sample": {"stop": "\n"}}, "sample.stop cannot be combined with environment"),
        ({"sample": {"weaker_model": "other"}}, "the policy must sample them"),
    ],
)
def test_settings_that_cannot_work_are_refused(tmp_path, more, message):
    with pytest.raises(ConfigError, match=message):
        rayflow.run(job(tmp_path, "model", rows_of(RIGHT), TOOLS, reward=function("is_three")) | more)


@pytest.mark.parametrize(
    ("other", "ending", "expected"),
    [(1.0, "stop", (0, 1)), (0.0, "stop", (0, 0)), (-3.0, "stop", (-3, -3)), (np.nan, "failed", (0, 0))],
)
def test_a_failed_episode_never_earns_the_other_models_reward(other, ending, expected):
    def side(reward, reason):
        asked = {"prompt_id": "a", "prompt": "a", "messages": (), "target": None, "token_ids": (np.ones(1),)}
        return view(Answered, CriterionWeights)(
            **asked, responses=("",), finish_reasons=(reason,), rewards=np.array([reward])
        )

    reward = build("reward", RuleReward.Config(function=f"{MODULE}:is_three"))
    ((policy, baseline),) = on_one_scale([(side(np.nan, "failed"), side(other, ending))], reward)
    assert (*policy.rewards, *baseline.rewards) == pytest.approx(expected)
    assert policy.rewards <= baseline.rewards
    sides = (
        {"a": side(np.nan, "failed"), "b": side(-9.0, "stop")},
        {"a": side(other, ending), "b": side(-9.0, "stop")},
    )
    assert paired_sides(*(StoredSide(each, {}) for each in sides), reward)[0][0].rewards == [-9]


def test_rows_that_only_the_environment_tells_apart_are_not_dropped_unnoticed(tmp_path, tool_model):
    rows = [{"prompt": prompt(RIGHT), "goal": goal} for goal in range(9)]
    with pytest.raises(DataError, match="8 of 9 rows repeat an earlier prompt"):
        rayflow.run(job(tmp_path, tool_model, rows, {"factory": f"{MODULE}:Counter"}), dry_run=True)
