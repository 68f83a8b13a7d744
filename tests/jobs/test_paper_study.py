"""The RSO paper's experiment: its methods are compared fairly, and its intervals cover the truth."""

import gzip
import json
from collections import Counter
from xml.etree import ElementTree

import numpy as np
import pytest

from jobs.studies.paper import results
from rayflow.study.configs import load_study
from tests.readme import ROOT

STUDY = ROOT / "jobs/studies/paper"


@pytest.fixture(scope="module")
def study():
    return load_study(STUDY / "study.yaml", [])


def simulated(study, rng, rso_gain):
    """Prompts differ alike for all methods. Each training and each response add noise of their own."""
    prompts, values = rng.normal(50, 20, (1, 384, 2)), {}
    for name in study.config.rows:
        num_seeds = len(study.config.seeds_of(name))
        noise = rng.normal(0, 1, (num_seeds, 1, 2)) + rng.normal(0, 10, (num_seeds, 384, 2))
        values[name] = prompts + noise + rso_gain * (name == "rso")
    return results.Scores(values | {"sft": prompts})


def test_only_the_central_claim_has_three_seeds(study):
    seeds = Counter(name for name, _ in study.config.replicates)
    assert seeds == dict.fromkeys(study.config.rows, 1) | {"rso": 3, "plain": 3, "top-k": 3}


def test_every_training_answered_the_same_test_prompts(study):
    sft, *models = map(json.loads, gzip.decompress((STUDY / "responses.jsonl.gz").read_bytes()).splitlines())
    assert [(model["method"], model["seed"]) for model in models] == list(study.config.replicates)
    assert len(sft["responses"]) == 384
    for model in models:
        assert model["responses"].keys() == model["wins"].keys() == sft["responses"].keys()
        assert (model["responses"] == sft["responses"]) == (model["learning_rate"] is None)


def test_every_method_has_the_same_trials_and_validation_prompts(study):
    first, *others = (study.row(*each) for each in study.config.replicates)
    for other in others:
        assert other.train.learning_rate == first.train.learning_rate
        assert (other.train.choose, other.prompts.validation) == (
            first.train.choose,
            first.prompts.validation,
        )


@pytest.mark.parametrize("rival", ["plain", "raft", "beta-low beta-high"])
def test_an_interval_covers_the_true_difference_in_95_percent(study, rival):
    rng = np.random.default_rng(0)
    intervals = (simulated(study, rng, 2).difference("rso", rival, 0) for _ in range(400))
    assert np.mean([low < 2 < high for _, low, high in intervals]) == pytest.approx(0.95, abs=0.035)


@pytest.mark.parametrize(("gain", "word"), [(9, "reproduced"), (-9, "reversed"), (0, "too close to tell")])
def test_a_claim_gets_its_verdict(study, gain, word):
    scores = simulated(study, np.random.default_rng(0), gain)
    verdicts = {
        claim: results.verdict(*scores.difference(*sides, 0)) for claim, sides in results.CLAIMS.items()
    }
    assert word in verdicts["RSO beats top-k"]


def test_the_plot_draws_the_best_beta_highest(study):
    plot = ElementTree.fromstring(results.plot(simulated(study, np.random.default_rng(0), 9)))
    heights = np.reshape([float(each.get("cy")) for each in plot.findall("{*}circle")], (2, 5))
    assert heights.argmin(1).tolist() == [2, 2] and heights.min() > 40 and heights.max() < 220
