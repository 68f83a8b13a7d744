"""QLoRA with bitsandbytes' CPU backend: a 4-bit base model and reference, and an adapter that PEFT loads."""

import math

import pytest
import torch
from transformers import AutoModelForCausalLM

from rayflow.training.backends.single import PlainBackend
from rayflow.training.checkpoints import FolderStore
from rayflow.training.loop import train
from rayflow.training.metrics import read_metrics
from rayflow.training.scorers import build_scorer
from tests.training.helpers import random_branches, small_job, write_groups_of

pytestmark = pytest.mark.long


def test_an_adapter_starts_at_the_reference_in_4_bits_and_learns(tiny_model, tmp_path):
    from bitsandbytes.nn import Linear4bit
    from peft import PeftModel

    groups = write_groups_of(tmp_path / "groups.arrow", tiny_model, random_branches(8), "4bit")
    options = {"adapter": {"base": "4bit"}, "loss": {"kind": "dpo", "gamma": 1.0}, "num_epochs": 6}
    job = small_job(tiny_model, groups, tmp_path / "out", **options)
    assert any(isinstance(each, Linear4bit) for each in build_scorer(job).modules())
    train(job, PlainBackend(), FolderStore(tmp_path / "checkpoints", keep=1))
    losses = [step["loss"] for step in read_metrics(tmp_path / "out" / "metrics.jsonl")]
    assert losses[0] == pytest.approx(math.log(2), abs=0.01)
    assert losses[-1] < losses[0] - 0.1
    base = AutoModelForCausalLM.from_pretrained(tiny_model)
    weights = PeftModel.from_pretrained(base, tmp_path / "out" / "model").named_parameters()
    assert any(torch.any(weight != 0) for name, weight in weights if "lora_B" in name)
