"""The pass that measures drift, and that `stay_close` trains on."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from transformers import AutoModelForCausalLM

from rayflow.training import scorers
from rayflow.training.kl import kl_batch
from rayflow.training.pack import pack

PROMPT, RESPONSE = np.array([5, 6, 7], np.int32), np.array([8, 9], np.int32)
BATCH = pack([(PROMPT, (RESPONSE,))], shared=False)


@pytest.mark.parametrize("is_plain", [True, False])
def test_the_logits_need_no_index_on_another_gpu(is_plain, tiny_model, monkeypatch):
    model, given = AutoModelForCausalLM.from_pretrained(tiny_model), []
    expected = model(torch.tensor([[5, 6, 7, 8]])).logits[0, 2:]
    monkeypatch.setattr(scorers, "has_plain_head", lambda config: is_plain)
    model.register_forward_pre_hook(
        lambda _, __, named: given.append(named["logits_to_keep"]), with_kwargs=True
    )
    torch.testing.assert_close(scorers.ResponseScorer(model).logits(BATCH), expected)
    assert not any(map(torch.is_tensor, given))


def test_it_calls_the_modules_of_a_training_pass_in_their_order(tiny_model):
    """ZeRO-3 drops its trace, and stops prefetching, at the first module that differs."""
    scorer, calls = scorers.ResponseScorer(AutoModelForCausalLM.from_pretrained(tiny_model)), []
    for name, module in scorer.named_modules():
        module.register_forward_pre_hook(lambda *_, name=name: calls[-1].append(name))
    row = SimpleNamespace(
        prompt_token_ids=PROMPT, token_ids=(RESPONSE,), top_token_ids=[1, 2], top_logprobs=[-0.7] * 4
    )
    for batch in (BATCH, kl_batch(row)):
        calls.append([])
        scorer(batch)
    assert calls[0] == calls[1] and calls[0][-1] == "model.lm_head"
