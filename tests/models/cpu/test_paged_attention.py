import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from rayflow.models.attention import kernels, paged, tiled
from rayflow.models.cpu.paged_attention import BLOCK, Sequences, paged_attention, supports
from rayflow.models.prefix_sharing import forked_row
from tests.models.attention.test_kernels import by_hand
from tests.models.cpu.marks import each_dtype, needs_x86

pytestmark = needs_x86
lengths = st.integers(1, 70) | st.sampled_from([31, 32, 33, 64])
groups = st.lists(
    st.tuples(st.just(0) | lengths, st.lists(lengths, min_size=1, max_size=3)), min_size=1, max_size=2
)


@each_dtype
@given(groups, st.sampled_from([(1, 1, 32), (9, 3, 64), (7, 1, 96), (4, 2, 128), (50, 1, 32)]), st.booleans())
@settings(max_examples=30, derandomize=True, deadline=None)
def test_a_forked_row_equals_the_dense_mask_in_float64(dtype, sizes, shape, remembered):
    sizes, (heads, kv_heads, width) = sizes[:1] if remembered else sizes, shape
    dense, generator = by_hand(sizes, None), torch.Generator().manual_seed(0)
    query, key, value = (
        torch.randn(len(dense), each, width, generator=generator).to(dtype).transpose(0, 1)
        for each in (heads, kv_heads, kv_heads)
    )
    keys, values = (each.double().repeat_interleave(heads // kv_heads, 0) for each in (key, value))
    first = sizes[0][0] if remembered else 0
    scores = (0.3 * query.double() @ keys.mT).masked_fill(~dense, -torch.inf)[:, first:]
    row = forked_row(sizes, "cpu", {0: (key, value)} if remembered else None)
    output, lse = paged.forward(query[:, first:], key, value, row, 0.3)
    exact = (scores.softmax(-1) @ values).transpose(0, 1)
    torch.testing.assert_close(output.double(), exact, atol=2e-5, rtol=torch.finfo(dtype).eps / 2)
    torch.testing.assert_close(lse.double(), scores.logsumexp(-1).T, atol=2e-5, rtol=0)


@each_dtype
def test_training_uses_it_and_gets_the_right_gradients(dtype, monkeypatch):
    monkeypatch.delattr(tiled, "_flash_forward")
    error = kernels.probe_error(tiled.attend, torch.device("cpu"), dtype, (9, 3, 64), False)
    assert error < (1e-5 if dtype == torch.float32 else 0.01)


def test_nan_counts_only_in_slots_that_are_in_use():
    cache, query = torch.full((1, 1, 2, BLOCK, 32), torch.nan), torch.ones(1, 1, 32)
    cache[0, 0, 0, :, 3:5], cache[0, 0, 1, 3], cache[0, 0, 1, 4] = 100, 1, 2
    sequences = Sequences(*(np.array(each, np.int32) for each in ([0, 1], [5], [3], [[0]])))
    paged_attention(query, cache, sequences, 1, output := torch.empty_like(query))
    assert (output == 1.5).all()
    cache[0, 0, 0, 0, 3] = torch.nan
    paged_attention(query, cache, sequences, 1, output)
    assert output.isnan().all()


def test_other_operands_are_left_to_the_libraries():
    query = torch.zeros(2, 2, 64)
    assert supports(query, query) and not supports(query, query.bfloat16())
    assert not any(
        map(supports, (query.half(), query[..., :40], query[..., ::2], query[:0], query.to("meta")))
    )


@pytest.mark.slow
def test_all_kernels_pass_when_compiled_for_avx2(tmp_path):
    target = {
        "NUMBA_CPU_NAME": "haswell",
        "NUMBA_CPU_FEATURES": "+avx2,+fma",
        "NUMBA_CACHE_DIR": str(tmp_path),
    }
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-p",
        "no:cacheprovider",
        "-k",
        "not avx2",
        Path(__file__).parent,
    ]
    subprocess.run(command, env=os.environ | target | {"NUMBA_BOUNDSCHECK": "1"}, check=True)
