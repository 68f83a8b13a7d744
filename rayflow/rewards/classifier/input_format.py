"""The input format that a sequence classifier was trained on, as far as its configuration and tokenizer show it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

from rayflow.models.chat.template import PAIR_ENCODING, POLICY_ENCODING

InputFormat = Literal["chat", "pair", "text", "response", "policy"]

DESCRIPTIONS: dict[InputFormat, str] = {
    "chat": "prompt and response as a conversation in its chat template",
    "pair": "prompt and response as a pair of texts",
    "text": "prompt and response as one text",
    "response": "the response alone",
    "policy": "the tokens that a policy reads and generates",
}

_PAIR_LABELS = frozenset({"entailment", "equivalent", "duplicate", "paraphrase"})
_PAIR_TASKS = frozenset({"mnli", "mrpc", "qnli", "qqp", "rte", "stsb", "sts-b", "wnli"})
"""GLUE's tasks with two texts, as `finetuning_task` names them."""
_CROSS_ENCODER_KEYS = frozenset({"sbert_ce_default_activation_function", "sentence_transformers"})
_SENTIMENT_LABELS = ({"positive", "negative"}, {"pos", "neg"})


@dataclass(frozen=True)
class DetectedFormat:
    """The result of `input_format: auto`.

    Attributes:
        reason: a clause that follows "because".
        alternatives: formats that the model's files do not rule out; empty if they show the format.
    """

    name: InputFormat
    reason: str
    alternatives: tuple[InputFormat, ...] = ()


def trained_by_rayflow(settings: Mapping[str, Any]) -> bool:
    """Whether a config.json is that of a classifier from `rayflow train-reward`."""
    key, value = POLICY_ENCODING
    return settings.get(key) == value


def is_decoder(config: Any) -> bool:
    """Whether a classifier attends causally and is read at its last token."""
    from transformers.models.auto.modeling_auto import (
        MODEL_FOR_CAUSAL_LM_MAPPING_NAMES,
        MODEL_FOR_MASKED_LM_MAPPING_NAMES,
    )

    # BERT and its relatives have a causal variant too, and XLNet has nothing else.
    if config.model_type in MODEL_FOR_MASKED_LM_MAPPING_NAMES or config.model_type == "xlnet":
        return False
    if config.to_dict().get("is_encoder_decoder"):
        return False
    types = {config.model_type, config.get_text_config().model_type}
    return not types.isdisjoint(MODEL_FOR_CAUSAL_LM_MAPPING_NAMES)


def detect_format(config: Any, tokenizer: Any) -> DetectedFormat:
    """The most likely format. No file of a model records it, except for those that rayflow trained."""
    settings = config.to_dict()
    labels = {str(name).lower() for name in config.id2label.values()}
    if trained_by_rayflow(settings):
        return DetectedFormat("policy", "rayflow trained it in this format")
    if PAIR_ENCODING in settings.items():
        return DetectedFormat("pair", "rayflow trained it in this format")
    # Before the chat template: a fine-tuned chat model keeps its template, whatever it was trained on.
    if any(each <= labels for each in _SENTIMENT_LABELS):
        return DetectedFormat("text", "its labels are those of a sentiment model", ("response",))
    if tokenizer.chat_template:
        return DetectedFormat("chat", "its tokenizer has a chat template")
    if _CROSS_ENCODER_KEYS & settings.keys():
        return DetectedFormat("pair", "it is a cross-encoder")
    if is_decoder(config):
        return DetectedFormat("text", "it is a decoder without a chat template", ("pair", "response"))
    if tokenizer.num_special_tokens_to_add(pair=True) <= tokenizer.num_special_tokens_to_add(pair=False):
        return DetectedFormat("text", "its tokenizer has no separator for two texts", ("response",))
    if labels & _PAIR_LABELS or settings.get("finetuning_task") in _PAIR_TASKS:
        return DetectedFormat("pair", "it was fine-tuned to compare two texts")
    if config.num_labels == 1:
        return DetectedFormat("pair", "it is an encoder with one output", ("text", "response"))
    return DetectedFormat("text", "it is an encoder with several labels", ("pair", "response"))
