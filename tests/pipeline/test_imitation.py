"""What a loss with a likelihood term gets to imitate."""

import numpy as np
import pytest

from rayflow.errors import ConfigError
from rayflow.losses.sigmoid_norm import SigmoidNorm
from rayflow.pairing.labels import without_poor_ties
from rayflow.pipeline.checks.accepted import stored_accepted_warning
from rayflow.pipeline.checks.settings import check_method
from rayflow.pipeline.method import Method
from rayflow.pipeline.trl_export import trl_rows
from tests.pipeline.helpers import run_data, with_settings
from tests.workflows.refresh.conftest import DAYS, Nightly


class Imitating(SigmoidNorm):
    mostly_imitates = True


def stars(prompt, response):
    return 5.0 if len(response) % 4 == 0 else 1.0


def brevity(prompt, response):
    return -float(len(response))


def reward(name):
    return {"kind": "function", "function": f"{__name__}:{name}", "in_process": True}


@pytest.mark.parametrize("loss", ["sft_dpo", f"{__name__}:Imitating"])
def test_only_good_ties_train_and_no_tie_is_exported(settings, loss):
    plan, _ = run_data(with_settings(settings, reward=reward("stars"), select=None, train={"loss": loss}))

    def scores(**options):
        return {
            (row["score_chosen"], row["score_rejected"])
            for rows in trl_rows(plan.artifacts, **options)
            for row in rows
        }

    assert scores(keeps_ties=True) == {(5, 5), (5, 1)} and scores() == {(5, 1)}


def test_one_penalized_response_does_not_make_a_poor_tie_good():
    pairs = np.array([[0, 1], [2, 3], [1, 2]])
    assert without_poor_ties(pairs, np.array([5.0, 5, 1, 1, -1])).tolist() == [[0, 1], [1, 2]]
    assert not len(without_poor_ties(pairs, np.full(7, 0.1)))


@pytest.mark.parametrize("method", ["train.loss=sft_dpo", "pair.ties=random"])
def test_a_constant_reward_promotes_no_table(tmp_path, method):
    nightly = Nightly(tmp_path)
    assert nightly.run(DAYS[0], "reward.function=tests.pipeline.conftest:even", method) == 3
    assert "0.0% of the prompts have a pair" in nightly.said


def test_accepted_responses_that_break_a_limit_are_named_before_training(settings):
    settings["prompts"]["evaluation"] = settings["prompts"]["train"]
    settings["sample"]["max_tokens"] = 200
    config = with_settings(settings, reward=reward("brevity"))
    plan, _ = run_data(config)
    assert stored_accepted_warning(config, plan.artifacts) == ""
    strict = with_settings(settings, reward=reward("brevity"), evaluate={"limits": {"min_length_ratio": 0.9}})
    warning = stored_accepted_warning(strict, plan.artifacts)
    assert (
        "already break min_length_ratio" in warning and "add shortening to evaluate.limits.allow" in warning
    )


def test_a_log_is_not_imitated_without_a_floor(settings):
    def check(loss, select=None):
        config = with_settings(settings, source="given", select=select, train={"loss": loss})
        check_method(config, Method(config))

    with pytest.raises(ConfigError, match="even a bad one. Set select.min_reward"):
        check("sft_dpo")
    check("sft_dpo", {"min_reward": 4})
    check("dpo")
