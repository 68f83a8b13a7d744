"""The head and the log-softmax as one operation equal the model's own logits, in values and gradients."""

import pytest
import torch

from rayflow.training.heads import chunked_logprobs, token_logprobs
from tests.training.helpers import tiny_model_of

FAMILIES = {
    "llama": {},
    "cohere": {},
    "granite": {"logits_scaling": 4.0},
    "gemma2": {"final_logit_softcapping": 2.0},
}


@pytest.mark.parametrize("recomputed", ["none", "some", "all"])
@pytest.mark.parametrize("family", FAMILIES)
def test_values_and_gradients_with_one_call_of_the_head(family, recomputed, monkeypatch):
    model, calls = tiny_model_of(family, **FAMILIES[family]), []
    monkeypatch.setattr("rayflow.training.heads._SLICE", 48)
    if recomputed == "some":
        monkeypatch.setattr("rayflow.training.heads.KEPT_BYTES", 10 * model.config.vocab_size)
    if recomputed == "all":
        model.gradient_checkpointing_enable()
    head, generator = model.get_output_embeddings(), torch.Generator().manual_seed(0)
    hidden = torch.randn(5, 64, generator=generator, requires_grad=True)
    targets, weights = torch.randint(128, (5,), generator=generator), torch.randn(5, generator=generator)
    model.model.norm.register_forward_hook(lambda *_: hidden[None])
    expected = token_logprobs(model(targets[None], use_cache=False).logits[0], targets)
    head.register_forward_hook(lambda *_: calls.append(1))
    found = chunked_logprobs(model, hidden, targets, 7)  # two chunks are empty
    assert torch.allclose(found, expected, atol=1e-5)
    kept = [each for each in found.grad_fn.saved_tensors[3:] if each is not None]
    assert sum(map(len, kept)) == {"none": 5, "some": 2, "all": 0}[recomputed]
    both = (torch.autograd.grad(each, (hidden, head.weight), weights) for each in (found, expected))
    assert all(torch.allclose(ours, right, atol=1e-5) for ours, right in zip(*both, strict=True))
    assert len(calls) == 1 and "forward" not in vars(head)


def test_a_chunk_that_exceeds_the_cache_is_normalized_in_blocks(monkeypatch):
    monkeypatch.setattr("rayflow.training.heads._CACHED_LOGITS", 3 * 128)
    model, generator = tiny_model_of("llama"), torch.Generator().manual_seed(0)
    hidden = torch.randn(10, 64, generator=generator, requires_grad=True)
    targets = torch.randint(128, (10,), generator=generator)
    found, expected = (
        chunked_logprobs(model, hidden, targets, 1),
        token_logprobs(model.lm_head(hidden), targets),
    )
    assert torch.allclose(found, expected, atol=1e-5)
    assert torch.allclose(
        *(torch.autograd.grad(each.sum(), hidden)[0] for each in (found, expected)), atol=1e-5
    )
