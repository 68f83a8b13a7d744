"""RSO with `sft_dpo`: its loss, its defaults, and the configurations that ship it."""

import pytest

from rayflow.config import RunConfig, load_config, schema_of
from rayflow.pipeline.checks.settings import check_method, loss_advice
from rayflow.pipeline.method import Method
from rayflow.report.method_name import method_name
from rayflow.training.search import first_rate
from tests.losses.helpers import inputs, make, value_and_gradient

RECIPE = ("rejection", "auto", "first_round", "random", "sft_dpo")


def configured(**settings):
    reward = {"kind": "function", "function": "rayflow.rewards.length:num_words"}
    usual = {
        "name": "run",
        "model": "fake",
        "prompts": {"train": {"path": "prompts.jsonl"}},
        "reward": reward,
    }
    return RunConfig.model_validate(usual | {"train": {"loss": "sft_dpo"}} | settings)


def recipe_of(config):
    return config.select.kind, config.select.beta, config.pair.kind, config.pair.ties, config.train.loss.kind


@pytest.mark.parametrize("num_tokens", [25, 1000])
def test_the_two_terms_keep_their_balance_at_any_length(num_tokens):
    logprobs = [-0.8 * num_tokens, -0.6 * num_tokens]
    example = inputs(logprobs, logprobs, num_tokens=[num_tokens] * 2)
    chosen, rejected = (num_tokens * value_and_gradient(make("sft_dpo"), example)[1]).tolist()
    sft, dpo = -(chosen + rejected), rejected
    assert (sft, dpo) == pytest.approx((1, 0.25))


def test_the_loss_alone_names_the_recipe():
    config = configured()
    assert recipe_of(config) == RECIPE and (config.select.num_accepted, config.sample.num_candidates) == (
        8,
        64,
    )
    assert method_name(config) == "RSO with SFT + DPO" and not loss_advice(config)
    assert configured(select={"num_accepted": 4}).select.beta == "auto"


def test_a_run_that_names_no_method_keeps_the_papers_and_is_told():
    config = configured(train={})
    assert recipe_of(config) == ("rejection", 0.5, "first_round", "drop", "sigmoid_norm")
    assert ["train.loss: margin_dpo_nll" in line for line in loss_advice(config)] == [True]


def test_with_a_verifier_only_right_responses_are_imitated():
    config = configured(reward="exact")
    check_method(config, Method(config))
    assert (config.select.kind, config.pair.kind, config.pair.min_reward) == ("all", "right_wrong", 1)


def test_the_search_begins_at_the_rate_of_sft():
    assert first_rate(configured().train, 135e6, 16) == 7e-5


@pytest.mark.parametrize("name", ["facts", "refresh", "gpu/8b-rso", "gpu/smoke"])
def test_the_shipped_jobs_use_it(name):
    path = f"jobs/configs/{name}.yaml"
    assert recipe_of(load_config(path, [], schema_of(path))) == RECIPE


def test_a_target_can_be_set_over_auto():
    assert load_config("jobs/configs/gpu/8b-rso.yaml", ["select.beta.ess=4"]).select.beta.ess == 4
