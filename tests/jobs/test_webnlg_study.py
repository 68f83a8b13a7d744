"""The WebNLG study: its jobs are valid, its measures give known values, and its responses are whole."""

import gzip
import json
import runpy
from collections import Counter
from pathlib import Path

import numpy as np
import pytest
from sacrebleu.metrics import BLEU

from rayflow.config import load_config
from rayflow.config.evaluate import EvaluateConfig
from rayflow.config.reward import RewardConfig

STUDY = Path(__file__).parents[2] / "jobs" / "studies" / "webnlg"
ROW = {
    "triples": [
        ["Mara Lindqvist (poet)", "birth date", "1961-04-02"],
        ["Mara Lindqvist (poet)", "home", "Umeå"],
    ],
    "references": [
        "Mara Lindqvist, born on 2 April 1961, lives in Umeå.",
        "Umea is home to Mara Lindqvist (1961).",
    ],
}


@pytest.fixture
def score(monkeypatch):
    monkeypatch.syspath_prepend(STUDY)
    return runpy.run_path(str(STUDY / "score.py"))


def test_each_job_reads_the_model_of_the_one_before():
    rso, respond = load_config(STUDY / "rso.yaml"), load_config(STUDY / "respond.yaml", [], EvaluateConfig)
    assert rso.model == respond.model and Path(rso.model).parts[1] == load_config(STUDY / "sft.yaml").name
    load_config(STUDY / "ranker.yaml", [], RewardConfig)  # the paper's study trains it under another name
    assert load_config(STUDY / "reward.yaml", [], RewardConfig).name in rso.reward.model


@pytest.mark.parametrize(
    ("text", "entities_repeats_invents"),
    [
        ("Mara Lindqvist was born in 1961. She lives in Umea.", [100, 0, 0]),
        ("Mara Lindqvist lives in Umeå.", [0, 0, 0]),
        ("Mara Lindqvist was born in 1961 in Umeå, Norway.", [100, 0, 100]),
        ("Mara Lindqvist was born in 1962 in Umeå.", [0, 0, 100]),
        ("Mara Lindqvist was born in 1961. Mara Lindqvist was born in 1961.", [0, 100, 0]),
    ],
)
def test_the_measures_of_a_text(score, text, entities_repeats_invents):
    assert score["measured"](text, ROW)[1:4] == entities_repeats_invents


def test_bleu_from_the_mean_counts_is_the_corpus_score(score):
    texts = ["Mara Lindqvist, born on 2 May, lives there.", "Umea is home to her."]
    means = np.mean([score["measured"](text, ROW) for text in texts], axis=0)
    expected = BLEU(lowercase=True).corpus_score(texts, [[each] * 2 for each in ROW["references"]]).score
    assert score["figures"](means)[-1] == pytest.approx(expected) and 0 < expected < 100


def test_each_model_answered_each_test_prompt_once():
    rows = list(map(json.loads, gzip.decompress((STUDY / "responses.jsonl.gz").read_bytes()).splitlines()))
    assert len({(row["model"], row["prompt_id"]) for row in rows}) == len(rows)
    assert Counter(row["model"] for row in rows) == dict.fromkeys(
        ["sft", "rso-seed-1", "rso-seed-2", "rso-seed-3"], 743
    )
