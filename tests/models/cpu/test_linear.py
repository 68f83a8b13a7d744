import pytest
import torch
from torch.nn import functional

from rayflow.models.cpu.linear import PackedWeight, supports
from tests.models.cpu.marks import IS_AVX2, needs_x86

pytestmark = needs_x86


@pytest.fixture(autouse=True)
def seeded():
    torch.manual_seed(0)


@pytest.mark.parametrize("rows", [0, 1, 2, 5, 6, 7, 132, 133, 271])
@pytest.mark.parametrize(("out_features", "in_features"), [(32, 32), (224, 576), (416, 1216)])
def test_the_product_is_pytorchs(rows, out_features, in_features):
    x, weight, bias = (
        torch.randn(rows, in_features),
        torch.randn(out_features, in_features),
        torch.randn(out_features),
    )
    expected = functional.linear(x.double(), weight.double(), bias.double()).float()
    torch.testing.assert_close(PackedWeight(weight).linear(x, bias), expected, atol=3e-4, rtol=0)


def test_operands_may_be_strided_and_have_batch_dimensions():
    x, weight = torch.randn(5, 3, 128).transpose(0, 1)[..., 32:96], torch.randn(64, 96).T
    torch.testing.assert_close(
        PackedWeight(weight).linear(x), functional.linear(x, weight), atol=1e-4, rtol=0
    )


def test_a_row_does_not_depend_on_its_batch():
    x, packed = torch.randn(140, 640), PackedWeight(torch.randn(128, 640))
    x[3] = torch.nan
    together = packed.linear(x)
    assert all(torch.equal(packed.linear(x[row]), together[row]) for row in (0, 2, 4, 131, 139))


@pytest.mark.parametrize("x", [torch.ones(2, 32), torch.ones(2, 64, dtype=torch.bfloat16)])
def test_another_size_or_dtype_is_refused(x):
    with pytest.raises(ValueError, match=r"Expected float32 of \[\.\.\., 64\]"):
        PackedWeight(torch.ones(32, 64)).linear(x)


def test_which_weights_are_supported():
    weight = torch.ones(32, 64)
    assert supports(weight) == IS_AVX2
    assert not any(
        map(supports, (weight[:30], weight[:, :56], weight.bfloat16(), weight[None], weight.to("meta")))
    )
