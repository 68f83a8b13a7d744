"""The check that a running vLLM engine applies its adapter. Imports no vllm.

vLLM samples from the base model without a warning where it cannot place an adapter's weights.

So the engine gives vLLM a temporary copy with the base checkpoint's module names where they differ. Before the first
sample, every module must be applied, and the adapter must change the log-probabilities unless its B matrices are
zero. `vllm serve --enable-lora` does neither: it ignores an adapter of Qwen3.5, refuses one of GLM-4, and applies
only part of one for Gemma 4 with `attention_k_eq_v`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rayflow.errors import ModelError

WORKER_EXTENSION = "rayflow.models.vllm.adapter_check.AdapterInspector"
INSPECTION = "inspect_adapter"
"""The method of `AdapterInspector`, for vLLM's `collective_rpc`."""

_VISIBLE_CHANGE = 1e-4
"""A smaller change of every weight may be rounded away in bfloat16, and leave the log-probabilities as they are."""


class AdapterInspector:
    """A vLLM worker extension: its method runs in each worker process."""

    model_runner: Any

    def inspect_adapter(self, lora_id: int) -> dict[str, Any]:
        """What became of a loaded adapter.

        Returns:
            "ignored": its modules that this worker's model does not have, except those whose B is all zero.
            "change": about the most that it changes a weight.
            Empty if this version of vLLM keeps its adapters elsewhere.
        """
        try:
            manager = self.model_runner.lora_manager._adapter_manager
            changes = {name: _change(lora) for name, lora in manager.get_adapter(lora_id).loras.items()}
            modules = manager.modules
        except (AttributeError, TypeError):
            return {}
        # The weights of experts stay listed under their stored names after vLLM has fused them.
        ignored = [name for name in changes if name not in modules and ".experts" not in name]
        return {"ignored": [name for name in ignored if changes[name]], "change": max(changes.values())}


def _change(lora: Any) -> float:
    """vLLM has multiplied B by the scaling. A fused module has a list of each matrix, with None for absent parts."""
    pairs = zip(lora.lora_a, lora.lora_b, strict=True) if lora.is_packed else [(lora.lora_a, lora.lora_b)]
    sizes = (float(a.abs().max()) * float(b.abs().max()) for a, b in pairs if a is not None and b is not None)
    return max(sizes, default=0.0)


def check_applied(adapter: str, inspections: Sequence[dict[str, Any]], outputs_differ: bool) -> None:
    """Refuse an adapter that the engine does not apply in full. One that changes nothing, as before training, passes.

    Args:
        adapter: its directory or Hub id.
        inspections: the result of `AdapterInspector.inspect_adapter` on each worker.
        outputs_differ: whether a prompt's log-probabilities with the adapter differ from those without it.

    Raises:
        ModelError: with what to do instead.
    """
    # With pipeline parallelism each worker has only some of the layers.
    if ignored := set.intersection(*(set(each["ignored"]) for each in inspections)):
        finding = f"it has no layer for {len(ignored)} of the adapter's modules, such as {min(ignored)}"
    elif not outputs_differ and max(each["change"] for each in inspections) > _VISIBLE_CHANGE:
        finding = "its log-probabilities are the same with and without the adapter"
    else:
        return
    raise ModelError(
        f"vLLM does not apply adapter '{adapter}': {finding}. Merge it into its base model (rayflow merge), or sample "
        "with the engine transformers."
    )
