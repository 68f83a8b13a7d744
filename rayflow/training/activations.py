"""The activations that a decoder layer saves for the backward pass on a GPU, estimated from its config.json.

The figures follow the operations of transformers' layers in bfloat16. A test counts the saved tensors of every
supported family on the meta device, and holds the estimate above that count.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rayflow.models.encoder_decoder import text_settings
from rayflow.models.kv_cache import cache_of
from rayflow.models.resolve import num_experts


@dataclass(frozen=True)
class _Norms:
    """Bytes that a family's normalizations save, their outputs included.

    Attributes:
        hidden: per element of the hidden state, over all norms of a layer.
        heads: per element of the queries and keys, where those are normalized.
    """

    hidden: int
    heads: int = 0


# An RMSNorm saves its input in float32 and the normalized values, and the next linear layer saves its output: 8 bytes.
# Gemma, OLMo and Qwen3.5 apply the weight in float32, which makes 10.
_NORMS = {
    **dict.fromkeys(
        ("llama", "mistral", "ministral", "ministral3", "mixtral", "qwen2", "phi3", "smollm3", "glm"),
        _Norms(16),
    ),
    **dict.fromkeys(("granite", "granitemoehybrid", "seed_oss", "ernie4_5", "arcee", "gpt_neox"), _Norms(16)),
    **dict.fromkeys(("qwen3", "qwen3_moe", "glm4_moe", "apertus", "exaone4"), _Norms(16, 6)),
    **dict.fromkeys(("gemma", "gpt_oss", "cohere2"), _Norms(20)),
    **dict.fromkeys(("olmo2", "olmo3", "qwen3_5_text", "qwen3_5_moe_text", "cohere"), _Norms(20, 8)),
    "glm4": _Norms(28),
    "gemma2": _Norms(36),
    "gemma3_text": _Norms(36, 8),
    "gemma4_text": _Norms(60, 12),  # with a margin for its masked attention
}
_UNKNOWN_NORMS = _Norms(40, 8)
_MLP = {"gpt_oss": 16, "apertus": 14, "arcee": 4, "gpt_neox": 4}
"""Bytes per element of the MLP's inner width, where it is not SwiGLU's 8."""
_COPIED_OUTPUT = {"glm", "glm4", "glm4_moe", "phi3", "gpt_neox"}
"""Their rotary embedding changes the queries' memory layout, so the output of attention is saved twice."""
_CHUNK = 64
"""Tokens per chunk of the gated delta rule."""
_MARGIN = 1.02
"""For small tensors: the norms' scales, log-sum-exps, rotary tables and indices."""


@dataclass(frozen=True)
class Activations:
    """Bytes that the layers of a model save in bfloat16.

    Attributes:
        attention_layers, attention: the layers with softmax attention, and what each saves per token, MLP included.
        recurrent_layers, recurrent: the same for linear attention and Mamba, with transformers' PyTorch code.
        recurrent_fused: `recurrent` with the kernels of flash-linear-attention.
        key: per attention layer and copy of a prompt token, with prefix sharing.
        heads_per_key: query heads per key head.
        score: per attention layer, token and key position, where attention is eager.
        window: the sliding window in tokens; 0 without one.
        needs_masks: whether some heads are too wide for FlashAttention.
    """

    attention_layers: int
    attention: float
    recurrent_layers: int = 0
    recurrent: float = 0.0
    recurrent_fused: float = 0.0
    key: float = 0.0
    heads_per_key: int = 1
    score: float = 0.0
    window: int = 0
    needs_masks: bool = False

    @property
    def has_fused_kernels(self) -> bool:
        """Whether flash-linear-attention would replace some of the model's layers' code."""
        return self.recurrent_fused < self.recurrent

    @classmethod
    def of(cls, config: Mapping[str, Any]) -> Activations:
        """From the content of a config.json."""
        text = text_settings(config)

        def setting(*names: str) -> int:
            return next((text[name] for name in names if isinstance(text.get(name), int) and text[name]), 0)

        family = text.get("model_type") or config.get("model_type", "")
        hidden, heads = (
            setting("hidden_size", "n_embd", "d_model"),
            setting("num_attention_heads", "n_head") or 1,
        )
        key_heads = setting("num_key_value_heads") or heads
        width = max(setting("head_dim") or hidden // heads, setting("global_head_dim"))
        queries, keys = heads * width, key_heads * width
        norms, cache = _NORMS.get(family, _UNKNOWN_NORMS), cache_of(config)

        inner = setting("intermediate_size", "n_inner", "ffn_dim") or 4 * hidden
        per_inner = _MLP.get(family, 8 if family in _NORMS else 16)
        mlp = per_inner * inner * (2 if text.get("use_double_wide_mlp") else 1)
        if experts := num_experts(config):
            routed = setting("num_experts_per_tok", "num_experts_per_token", "top_k_experts") or experts
            expert = setting("moe_intermediate_size") or inner
            shared = setting("shared_expert_intermediate_size", "shared_intermediate_size")
            shared += setting("n_shared_experts") * expert
            # Each expert saves a copy of its input and its output, and the router its scores.
            sparse = routed * (per_inner * expert + 4 * hidden + 64) + 8 * shared + 6 * hidden + 8 * experts
            has_dense = setting("first_k_dense_replace") or text.get("mlp_only_layers")
            mlp = sparse + mlp if text.get("enable_moe_block") else max(sparse, mlp if has_dense else 0)
        else:
            mlp = max(mlp, 8 * setting("shared_intermediate_size"))
        rest = norms.hidden * hidden + mlp + 16 * setting("hidden_size_per_layer_input")

        per_head = norms.heads if text.get("use_qk_norm", True) else 0
        attention = (6 if family in _COPIED_OUTPUT else 4) * queries + 4 * keys + per_head * (queries + keys)
        recurrent = fused = 0.0
        if value_heads := setting("linear_num_value_heads"):
            attention += 10 * queries  # Qwen3.5 gates the output of attention
            key_width, value_width = setting("linear_key_head_dim"), setting("linear_value_head_dim")
            mixed = 2 * setting("linear_num_key_heads") * key_width + value_heads * value_width
            around = 6 * mixed + 20 * value_heads * value_width  # the convolution, and the gated norm
            fused = around + value_heads * (4 * key_width + 2 * value_width + 4 * _CHUNK)
            state = key_width * value_width / _CHUNK
            recurrent = around + 4 * value_heads * (11 * key_width + 4 * value_width + 5 * _CHUNK + state)
        elif mamba_heads := setting("mamba_n_heads", "mamba_num_heads"):
            state = setting("mamba_d_state", "ssm_state_size")
            chunk, head = (
                setting("mamba_chunk_size", "chunk_size") or 256,
                setting("mamba_d_head", "mamba_head_dim"),
            )
            recurrent = fused = (
                4 * mamba_heads * (16 * head + 4 * state + 5 * chunk + 3 * head * state / chunk)
            )

        recurrent_layers = cache.recurrent_layers if cache else 0
        is_eager = bool(text.get("attn_logit_softcapping")) or family == "gpt_oss"
        is_eager |= "relative_attention_num_buckets" in text  # T5's position bias is as large as the scores
        return cls(
            attention_layers=setting("num_hidden_layers", "n_layer") - recurrent_layers,
            attention=_MARGIN * (rest + attention + (4 * queries if is_eager else 0)),
            recurrent_layers=recurrent_layers,
            recurrent=_MARGIN * (rest + recurrent) if recurrent_layers else 0.0,
            recurrent_fused=_MARGIN * (rest + fused) if recurrent_layers else 0.0,
            key=4 * keys,
            heads_per_key=heads // key_heads,
            score=(3 if family == "gpt_oss" else 8) * heads if is_eager else 0,
            window=cache.window if cache and cache.sliding_layers else 0,
            needs_masks=width > 256,
        )

    def per_layer(
        self,
        tokens: int,
        longest: int,
        copies: int,
        shared: bool,
        is_float32: bool,
        is_fused: bool,
        on_cpu: bool,
    ) -> tuple[float, float]:
        """Bytes that one attention layer and one recurrent layer save in a pass.

        Args:
            tokens: of the pass.
            longest: tokens of its longest prompt with one response.
            copies: see `PassSizes.prompt_copies`.
            shared: whether prefix sharing is used.
            is_float32: whether the model computes in float32 instead of bfloat16.
            is_fused: whether flash-linear-attention is installed.
            on_cpu: whether a CPU computes, whose attention takes any dtype but no sliding window.
        """
        token = self.attention + self.score * longest
        is_masked = 0 < self.window < longest if on_cpu else is_float32 or self.needs_masks
        if shared and is_masked:  # `attention.masked` pads, and saves a mask for each block
            token += 2 * self.heads_per_key * longest + self.key * (1 + self.heads_per_key)
        elif not shared and (is_float32 or self.needs_masks or 0 < self.window <= longest):
            token += (
                2 * longest + self.key * self.heads_per_key
            )  # a mask, and keys repeated for every query head
        scale = 2 if is_float32 else 1
        recurrent = self.recurrent_fused if is_fused else self.recurrent
        return scale * (tokens * token + copies * self.key), scale * tokens * recurrent
