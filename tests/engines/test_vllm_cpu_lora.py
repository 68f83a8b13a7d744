"""The LoRA kernels for CPUs compute what vLLM's own do, without a copy of the adapter for each token."""

import pytest
import torch

pytest.importorskip("vllm")

from vllm.lora.layers import LoRAMapping
from vllm.lora.punica_wrapper.punica_cpu import PunicaWrapperCPU

from rayflow.models.vllm.cpu_lora import SingleLoraKernels

TOKENS, HIDDEN, RANK, WIDTHS = 48, 24, 8, (24, 8, 16)


def outputs(kernels_class, lora_ids):
    """Of a fused linear layer, an embedding and a padded vocabulary head, which start from ones."""
    kernels = kernels_class(TOKENS, TOKENS, "cpu")
    kernels.update_metadata(LoRAMapping(lora_ids, lora_ids, is_prefill=True), [7], 1, 100)
    torch.manual_seed(0)
    x = torch.randn(TOKENS, HIDDEN)
    a = [torch.randn(1, 1, RANK, HIDDEN) for _ in WIDTHS]
    b = [torch.randn(1, 1, width, RANK) for width in WIDTHS]
    fused, embedded, logits = (torch.ones(TOKENS, width) for width in (sum(WIDTHS), WIDTHS[0], 20))
    kernels.add_lora_linear(fused, x, a, b, 0.5, WIDTHS)
    kernels.add_lora_embedding(embedded, torch.randn(TOKENS, RANK), b[0])
    kernels.add_lora_logits(logits, x, a[0], b[0], 0.5)
    return torch.cat([fused, embedded, logits], dim=1)


def test_the_outputs_are_vllms():
    ids = [7] * TOKENS
    torch.testing.assert_close(outputs(SingleLoraKernels, ids), outputs(PunicaWrapperCPU, ids))


def test_a_request_without_the_adapter_is_left_alone():
    mixed = outputs(SingleLoraKernels, [7] * 40 + [0] * 8)
    torch.testing.assert_close(mixed[:40], outputs(PunicaWrapperCPU, [7] * TOKENS)[:40])
    assert (mixed[40:] == 1).all()


@pytest.mark.parametrize(("kernels_class", "copies"), [(SingleLoraKernels, False), (PunicaWrapperCPU, True)])
def test_only_vllms_kernels_copy_the_adapter_for_each_token(kernels_class, copies):
    with torch.profiler.profile(profile_memory=True) as profile:
        outputs(kernels_class, [7] * TOKENS)
    largest = max(event.self_cpu_memory_usage for event in profile.events())
    assert (largest >= 4 * TOKENS * RANK * HIDDEN) == copies
