"""Every function of `trl.rewards` gives TRL's own numbers, in a run and in `rayflow.score`."""

import json

import numpy as np
import pytest

import rayflow
from rayflow.engines.base import Generation
from rayflow.engines.fake import FakeEngine
from rayflow.pipeline.score_row import close_rewards
from tests.pipeline.helpers import run_data, tables, with_settings

pytest.importorskip("trl")
MODULE = "tests.rewards.trl_functions"
NAMES = ("cosine", "repetition", "overlong", "accuracy", "reasoning_accuracy", "think_format")
TEXTS = (
    r"<think>so</think> \boxed{5}",
    r"\boxed{5}",
    r"<think>so so so</think>\boxed{6}",
    "<think>a a a a a a",
)
ROW = {"question": "What is 2 + 3?", "solution": "$5$"}


@pytest.fixture(autouse=True, scope="module")
def closed():
    """`rayflow.score` keeps its rewards, and a forked function would hold the pipes of other tests' servers open."""
    yield
    close_rewards()


class Scripted(FakeEngine):
    class Config(FakeEngine.Config):
        kind: str = f"{__name__}:Scripted"

    async def generate(self, prompt_token_ids, sampling, seed):
        ids = [
            [*self.tokenizer(text, add_special_tokens=False)["input_ids"], self.tokenizer.eos_token_id]
            for text in TEXTS
        ]
        return Generation(
            responses=TEXTS,
            token_ids=tuple(np.array(each, np.int32) for each in ids),
            logprobs=np.zeros(len(TEXTS), np.float32),
            finish_reasons=("stop",) * len(TEXTS),
        )


def function(name):
    return {"kind": "function", "function": f"{MODULE}:{name}", "in_process": True}


@pytest.mark.long
def test_a_run_and_score_give_trls_numbers(tiny_model, tmp_path):
    from trl import rewards

    from tests.rewards import trl_functions

    assert len(rewards.__all__) - 3 == len(NAMES), "TRL has a new function"  # less its three modules
    (tmp_path / "prompts.jsonl").write_text(json.dumps(ROW))
    config = with_settings(
        {"name": "trl", "runs_dir": str(tmp_path), "model": tiny_model, "compute": {"runner": "local"}},
        prompts={"train": {"path": str(tmp_path / "prompts.jsonl")}},
        sample={"engine": f"{__name__}:Scripted", "num_candidates": len(TEXTS)},
        reward={"kind": "ensemble", "members": [{"name": name, "reward": function(name)} for name in NAMES]},
        select={"num_accepted": 2},
    )
    stored = tables(run_data(config)[0])
    completions = [[{"role": "assistant", "content": text}] for text in TEXTS]
    arguments = {
        "completions": completions,
        "completion_ids": stored["sample"][0]["token_ids"],
        "solution": ["$5$"] * 4,
    }
    for name, part in zip(NAMES, stored["score"][0]["component_rewards"], strict=True):
        expected = getattr(trl_functions, name)(**arguments)
        assert len(set(expected)) > 1 and part == pytest.approx(expected), name
        assert rayflow.score(function(name), ROW, TEXTS, model=tiny_model) == pytest.approx(expected), name


def test_without_a_model_there_are_no_token_ids():
    with pytest.warns(UserWarning, match="no token ids"):
        assert np.isnan(rayflow.score(function("overlong"), ROW, ["a"])).all()


def test_the_setting_hides_the_reasoning():
    assert rayflow.score(function("think_format") | {"reasoning": False}, ROW, TEXTS[:1]).tolist() == [0]


def test_none_for_another_tasks_row_is_skipped_in_the_sum():
    members = [
        {"name": name, "reward": function(name), "weight": 0.5} for name in ("only_sums", "only_poems")
    ]
    reward = {"kind": "ensemble", "members": members}
    assert [rayflow.score(reward, ROW | {"task": task}, ["a"])[0] for task in ("sums", "poems")] == [1, 1.5]
    with pytest.warns(UserWarning, match="every member returned None"):
        assert np.isnan(rayflow.score(reward, ROW | {"task": "maps"}, ["a"])).all()


def test_a_function_is_named_in_trl_itself():
    reward = {"kind": "function", "function": "trl.rewards:think_format_reward"}
    assert rayflow.score(reward, ROW, TEXTS).tolist() == [1, 0, 1, 0]
