import torch

from rayflow.models.cpu.logits import keep_top_k, logsumexp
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
