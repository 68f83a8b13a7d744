"""What a model keeps for each sequence while it decodes, by its config.json."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from typing import Any

from rayflow.models.encoder_decoder import text_settings
from rayflow.models.resolve import config_path
from rayflow.storage.files import read_json

_RECURRENT = {"linear_attention", "mamba", "M"}
_WITHOUT_CACHE = {"-", "E", "conv", "mlp", "moe"}


@dataclass(frozen=True)
class KvCache:
    """The shape of a model's cache.

    Attributes:
        full_layers, sliding_layers: attention layers that keep all tokens, and the last `window` of them.
        values: that one of these layers keeps of a token: keys and values of all heads.
        heads: key-value heads, the most GPUs that tensor parallelism can split the cache over.
        recurrent_layers: of linear attention or Mamba, which keep `state_bytes` each, however long the sequence is.
    """

    full_layers: int
    values: int
    heads: int = 1
    sliding_layers: int = 0
    window: int = 0
    recurrent_layers: int = 0
    state_bytes: int = 0

    def attention_bytes(self, tokens: float, width: int = 2) -> float:
        """Of so many tokens of one sequence, at `width` bytes for a value."""
        return (
            width * self.values * (self.full_layers * tokens + self.sliding_layers * min(tokens, self.window))
        )

    @property
    def recurrent_bytes(self) -> int:
        """Of one sequence."""
        return self.recurrent_layers * self.state_bytes


@cache
def kv_cache(model: str) -> KvCache | None:
    """Of a model or an adapter's base; None where its config.json cannot be had, or names no layers."""
    path = config_path(model)
    return None if path is None else cache_of(read_json(path))


def cache_of(config: Mapping[str, Any]) -> KvCache | None:
    """From the content of a config.json."""
    text = text_settings(config)

    def setting(*names: str) -> int:
        return next((text[name] for name in names if isinstance(text.get(name), int) and text[name]), 0)

    kinds = _layer_kinds(text, setting("num_hidden_layers", "n_layer"))
    queries, hidden = setting("num_attention_heads", "n_head"), setting("hidden_size", "n_embd", "d_model")
    if not kinds or not queries:
        return None
    heads = setting("num_key_value_heads") or queries
    values = 2 * heads * (setting("head_dim") or hidden // queries)
    if latent := setting("kv_lora_rank"):  # multi-head latent attention: one compressed vector for all heads
        heads, values = 1, latent + setting("qk_rope_head_dim")
    # Gated DeltaNet, or else Mamba-2.
    state = (
        setting("linear_num_value_heads") * setting("linear_key_head_dim") * setting("linear_value_head_dim")
    )
    state = state or (
        setting("mamba_n_heads", "mamba_num_heads")
        * setting("mamba_d_head", "mamba_head_dim")
        * setting("mamba_d_state", "ssm_state_size")
    )
    recurrent, sliding = sum(kind in _RECURRENT for kind in kinds), kinds.count("sliding_attention")
    return KvCache(
        full_layers=sum(kind not in _WITHOUT_CACHE for kind in kinds) - recurrent - sliding,
        values=values,
        heads=heads,
        sliding_layers=sliding,
        window=setting("sliding_window"),
        recurrent_layers=recurrent,
        state_bytes=state * (4 if text.get("mamba_ssm_dtype") == "float32" else 2),
    )


def _layer_kinds(text: Mapping[str, Any], layers: int) -> list[str]:
    """As `layer_types` has them, which older files leave to a pattern."""
    if named := text.get("layer_types") or text.get("hybrid_override_pattern"):
        return list(named)
    is_sliding = bool(text.get("sliding_window")) and text.get("use_sliding_window", True)
    if period := text.get("full_attention_interval"):
        other = "linear_attention"
    elif is_sliding:
        by_family = {"gemma2": 2, "gemma3_text": 6}.get(text.get("model_type", ""), layers + 1)
        other, period = "sliding_attention", text.get("sliding_window_pattern") or by_family
    else:
        return ["full_attention"] * layers
    if isinstance(period, str):  # "LLLG"
        period = len(period)
    return [other if (layer + 1) % period else "full_attention" for layer in range(layers)]
