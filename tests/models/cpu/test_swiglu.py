import pytest
import torch
from torch.nn.functional import silu

from rayflow.models.cpu.swiglu import supports, swiglu, swiglu_backward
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
@each_dtype
def test_the_gradients_equal_pytorchs(dtype):
    drawn = (5 * torch.randn(67, 3 * 1536, generator=torch.Generator().manual_seed(0))).to(dtype)
    drawn[0, :5] = torch.tensor([0, -100, 100, -30_000, 30_000])
    gate, up, gradient = drawn.chunk(3, dim=-1)
    leaves = [each.double().requires_grad_() for each in (gate, up)]
    expected = torch.autograd.grad(silu(leaves[0]) * leaves[1], leaves, gradient.double())
    for found, right in zip(swiglu_backward(gradient, gate, up), expected, strict=True):
        torch.testing.assert_close(
            found, right.to(dtype), atol=1e-4, rtol=1e-5 if dtype == torch.float32 else 0.01
        )


@needs_x86
def test_other_widths_and_unequal_layouts_are_left_to_pytorch():
    gate, up = torch.ones(4, 128).chunk(2, dim=-1)
    assert not supports(gate[:, :40], up[:, :40])
    assert not supports(gate, up.contiguous())
    assert not supports(gate[:, ::2], up[:, ::2])
