"""A reward model learns from pairs, rankings and thumbs together, and again when they grow."""

import json
import math

import numpy as np
import pytest
import torch

import rayflow
from rayflow.config.reward import RewardConfig
from rayflow.core.rows import Example
from rayflow.losses.bradley_terry import BradleyTerry
from rayflow.plans.reward import build_reward_plan
from rayflow.results.reward_job import learned_evaluation_prompts, stored_rows
from rayflow.training.dataset import TrainingGroup
from rayflow.training.global_batch import loss_inputs
from tests.pipeline.reward_helpers import BAD, GOOD, reward_settings, write_preferences


def write_thumbs(path, numbers, low=0, high=1):
    """One response for each prompt, and four thumbs of five are up."""
    lines = (
        f"thumb {i}:,the {(GOOD if i % 5 else BAD)[i % 3]} film,{high if i % 5 else low}\n" for i in numbers
    )
    path.write_text("prompt,response,rating\n" + "".join(lines))
    return {"path": str(path)}


def write_rows(path, rows):
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return {"path": str(path)}


def sides(settings):
    stages = build_reward_plan(RewardConfig.model_validate(settings)).stages
    return [
        [row for row in stages[name].read() if isinstance(row, Example)]
        for name in ("prompts", "eval-prompts")
    ]


def test_a_single_rating_wins_or_loses_against_zero():
    ids, pairs = (np.ones(1, np.int32),) * 4, np.array([[0, 1], [2, 2], [3, 3]])
    group = TrainingGroup(
        prompt_id="p",
        prompt_token_ids=ids[0],
        response_token_ids=ids,
        rewards=np.array([np.nan, np.nan, 1, 0]),
        ref_logprobs=np.zeros(4),
        pairs=pairs,
    )
    scores = torch.tensor([2.0, 0.5, 1.0, 1.0], requires_grad=True)
    losses = BradleyTerry(BradleyTerry.Config())(loss_inputs([group], scores, torch.ones(4)))
    assert losses.tolist() == pytest.approx([math.log1p(math.exp(each)) for each in (-1.5, -1, 1)])
    losses.sum().backward()
    assert scores.grad.sign().tolist() == [-1, 1, -1, 1]


def test_each_dataset_of_a_mix_is_read_in_its_own_way_and_on_its_own_scale(tmp_path, tiny_model):
    settings = reward_settings(
        tmp_path, write_preferences(tmp_path / "pairs.jsonl", 20), tiny_model, "classifier"
    )
    rankings = (
        {"prompt": f"rank {i}:", "responses": ["a", "b", "c"], "scores": [1, 3, 2]} for i in range(10)
    )
    settings["data"]["train"] = [
        settings["data"]["train"],
        write_rows(tmp_path / "rankings.jsonl", rankings),
        write_thumbs(tmp_path / "thumbs.csv", range(10)),
        write_thumbs(tmp_path / "stars.csv", range(10, 20), low=2, high=5),
    ]
    rows = [row for side in sides(settings) for row in side]
    assert (len(rows), sum(len(row.pairs) for row in rows)) == (50, 70)
    labels = {row.prompt: row.rewards.tolist() for row in rows if len(row.responses) == 1}
    assert labels == {f"thumb {i}:": [float(i % 5 > 0)] for i in range(20)}
    assert sum(map(len, sides(settings | {"kind": "ranker"}))) == 30


def test_ratings_of_evaluation_prompts_are_held_out(tmp_path, tiny_model):
    settings = reward_settings(
        tmp_path, write_preferences(tmp_path / "pairs.jsonl", 20), tiny_model, "classifier"
    )
    rated = (
        {"prompt": f"test {i}", "chosen": "a", "rejected": "b", "from_evaluation": True} for i in range(20)
    )
    settings["data"]["train"] = [settings["data"]["train"], write_rows(tmp_path / "rated.jsonl", rated)]
    assert [sum("test" in row.prompt for row in side) for side in sides(settings)] == [0, 20]


@pytest.mark.long
def test_thumbs_alone_teach_it_and_new_ones_train_it_again(tmp_path, tiny_model):
    thumbs = tmp_path / "thumbs.csv"
    write_thumbs(thumbs, range(120))
    settings = reward_settings(tmp_path, thumbs, tiny_model, "classifier")
    settings["train"]["num_epochs"] = 5
    run = rayflow.train_reward(settings, quiet=True)
    held_out = {row.prompt for row in stored_rows(run.folder, "eval-prompts")}
    assert run.summary["evaluation"]["accuracy"] > 0.9
    assert run.summary["evaluation"]["num_prompts"] < len(held_out) / 2  # the thumbs down

    write_thumbs(thumbs, range(140))
    settings["train"]["num_epochs"] = 1
    run = rayflow.train_reward(settings, quiet=True)
    assert held_out < {row.prompt for row in stored_rows(run.folder, "eval-prompts")}
    assert len(held_out | {row.prompt for row in stored_rows(run.folder)}) > 120


@pytest.mark.long
def test_a_reward_that_has_only_evaluation_prompts_remembers_them(tmp_path, tiny_model):
    rated = (
        {"prompt": f"test {i}", "chosen": "a", "rejected": "b", "from_evaluation": True} for i in range(12)
    )
    write_rows(tmp_path / "rated.jsonl", rated)
    run = rayflow.train_reward(reward_settings(tmp_path, tmp_path / "rated.jsonl", tiny_model, "classifier"))
    reward = rayflow.config.RunConfig.model_validate(
        {"name": "r", "model": tiny_model, "prompts": {"train": {"path": "x.jsonl"}}}
        | {"reward": {"kind": "classifier", "model": str(run.model)}}
    ).reward
    assert learned_evaluation_prompts(reward) == {row.prompt for row in stored_rows(run.folder)} != set()
