"""The bytes that the norms, RoPE and SwiGLU of Qwen3-8B move for a token in bfloat16, plain and fused.

Plain operations count their inputs and outputs. Fused kernels count their buffers, as the compiler reports them.
"""

import logging

import torch
from torch._inductor import config, metrics
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from rayflow.models.fused_operations import PROBE_TOKENS, RMS_NORM, ROPE, SWIGLU, _Fused

LAYERS, HIDDEN, INNER, HEADS, WIDTH = 36, 4096, 12288, (32, 8), 128


class Traffic(TorchDispatchMode):
    total = 0

    def __torch_dispatch__(self, operator, types, args=(), kwargs=None):
        result = operator(*args, **kwargs or {})
        if not operator.is_view:
            tensors = filter(torch.is_tensor, tree_leaves((args, result)))
            self.total += sum(min(each.nbytes, each.untyped_storage().nbytes()) for each in tensors)
        return result


def add_arguments(parser):
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu")


def run(arguments):
    torch._logging.set_logs(inductor_metrics=True)  # the compiler counts only then
    logging.getLogger("torch._inductor").handlers.clear()
    config.force_disable_caches = True
    n = PROBE_TOKENS
    calls = [(2, RMS_NORM, [(n, HIDDEN), (HIDDEN,), ()]), (1, SWIGLU, [(n, INNER)] * 2)]
    calls += [(1, RMS_NORM, [(n * heads, WIDTH), (WIDTH,), ()]) for heads in HEADS]
    calls += [(1, ROPE, [(n, heads, WIDTH), (n, 1, WIDTH), (n, 1, WIDTH)]) for heads in HEADS]
    totals = torch.zeros(2, 2, dtype=torch.float64)
    for count, operation, shapes in calls:
        inputs = [torch.ones(shape, dtype=torch.bfloat16, device=arguments.device) for shape in shapes]
        leaves = [each.requires_grad_() for each in inputs[: operation.num_trained]]
        with Traffic() as plain:
            output = operation.forward(*inputs)
            forward = plain.total
            torch.autograd.grad(output, leaves, output.detach())
        torch.compiler.reset()
        metrics.reset()
        output = _Fused.apply(operation, *inputs)
        fused = metrics.num_bytes_accessed
        torch.autograd.grad(output, leaves, output.detach())
        totals += count * torch.tensor([[forward, fused], [plain.total, metrics.num_bytes_accessed]])
    scoring, training = (totals * LAYERS / n / 1e6).numpy()
    passes = {"scoring": scoring, "training": training, "training with checkpointing": training + scoring}
    return {
        name: {"plain_mb": round(plain, 1), "fused_mb": round(fused, 1), "ratio": round(fused / plain, 2)}
        for name, (plain, fused) in passes.items()
    }
