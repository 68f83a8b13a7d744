"""One entry in vLLM's compile cache for all models of a search, which differ only in their weights."""

from __future__ import annotations

import copy

from vllm.config import ModelConfig


class PathFreeModelConfig(ModelConfig):
    """vLLM's hash covers the model's path, although the compiled graph takes the weights as inputs."""

    def compute_hash(self) -> str:
        unnamed = copy.copy(self)
        unnamed.model = ""
        return ModelConfig.compute_hash(unnamed)


def share_compile_cache(config: ModelConfig) -> None:
    """Not where files other than config.json may shape the graph."""
    if not (config.enforce_eager or config.quantization or config.trust_remote_code):
        config.__class__ = PathFreeModelConfig  # the engine's processes get it by pickle
