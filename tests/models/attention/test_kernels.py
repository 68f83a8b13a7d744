"""Every kernel against attention with a dense mask that is written token by token."""

import logging

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from torch.nn.functional import scaled_dot_product_attention

from rayflow.models.attention import bfloat16_backward, kernels, masked, tiled, varlen
from rayflow.models.prefix_sharing import forked_row

sizes = st.lists(
    st.tuples(st.integers(0, 20), st.lists(st.integers(1, 20), min_size=1, max_size=4)),
    min_size=1,
    max_size=3,
)


def by_hand(sizes, window):
    """[t, t] bool, query before key."""
    tokens = []  # (prompt, branch or 0, position)
    for number, (prompt, responses) in enumerate(sizes):
        tokens += [(number, 0, i) for i in range(prompt)]
        for branch, length in enumerate(responses, start=1):
            tokens += [(number, branch, prompt + i) for i in range(length)]
    reach = window or len(tokens)
    return torch.tensor(
        [[q[0] == k[0] and k[1] in (0, q[1]) and 0 <= q[2] - k[2] < reach for k in tokens] for q in tokens]
    )


def flash_attention(query, key, value, cu_q, cu_k, max_q, max_k, *, scale, window_size, enable_gqa):
    """What FlashAttention documents: each sequence alone, with the last query aligned to the last key."""
    assert (cu_q.dtype, max_q, max_k) == (torch.int32, cu_q.diff().max(), cu_k.diff().max())
    outputs, (left, right) = [], window_size
    parts = query.split(cu_q.diff().tolist()), *(each.split(cu_k.diff().tolist()) for each in (key, value))
    for q, k, v in zip(*parts, strict=True):
        behind = torch.arange(len(k) - len(q), len(k))[:, None] - torch.arange(len(k))
        mask = (behind >= -right) & (behind <= (left if left >= 0 else len(k)))
        heads = (each.transpose(0, 1) for each in (q, k, v))
        outputs.append(scaled_dot_product_attention(*heads, mask, scale=scale, enable_gqa=enable_gqa))
    return torch.cat(outputs, dim=1).transpose(0, 1)


@pytest.mark.parametrize(
    ("kernel", "window"), [(masked, None), (masked, 5), (tiled, None), (varlen, None), (varlen, 5)]
)
@given(sizes, st.sampled_from([3, 30, 10_000]), st.booleans())
@settings(max_examples=20, derandomize=True)
def test_outputs_and_gradients_are_those_of_the_dense_mask(kernel, window, sizes, limit, remembered):
    sizes = sizes[:1] if remembered else sizes
    dense, generator = by_hand(sizes, window), torch.Generator().manual_seed(0)
    states = [
        torch.randn(heads, len(dense), 8, generator=generator, requires_grad=True) for heads in (4, 2, 2)
    ]
    first = sizes[0][0] if remembered else 0
    expected = scaled_dot_product_attention(*states, dense, scale=0.3, enable_gqa=True).transpose(0, 1)[
        first:
    ]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("torch.nn.attention.varlen.varlen_attn", flash_attention)
        for module, name in ((masked, "KEYS_AT_ONCE"), (tiled, "CAUSAL_TILE"), (varlen, "MAX_KEYS")):
            patch.setattr(module, name, limit)
        row = forked_row(sizes, "cpu", {0: states[1:]} if remembered else None)
        found = kernel.attend(states[0][:, first:], *states[1:], row, 0.3, window)
    assert torch.allclose(found, expected, atol=1e-5)
    weights = torch.randn(expected.shape, generator=generator)
    for ours, right in zip(
        *(torch.autograd.grad(each, states, weights) for each in (found, expected)), strict=True
    ):
        assert torch.allclose(ours, right, atol=1e-4)


@pytest.mark.parametrize("large_tile", [1, 600])
@pytest.mark.parametrize("remembered", [False, True])
def test_gradients_in_bfloat16_stay_precise_under_large_scores(large_tile, remembered, monkeypatch):
    """Scores near 100 are 0.5 apart in bfloat16, which would change a weight by up to 28%."""
    sizes = [(21, [45, 3, 30])] + ([] if remembered else [(0, [19]), (40, [17])])
    monkeypatch.setattr(tiled, "processor_has", lambda _: True)
    monkeypatch.setattr(tiled, "_LARGE_TILE", large_tile)
    monkeypatch.setattr(bfloat16_backward, "QUERIES", 8)
    monkeypatch.setattr(bfloat16_backward, "KEYS", 16)
    dense, generator = by_hand(sizes, None), torch.Generator().manual_seed(0)
    drawn = [torch.randn(heads, len(dense), 16, generator=generator) for heads in (6, 2, 2)]
    drawn[0][..., 0] = drawn[1][..., 0] = 18
    states = [each.bfloat16().requires_grad_() for each in drawn]
    first = 21 if remembered else 0
    exact = scaled_dot_product_attention(*(e.double() for e in states), dense, scale=0.3, enable_gqa=True)
    row = forked_row(sizes, "cpu", {0: states[1:]} if remembered else None)
    found = tiled.attend(states[0][:, first:], *states[1:], row, 0.3, None)
    weights = torch.randn(found.shape, generator=generator).bfloat16()
    outputs = found, exact.transpose(0, 1)[first:].bfloat16()
    for ours, right in zip(*(torch.autograd.grad(each, states, weights) for each in outputs), strict=True):
        # The queries' first gradient is a sum that cancels, times 18.
        assert (ours - right)[..., 1:].float().norm() < 0.015 * right[..., 1:].float().norm()


def test_the_real_operator_is_called_once_and_keeps_no_mask():
    """On the meta device, forwards and backwards."""
    row, kept = forked_row([(200, [4000] * 4), (50, [7, 9])], "meta"), []
    states = [
        torch.empty(h, 16266, 128, device="meta", dtype=torch.bfloat16, requires_grad=True)
        for h in (32, 8, 8)
    ]
    attend = kernels.kernel_for(*states, window=1024, dropout=0.0)
    with torch.autograd.graph.saved_tensors_hooks(
        lambda tensor: kept.append(tensor) or tensor, lambda tensor: tensor
    ):
        output = attend(*states, row, None, 1024)
    assert [each.shape for each in torch.autograd.grad(output.sum(), states)] == [
        each.shape for each in states
    ]
    assert attend is varlen.attend and len(row.cached(varlen._calls)) == 1
    assert sum(each.nbytes for each in kept) < 2.7 * states[0].nbytes  # queries, output, keys and values


def test_a_kernel_that_fails_its_probe_gives_way_to_the_masked_one(monkeypatch, caplog):
    states = [torch.zeros(heads, 3, 24) for heads in (6, 3, 3)]
    with torch.inference_mode():
        assert kernels.kernel_for(*states, None, 0.0) is tiled.attend
    assert kernels.kernel_for(*states, None, 0.1).func is masked.attend
    right = tiled._tiles
    monkeypatch.setattr(tiled, "_tiles", lambda row: right(row)[:-1])
    kernels._passes_probe.cache_clear()
    with caplog.at_level(logging.WARNING):
        assert kernels.kernel_for(*states, None, 0.0).func is masked.attend
    kernels._passes_probe.cache_clear()
    assert "The tiled attention kernel failed its check" in caplog.text


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs an NVIDIA GPU")
@pytest.mark.parametrize("has_window", [False, True])
def test_flash_attention_aligns_the_causal_edge_with_the_last_key(has_window):
    assert (
        kernels.probe_error(varlen.attend, torch.device("cuda"), torch.bfloat16, (32, 8, 128), has_window)
        < 0.03
    )
