"""The recipe: its loss, its choice of prompts, its defaults, and the configurations that ship it."""

import json
import math
from dataclasses import replace

import numpy as np
import pytest
import yaml
from safetensors.numpy import load_file

import rayflow
from rayflow.config import load_config, schema_of
from rayflow.pipeline.checks.settings import right_wrong_warnings
from rayflow.pipeline.method import Method
from rayflow.starts.project import write_project
from rayflow.training.dataset import TrainingGroup
from rayflow.training.margins import with_largest_margins
from tests.losses.helpers import inputs, make, value_and_gradient
from tests.losses.test_sft_dpo import configured
from tests.readme import block
from tests.trained import stage_model

RECIPE = (8, 1.0, 0, "all", "best_worst", "margin_dpo_nll", "adaptive", 1, "auto")


def recipe_of(config):
    sample, train = config.sample, config.train
    method = config.select.kind, config.pair.kind, train.loss.kind, train.learning_rate, train.stay_close
    return sample.num_candidates, sample.temperature, sample.top_k, *method, config.rounds.num


@pytest.mark.parametrize(("rewards", "weight"), [([2.5, 0.5], 2), ([0.0, 1.0], 0)])
def test_golden_values(rewards, weight):
    example = inputs([-12.0, -20.0], [-13.0, -19.0], num_tokens=[8, 10], rewards=rewards)
    value, gradient = value_and_gradient(make("margin_dpo_nll"), example)
    slope = 0.3 / (1 + math.exp(0.6))
    assert float(value.sum()) == pytest.approx(weight * (math.log1p(math.exp(-0.6)) + 12 / 8))
    assert gradient.tolist() == pytest.approx([-weight * (slope + 1 / 8), weight * slope])


@pytest.mark.parametrize("length", [20, 200, 2000])
def test_the_two_terms_keep_their_balance_at_any_length(length):
    """Each token of a response gets the derivative in the response's log-probability."""
    example = inputs([-0.4 * length] * 2, [-0.4 * length] * 2, num_tokens=[length] * 2)
    _, (of_chosen, of_rejected) = value_and_gradient(make("margin_dpo_nll"), example)
    assert float(of_rejected) == pytest.approx(0.15) and float(-of_chosen - of_rejected) == pytest.approx(
        0.05
    )


def group(name, margin, offset=0.0):
    ids = np.ones(1, np.int32)
    return TrainingGroup(
        prompt_id=name,
        prompt_token_ids=ids,
        response_token_ids=(ids, ids) if margin else (),
        rewards=np.array([offset + margin, offset] if margin else []),
        ref_logprobs=np.zeros(2 if margin else 0, np.float32),
        pairs=np.array([[0, 1]] if margin else [], np.int32).reshape(-1, 2),
    )


def kept(margins, fraction=0.5, tasks="", offset=0.0):
    groups = [(tasks[i : i + 1], group(str(i), margin, offset)) for i, margin in enumerate(margins)]
    found = with_largest_margins(lambda: groups, fraction)
    return {int(each.prompt_id): pytest.approx(each.rewards[0] - each.rewards[1]) for each in found}


@pytest.mark.parametrize(("scale", "offset"), [(1, 0), (1e-6, 0), (1e4, -1e9)])
def test_the_larger_half_is_kept_in_units_of_its_median(scale, offset):
    assert kept(scale * np.array([4, 0, 1, 2, 0, 8]), offset=offset) == {0: 1, 3: 0.5, 5: 2}


def test_ties_stay_together_and_prompts_without_a_pair_never_stay():
    assert list(kept([1, 1, 0, 1, 1, 1])) == [0, 1, 3, 4, 5]
    assert kept([0, 0, 0, 0, 3]) == {4: 1} and not kept([0, 0], 1)


@pytest.mark.parametrize(
    ("margins", "weights"),
    [
        ([1, 1, 1e6], [1, 1, 10]),
        ([1, 1, 1e300], [1, 1, 10]),
        ([1e6, 1e6, 1], [1, 1, 0.1]),
        ([1e-7, 1e-7, 1], [1, 1, 10]),
    ],
)
def test_a_prompts_weight_is_bounded_at_both_ends(margins, weights):
    assert kept(margins, fraction=1) == dict(enumerate(weights))


def test_an_outlier_does_not_flatten_the_other_pairs_of_its_prompt():
    mixed = replace(group("2", 1), rewards=np.array([1, 0, -1e9]), pairs=np.array([[0, 1], [1, 2]]))
    groups = [("", each) for each in (group("0", 1), group("1", 1), mixed)]
    rewards = list(with_largest_margins(lambda: groups, 1))[-1].rewards.astype(np.float32)
    assert (-np.diff(rewards)).tolist() == [1, 10]


def test_each_task_keeps_its_own_half():
    assert kept([100, 200, 0.1, 0.2], tasks="aabb") == {1: 1, 3: 1}


def count_of(prompt, response):
    return float(response.count("a"))


def stretched(prompt, response):
    return 1000 * count_of(prompt, response) - 5e6


def test_the_rewards_scale_does_not_change_the_model(tiny_model, tmp_path):
    (tmp_path / "p.jsonl").write_text("".join(json.dumps({"question": f"q {i}"}) + "\n" for i in range(8)))

    def trained(function):
        settings = {
            "name": function,
            "runs_dir": str(tmp_path),
            "model": tiny_model,
            "prompts": {"train": {"path": str(tmp_path / "p.jsonl")}},
            "sample": {
                "engine": "transformers",
                "num_candidates": 8,
                "temperature": 1,
                "top_k": 0,
                "max_tokens": 48,
            },
            "reward": {"kind": "function", "function": f"{__name__}:{function}", "in_process": True},
            "train": {
                "loss": "margin_dpo_nll",
                "batch_size": 2,
                "learning_rate": 1e-3,
                "precision": "float32",
            },
            "evaluate": {"drift": None},
            "compute": {"runner": "local"},
        }
        model = stage_model(rayflow.run(settings, quiet=True))
        assert 4 <= json.loads((model.parent / "manifest.json").read_text())["extra"]["num_trained"] < 8
        return load_file(model / "model.safetensors")["model.norm.weight"]

    plain = trained("count_of")
    assert np.array_equal(plain, trained("stretched")) and not np.all(plain == 1)


def test_a_verifiers_partial_credit_is_learned_from():
    config = configured(reward="exact", train={"loss": "margin_dpo_nll"})
    assert (config.select.kind, config.select.min_reward, config.pair.kind) == ("all", None, "best_worst")
    assert not right_wrong_warnings(config, Method(config))


def test_the_manual_and_the_tutorial_have_what_init_writes():

    assert (
        recipe_of(configured(**yaml.safe_load(block("yaml", "train: {loss: margin_dpo_nll, batch_size"))))
        == RECIPE
    )
    for name in ("8b-node", "8b-lora"):
        assert recipe_of(load_config(f"jobs/configs/gpu/{name}.yaml")) == RECIPE


def test_rso_is_one_line_away_and_a_night_trains_once(tmp_path):
    write_project(tmp_path, "classifier")
    rso = load_config(tmp_path / "run.yaml", ["sample.num_candidates=64", "train.loss=hinge_norm"])
    assert recipe_of(rso)[3:6] == ("rejection", "first_round", "hinge_norm") and rso.select.num_accepted == 8
    night = load_config(tmp_path / "night.yaml", [], schema_of(tmp_path / "night.yaml"))
    assert recipe_of(night) == (*RECIPE[:-1], 1) and night.rounds.prompts_per_round is None
