import torch
from transformers.models.llama.modeling_llama import LlamaRMSNorm

from rayflow.models.cpu.rms_norm import rms_norm, supports
from tests.models.cpu.marks import each_dtype, needs_x86


@needs_x86
@each_dtype
@torch.no_grad()
def test_it_equals_transformers(dtype):
    generator, norm = torch.Generator().manual_seed(0), LlamaRMSNorm(576).to(dtype)
    norm.weight.normal_(generator=generator)
    states = torch.randn(3, 201, 576, generator=generator).to(dtype).transpose(0, 1)
    states[0], states[1, :, 7] = 0, 30_000
    assert supports(states, norm.weight) and not supports(states[..., :40], norm.weight[:40])
    found = rms_norm(states, norm.weight, norm.variance_epsilon)
    torch.testing.assert_close(found, norm(states))
    assert dtype == torch.float32 or (found != norm(states)).float().mean() < 1e-3
