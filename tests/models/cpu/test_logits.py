import pytest
import torch

from rayflow.models.cpu.logits import keep_top_k, logsumexp, sample_top_k
from tests.models.cpu.marks import each_dtype, needs_x86

pytestmark = needs_x86
SIZE = 49152


def padded_logits(dtype):
    """With ties, sorted rows, and a row of few allowed tokens."""
    logits = (5 * torch.randn(7, SIZE + 64, generator=torch.Generator().manual_seed(0))).bfloat16().to(dtype)
    logits[1], logits[2], logits[3, 9:] = logits[1].sort().values, 300, -torch.inf
    return logits[:, :SIZE]


@each_dtype
def test_logsumexp(dtype):
    logits = padded_logits(dtype)
    torch.testing.assert_close(logsumexp(logits).double(), logits.double().logsumexp(1), atol=1e-5, rtol=1e-7)


def test_top_k_keeps_ties_with_the_kth_logit():
    logits, k = padded_logits(torch.float32), torch.tensor([40, 40, 5, 40, 1, 256, SIZE])
    least = logits.sort(descending=True).values.gather(1, k[:, None] - 1)
    expected = logits.masked_fill(logits < least, -torch.inf)
    keep_top_k(logits, k)
    assert torch.equal(logits, expected)


def test_draws_follow_the_softmax_of_the_top_k():
    n, row = 20_000, torch.randn(64, generator=torch.Generator().manual_seed(0))
    logits = row.repeat(n, 1)
    tokens = sample_top_k(logits, torch.full((n,), 0.7), torch.full((n,), 5), torch.arange(n))
    expected = (row / 0.7).masked_fill(row < row.topk(5).values[-1], -torch.inf).softmax(0)
    found = tokens.bincount(minlength=64) / n
    assert torch.equal(found > 0, expected > 0)
    assert found.tolist() == pytest.approx(expected.tolist(), abs=0.012)
    assert torch.equal(logits, row.repeat(n, 1))


def test_a_draw_takes_ties_and_no_masked_token():
    logits, k = padded_logits(torch.float32)[2:4], torch.tensor([1, 40])
    drawn = torch.stack(
        [sample_top_k(logits, torch.full((2,), 50.0), k, torch.tensor([i, i])) for i in range(99)]
    )
    assert len(drawn[:, 0].unique()) > 90
    assert drawn[:, 1].unique().tolist() == list(range(9))
