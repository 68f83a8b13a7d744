import pytest
import torch
from torch.nn.functional import silu

from rayflow.models.cpu.swiglu import supports, swiglu
from tests.models.cpu.marks import each_dtype, needs_x86


@needs_x86
@each_dtype
@pytest.mark.parametrize("layout", [lambda x: x, torch.Tensor.contiguous, lambda x: x.transpose(0, 1)])
def test_it_equals_pytorch(dtype, layout):
    fused = (5 * torch.randn(3, 67, 2 * 1536, generator=torch.Generator().manual_seed(0))).to(dtype)
    fused[0, 0, :5] = torch.tensor([0, -100, 100, -30_000, 30_000])
    gate, up = map(layout, fused.chunk(2, dim=-1))
    assert supports(gate, up)
    found, expected = swiglu(gate, up), silu(gate) * up
    torch.testing.assert_close(found, expected)
    assert dtype == torch.float32 or (found != expected).float().mean() < 1e-3


@needs_x86
def test_other_widths_and_unequal_layouts_are_left_to_pytorch():
    gate, up = torch.ones(4, 128).chunk(2, dim=-1)
    assert not supports(gate[:, :40], up[:, :40])
    assert not supports(gate, up.contiguous())
    assert not supports(gate[:, ::2], up[:, ::2])
