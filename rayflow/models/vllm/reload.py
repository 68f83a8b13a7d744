"""New weights for a running vLLM engine: when they fit, and how its workers load them.

On GPUs vLLM's own `reload_weights` does it, in place, so that CUDA graphs stay valid. On CPU every linear layer
computes with a repacked copy of its weight, and `reload_weights` leaves that copy stale in a tied `lm_head`.
"""

from __future__ import annotations

import gc
from typing import Any

WORKER_EXTENSION = "rayflow.models.vllm.reload.ModelReplacer"
REPLACE, RELOAD = "replace_model", "reload_all_weights"
"""The methods of `ModelReplacer`, for vLLM's `collective_rpc`."""

_SET_BY_THE_RUNNER = ("kv_cache", "isa")
"""Attributes that an attention layer gets after loading: its cache, and the instruction set of its kernel."""
_NOT_IN_THE_FORWARD_PASS = frozenset(
    {"_name_or_path", "_commit_hash", "transformers_version", "transformers.js_config", "use_cache"}
    | {"dtype", "torch_dtype", "bos_token_id", "eos_token_id", "pad_token_id"}
)


def architecture(model_config: Any) -> dict[str, Any]:
    """What two models must have in common for one engine to serve both, from vLLM's ModelConfig."""
    return {"config": _computed_with(model_config.hf_config.to_dict()), "dtype": model_config.dtype}


def _computed_with(config: dict[str, Any]) -> dict[str, Any]:
    return {
        name: _computed_with(value) if isinstance(value, dict) else value
        for name, value in config.items()
        if name not in _NOT_IN_THE_FORWARD_PASS and value is not None
    }


class ModelReplacer:
    """A vLLM worker extension: its methods run in each worker process."""

    model_runner: Any
    vllm_config: Any
    _has_replaced_model = False

    def reload_all_weights(self, path: str) -> None:
        """On a GPU. vLLM only logs a layer that it has not loaded, so the former weights become NaN first.

        Raises:
            RuntimeError: some still are.
        """
        import torch

        def weights() -> dict[str, Any]:
            parameters = self.model_runner.get_model().named_parameters()
            # Single numbers are the scales of an attention layer, which few checkpoints have.
            return {name: each for name, each in parameters if each.is_floating_point() and each.numel() > 1}

        with torch.inference_mode():
            for weight in weights().values():
                weight.data.fill_(torch.nan)
        self.reload_weights(weights_path=path)  # type: ignore[attr-defined]
        if stale := [name for name, weight in weights().items() if weight.data.max().isnan()]:
            raise RuntimeError(f"{len(stale)} of its weights were not reloaded, such as {stale[0]}")

    def replace_model(self, path: str) -> None:
        """On CPU, in eager mode: load the model as at the engine's start, and give its layers the existing KV cache."""
        from vllm.config import set_current_vllm_config

        config, runner = self.vllm_config, self.model_runner
        layers = config.compilation_config.static_forward_context
        bound = {
            name: {key: vars(layer)[key] for key in _SET_BY_THE_RUNNER if key in vars(layer)}
            for name, layer in layers.items()
        }
        layers.clear()
        config.compilation_config.static_all_moe_layers.clear()
        runner.model = None
        if not self._has_replaced_model:
            gc.unfreeze()  # vLLM has frozen the first model, whose parameters are in reference cycles
        gc.collect()
        if not self._has_replaced_model:
            gc.freeze()  # before the new model is loaded, so that the next collection visits little else
        self._has_replaced_model = True
        config.model_config.model, config.model_config.revision = path, None
        with set_current_vllm_config(config):
            runner.load_model()
        for name, attributes in bound.items():
            vars(layers[name]).update(attributes)
