import pytest
import torch

from rayflow.models.packed_weights import PackedLinear, pack_weights
from rayflow.models.prefix_sharing import SHARED_FAMILIES
from rayflow.runtime.hardware import processor_has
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
    pack_weights(model)
    packed = model(input_ids=ids, use_cache=False).last_hidden_state.float()
    assert is_packed(model)
    assert (packed - plain).norm() < 0.01 * plain.norm()


def test_float32_is_left_as_it_is():
    model = tiny_model_of("llama")
    pack_weights(model)
    assert not is_packed(model)
