"""`rayflow train-reward` on encoders: training reads what transformers reads, and the model is a reward at once."""

import json

import numpy as np
import pytest
import torch
from transformers import AutoConfig, AutoModelForMaskedLM, AutoModelForSequenceClassification, AutoTokenizer

from rayflow.config.reward import RewardConfig
from rayflow.core.rows import Encoded, Example
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.reward_model import JudgedRow
from rayflow.plans.reward import build_reward_plan
from rayflow.rewards.classifier.input_format import detect_format
from rayflow.training.pack import pack
from rayflow.training.scorers import EncoderScorer, load_encoder
from rayflow.workflows import job
from tests.pipeline.reward_helpers import reward_settings
from tests.rewards.conftest import save_encoder

FILLER = ["a", "the", "film", "was", "story", "and", "so", "very"]


def write_pairs(path):
    rng = np.random.default_rng(0)

    def text(*words):
        return " ".join(rng.permutation([*rng.choice(FILLER, rng.integers(3, 9)), *words]))

    rows = [{"prompt": text("?"), "chosen": text("good"), "rejected": text("bad")} for _ in range(120)]
    rows.append({"prompt": "so " * 70, "chosen": "good", "rejected": "bad"})
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return path


def without_head(source, folder):
    """The encoder as it is published after pretraining."""
    torch.manual_seed(0)
    AutoModelForMaskedLM.from_config(AutoConfig.from_pretrained(source, num_labels=2)).save_pretrained(folder)
    AutoTokenizer.from_pretrained(source).save_pretrained(folder)
    return str(folder)


@pytest.mark.parametrize(("family", "has_head"), [("bert", True), ("roberta", False), ("deberta-v2", False)])
def test_an_encoder_learns_and_all_readers_agree_with_transformers(family, has_head, tmp_path):
    model = save_encoder(tmp_path / "start", family)
    model = model if has_head else without_head(model, tmp_path / "pretrained")
    settings = reward_settings(tmp_path, write_pairs(tmp_path / "pairs.jsonl"), model, "classifier")
    settings["train"] |= {"num_epochs": 6, "learning_rate": 3e-3}
    config = RewardConfig.model_validate(settings)
    job.run_other(config, ())
    assert json.loads((config.root / "summary.json").read_text())["evaluation"]["accuracy"] > 0.85

    artifacts = build_reward_plan(config).artifacts
    saved = artifacts["train"].folder / "model"
    plain = AutoModelForSequenceClassification.from_pretrained(saved)
    tokenizer = AutoTokenizer.from_pretrained(saved)
    detected = detect_format(plain.config, tokenizer)
    assert (detected.name, detected.alternatives) == ("pair", ())

    def expected(rows):
        inputs = (tokenizer(row.prompt, text, return_tensors="pt") for row in rows for text in row.responses)
        return pytest.approx([plain(**each).logits.item() for each in inputs], abs=1e-4)

    def first(names, view):
        return read_rows([artifacts[name] for name in names], 0, view)[:4]

    groups = [(row.prompt_token_ids, row.token_ids) for row in first(["encode"], Encoded)]
    assert EncoderScorer(plain)(pack(groups, shared=False)).tolist() == expected(first(["prompts"], Example))
    judged = first(["eval-prompts", "eval-judge"], JudgedRow)
    assert [score for row in judged for score in row.scores] == expected(first(["eval-prompts"], Example))


def test_a_new_head_depends_on_the_seed_alone(tmp_path):
    model = without_head(save_encoder(tmp_path / "start"), tmp_path / "pretrained")
    heads = [load_encoder(model, "float32", seed).classifier.weight for seed in (0, 0, 1)]
    assert torch.equal(heads[0], heads[1]) and not torch.equal(heads[0], heads[2])
