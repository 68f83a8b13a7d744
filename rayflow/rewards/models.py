"""What the rewards that hold a transformers model share: loading it safely, limits, batches."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from importlib.util import find_spec
from typing import Any, Literal

from rayflow.errors import ConfigError, MissingPackageError, ModelError
from rayflow.models.device_map import place
from rayflow.models.loading import classifier_config
from rayflow.models.resolve import check_model_folder, load_tokenizer, num_positions, read_config
from rayflow.runtime.hardware import computed_in, keep_freed_memory, torch_dtype

Dtype = Literal["auto", "float32", "bfloat16", "float16"]


_OFFSET_POSITIONS = frozenset(
    {"roberta", "xlm-roberta", "xlm-roberta-xl", "camembert", "longformer", "mpnet"}
)
"""Model types whose first two position embeddings are not for tokens."""


def load_config(model: str, kind: str) -> tuple[Any, Any]:
    """Configuration and tokenizer of a reward model, before its weights.

    Args:
        model: folder or hub id.
        kind: "classifier" or "ranker".

    Raises:
        ModelError: the folder cannot be used.
        MissingPackageError: transformers is not installed.
    """
    check_model_folder(model)
    if find_spec("transformers") is None:
        raise MissingPackageError.of("transformers", f"The {kind} reward", "train")
    config = classifier_config(model) if kind == "classifier" else read_config(model)
    return config, load_tokenizer(model)


def load_weights(load: Callable[[str, Any], Any], path: str, dtype: Dtype, device: str) -> Any:
    """The model in evaluation mode, every weight of it from the checkpoint.

    Args:
        load: `load_sequence_classifier` or `load_policy`.
        path: directory or Hub id of a model or an adapter.
        dtype: "auto" is the one the weights are stored in.
        device: "auto" takes a GPU where there is one, and all of its process's for a model that one has no room for.

    Raises:
        ModelError: it cannot be loaded, or weights are missing: transformers would draw them at random.
    """
    try:
        model = load(path, dtype if dtype == "auto" else torch_dtype(dtype))
    except (OSError, ValueError, KeyError, RuntimeError) as error:
        raise ModelError(f"Reward model '{path}' cannot be loaded: {error}") from error
    if device == "auto":
        device = str(place(model))
    else:
        model.to(device)
    if device == "cpu":
        keep_freed_memory()
    computed = computed_in(model.eval().dtype, device)
    # Not where nothing changes: rotary frequencies are float32 in a bfloat16 model, and would be rounded too.
    return model if computed == model.dtype else model.to(computed)


def stored_dtype(config: Any, dtype: Dtype) -> Any:
    """The torch dtype that `dtype` means: "auto" is the one that the configuration names, float32 if none."""
    import torch

    return (config.dtype or torch.float32) if dtype == "auto" else torch_dtype(dtype)


def checked_max_length(path: str, config: Any, tokenizer: Any, asked: int | None) -> int:
    """The limit in tokens. An explicit one may exceed the tokenizer's, which is often a leftover.

    Raises:
        ConfigError: more was asked for than the model has positions.
    """
    own = num_positions(config) or 0
    own = own - 2 * (config.model_type in _OFFSET_POSITIONS) if own > 0 else 1 << 30
    if asked is None:
        return min(own, tokenizer.model_max_length)
    # DeBERTa v2 and v3 have relative positions only, so longer inputs work.
    if asked > own and config.to_dict().get("position_biased_input", True):
        raise ConfigError(f"max_length: {asked}, but reward model '{path}' has only {own} positions.")
    return asked


def batches(lengths: Sequence[int], batch_tokens: int) -> Iterator[list[int]]:
    """Indices of similar lengths, longest first, so that a lack of memory shows in the first batch.

    Args:
        lengths: [n] tokens of each sequence.
        batch_tokens: limit of rows times longest row; a single longer sequence is a batch of its own.
    """
    order = sorted(range(len(lengths)), key=lambda i: -lengths[i])
    start = 0
    while start < len(order):
        size = max(1, batch_tokens // max(1, lengths[order[start]]))
        yield order[start : start + size]
        start += size
