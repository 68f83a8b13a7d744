"""New weights for a running vLLM engine: when they fit, and how a CPU engine loads them.

On GPUs vLLM's own `reload_weights` does it, in place, so that CUDA graphs stay valid. On CPU every linear layer
computes with a repacked copy of its weight, and `reload_weights` leaves that copy stale in a tied `lm_head`.
"""

from __future__ import annotations

import gc
from typing import Any

WORKER_EXTENSION = "rayflow.models.vllm.reload.ModelReplacer"
REPLACE = "replace_model"
"""The method of `ModelReplacer`, for vLLM's `collective_rpc`."""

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
    """A vLLM worker extension for CPU engines in eager mode: its method runs in each worker process."""

    model_runner: Any
    vllm_config: Any
    _has_replaced_model = False

    def replace_model(self, path: str) -> None:
        """Load the model in `path` as at the engine's start, and give its layers the existing KV cache."""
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
