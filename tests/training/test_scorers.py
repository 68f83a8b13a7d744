"""Shared-prompt log-probabilities equal one plain forward pass per response, for every family that is allowed."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_flatten
from transformers import AutoConfig

from rayflow.errors import DataError, ModelError
from rayflow.models.prefix_sharing import SHARED_FAMILIES
from rayflow.training.pack import Layout, has_plain_head, lengths_of, pack
from rayflow.training.scorers import response_logprobs
from tests.training.helpers import gradients, random_branches, tiny_model_of

GROUPS = random_branches(3, k=3, vocabulary=120)


def tiny(family: str, **settings):
    return tiny_model_of(family, "sdpa", **settings)


def one_by_one(model, groups) -> torch.Tensor:
    """The definition: a causal pass over prompt + response, no mask, no padding, summed log softmax."""
    values = []
    for prompt, responses in groups:
        for response in responses:
            ids = torch.tensor(np.concatenate([prompt, response]), dtype=torch.int64)[None]
            table = model(input_ids=ids, use_cache=False).logits[0].float().log_softmax(-1)
            predicted = table[len(prompt) - 1 : -1]
            values.append(predicted.gather(1, ids[0, len(prompt) :, None]).sum())
    return torch.stack(values)


@pytest.mark.parametrize("shared", [True, False])
@pytest.mark.parametrize("family", sorted(SHARED_FAMILIES))
def test_values_and_gradients_are_those_of_one_response_at_a_time(family, shared):
    model = tiny(family)
    expected = one_by_one(model, GROUPS)
    expected_gradients = gradients(model, expected)
    got = response_logprobs(model, pack(GROUPS, shared=shared))
    assert torch.allclose(got, expected, atol=1e-4)
    difference = (gradients(model, got) - expected_gradients).norm() / expected_gradients.norm()
    assert difference < 1e-3


@pytest.mark.parametrize(
    ("settings", "shared"),
    [
        ({"num_local_experts": 4, "num_experts_per_tok": 2}, True),
        ({"position_embedding_type": "nope"}, True),
        ({"layer_types": ["mamba", "attention"], "mamba_d_state": 8, "mamba_chunk_size": 8}, False),
    ],
    ids=["experts", "nope", "mamba"],
)
def test_granite_4_shares_prompts_unless_it_has_mamba_layers(settings, shared):
    model = tiny("granitemoehybrid", **settings)
    assert Layout.choose(model.config, lengths_of(GROUPS), "auto").shared == shared
    expected = one_by_one(model, GROUPS)
    expected_gradients = gradients(model, expected)
    got = response_logprobs(model, pack(GROUPS, shared=shared))
    assert torch.allclose(got, expected, atol=1e-4)
    assert (gradients(model, got) - expected_gradients).norm() / expected_gradients.norm() < 1e-3


class Shapes(TorchDispatchMode):
    """Notes the shape of every tensor that is computed, in the backward pass too."""

    def __init__(self):
        super().__init__()
        self.seen = set()

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        found = func(*args, **(kwargs or {}))
        self.seen |= {tuple(x.shape) for x in tree_flatten(found)[0] if isinstance(x, torch.Tensor)}
        return found


@pytest.mark.parametrize("shared", [True, False])
def test_the_vocabulary_meets_a_chunk_of_response_positions_at_a_time(shared, monkeypatch):
    """No [tokens, vocabulary] tensor of the prompt ever exists, nor of all response tokens together."""
    monkeypatch.setattr("rayflow.training.pack.HEAD_TOKENS", 7)
    rng = np.random.default_rng(0)
    # With a shorter prompt, the paged KV cache would have as many slots as the vocabulary has tokens.
    group = rng.integers(3, 120, 40), [rng.integers(3, 120, n) for n in (5, 9, 6)]
    model = tiny("llama")
    vocabulary, size = model.lm_head.weight.shape
    with Shapes() as shapes:
        response_logprobs(model, pack([group], shared=shared)).sum().backward()
    wide = {tuple(sorted(shape)) for shape in shapes.seen if vocabulary in shape}
    assert wide - {(vocabulary,)} == {(20 % 7, vocabulary), (7, vocabulary), (size, vocabulary)}


def test_an_unknown_head_sees_the_columns_that_predict_a_response():
    model, group = tiny("nemotron"), (np.arange(3, 33), [np.arange(40, 45), np.arange(50, 59)])
    assert not has_plain_head(model.config)
    batch = pack([group], shared=False)
    with torch.no_grad(), Shapes() as shapes:
        got = response_logprobs(model, batch)
    assert torch.allclose(got, one_by_one(model, [group]), atol=1e-4)
    rows = {shape[1] for shape in shapes.seen if len(shape) == 3 and shape[2] == model.config.vocab_size}
    assert rows == {10}  # the last of 39 columns, from the first that predicts a response


@pytest.mark.parametrize("shared", [True, False])
def test_padding_and_order_do_not_matter(shared):
    model = tiny("llama")
    with torch.no_grad():
        together = response_logprobs(model, pack(GROUPS, shared=shared)).split(3)
        turned = response_logprobs(model, pack(GROUPS[::-1], shared=shared)).split(3)
        alone = [response_logprobs(model, pack([g], shared=shared)) for g in GROUPS]
    for a, b, c in zip(together, turned[::-1], alone, strict=True):
        assert torch.allclose(a, b, atol=1e-5)
        assert torch.allclose(a, c, atol=1e-5)


def test_other_branches_are_invisible():
    model = tiny("llama")
    prompt, responses = GROUPS[0]
    other = [responses[0], np.full(9, 5, np.int32), responses[2]]
    with torch.no_grad():
        a = response_logprobs(model, pack([(prompt, responses)], shared=True))
        b = response_logprobs(model, pack([(prompt, other)], shared=True))
    assert torch.allclose(a[[0, 2]], b[[0, 2]], atol=1e-5)


def test_a_response_without_tokens_has_probability_one():
    batch = pack([(np.array([3, 4]), [np.array([], np.int32), np.array([5])])], shared=True)
    assert response_logprobs(tiny("llama"), batch)[0] == 0


def test_the_layout_of_one_group_by_hand():
    batch = pack([(np.array([7, 8]), [np.array([1, 2]), np.array([3])])], shared=True)
    assert batch.input_ids.tolist() == [[7, 8, 1, 2, 3]]
    assert batch.position_ids.tolist() == [[0, 1, 2, 3, 2]]
    assert batch.predictors.tolist() == [1, 2, 1]  # both responses begin after the last prompt token
    assert batch.targets.tolist() == [1, 2, 3]
    assert batch.owners.tolist() == [0, 0, 1]
    assert batch.num_tokens.tolist() == [2, 1]
    assert batch.forks == ((2, (2, 1)),)
    assert batch.attention_mask is None


def test_the_layout_of_two_groups_by_hand():
    groups = [
        (np.array([7, 8]), [np.array([1]), np.array([], np.int32)]),
        (np.array([9]), [np.array([2, 3])]),
    ]
    batch = pack(groups, shared=True)
    assert batch.input_ids.tolist() == [[7, 8, 1, 9, 2, 3]]
    assert batch.position_ids.tolist() == [[0, 1, 2, 0, 1, 2]]
    assert batch.predictors.tolist() == [1, 3, 4]
    assert batch.owners.tolist() == [0, 2, 2]
    assert batch.ends.tolist() == [2, 1, 5]
    assert batch.forks == ((2, (1,)), (1, (2,)))
    apart = pack(groups, shared=False)
    assert apart.input_ids.tolist() == [[7, 8, 1], [7, 8, 0], [9, 2, 3]]
    assert apart.attention_mask.tolist() == [[1, 1, 1], [1, 1, 0], [1, 1, 1]]
    assert apart.predictors.tolist() == [1, 6, 7]
    assert apart.ends.tolist() == [2, 4, 8]
    assert apart.forks is None


def test_one_model_reads_both_layouts_in_turn_and_saves_neither(tmp_path):
    """The reference's layout may change from shard to shard; what is saved must load anywhere."""
    model, found = tiny("llama"), []
    with torch.no_grad():
        for shared in (True, False, True):
            found.append(response_logprobs(model, pack(GROUPS, shared=shared)))
    assert torch.allclose(found[0], found[1], atol=1e-4)
    assert torch.equal(found[0], found[2])
    model.save_pretrained(tmp_path)
    assert "rayflow" not in (tmp_path / "config.json").read_text()


def test_an_untested_family_gets_its_own_rows_and_the_log_says_why(caplog):
    config = AutoConfig.for_model("gemma2")
    lengths = lengths_of(GROUPS)
    with caplog.at_level("INFO"):
        assert not Layout.choose(config, lengths, "auto").shared
    assert "'gemma2' is not among the tested ones" in caplog.text
    with pytest.raises(ModelError, match="auto or false"):
        Layout.choose(config, lengths, True)


def test_a_prompt_is_shared_under_a_sliding_window_too():
    model = tiny("mistral", sliding_window=4)
    assert Layout.choose(model.config, lengths_of(GROUPS), "auto").shared
    expected = one_by_one(model, GROUPS)
    got = response_logprobs(model, pack(GROUPS, shared=True))
    assert torch.allclose(got, expected, atol=1e-4)


def test_auto_packs_single_responses_too():
    config = AutoConfig.for_model("llama")
    alone, several = (lengths_of([(np.zeros(20), [np.zeros(30)] * k)] * 3) for k in (1, 2))
    assert Layout.choose(config, several, "auto").shared
    assert Layout.choose(config, alone, "auto").shared
    assert not Layout.choose(config, alone, False).shared


def test_what_exceeds_the_context_is_refused_but_branches_do_not_add_up():
    config = AutoConfig.for_model("llama", max_position_embeddings=50)
    Layout.choose(config, lengths_of([(np.zeros(20), [np.zeros(30)] * 8)]), "auto")
    with pytest.raises(DataError, match=r"context of 50 tokens.*21 prompt tokens.*response of 30"):
        Layout.choose(config, lengths_of([(np.zeros(21), [np.zeros(30)])]), "auto")
