import pytest
import torch

from rayflow.models.cpu.inference import PackedLinear, optimize_for_inference
from rayflow.models.prefix_sharing import SHARED_FAMILIES
from rayflow.runtime.hardware import processor_has
from tests.models.cpu.marks import IS_AVX2
from tests.training.helpers import tiny_model_of


def is_packed(model):
    return any(isinstance(module, PackedLinear) for module in model.modules())


@pytest.mark.skipif(not processor_has(torch.bfloat16), reason="this CPU has no native bfloat16")
@pytest.mark.parametrize("family", sorted(SHARED_FAMILIES - {"gpt_neox"}))
@torch.inference_mode()
def test_packing_keeps_the_hidden_states(family):
    model = tiny_model_of(family).base_model.to(torch.bfloat16).eval()
    ids = torch.arange(3, 43).view(2, 20)
    plain = model(input_ids=ids, use_cache=False).last_hidden_state.float()
    optimize_for_inference(model)
    packed = model(input_ids=ids, use_cache=False).last_hidden_state.float()
    assert is_packed(model)
    assert (packed - plain).norm() < 0.01 * plain.norm()


@pytest.mark.parametrize("family", sorted(SHARED_FAMILIES))
@torch.inference_mode()
def test_the_kernels_keep_the_hidden_states_in_float32(family):
    model, ids = tiny_model_of(family).base_model, torch.arange(3, 43).view(2, 20)
    plain = model(input_ids=ids, use_cache=False).last_hidden_state
    optimize_for_inference(model)
    torch.testing.assert_close(model(input_ids=ids, use_cache=False).last_hidden_state, plain)


def test_float32_is_packed_only_with_avx2():
    model = tiny_model_of("llama")
    optimize_for_inference(model)
    assert is_packed(model) == IS_AVX2
