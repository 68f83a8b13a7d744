"""Checks that the checkpoints of pending stages will load, from their safetensors headers and the meta device.

Every run does this when it starts. The only weights downloaded are those of an adapter on the Hub. Workers that load
a model with transformers repeat the checks, and only they check if the driver has no PyTorch or cannot reach the Hub.
A model that only vLLM loads is not checked if it is quantized or has custom code.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple

from rayflow.errors import ModelError
from rayflow.models.checkpoint import checkpoint_tensors
from rayflow.models.loading import Role, check_one_label, is_encoder, meta_model
from rayflow.models.quantization import check_quantization, quantization_config
from rayflow.models.resolve import (
    adapter_config,
    base_of,
    config_path,
    conversion_call,
    hub_files,
    is_hub_id,
    model_digest,
    resolve_model,
)
from rayflow.models.vocabulary import check_vocabulary
from rayflow.pipeline.stages.base import Stage
from rayflow.pipeline.stages.encode import EncodeStage
from rayflow.pipeline.stages.reference import LogprobStage, ReferenceStage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.train import TrainStage
from rayflow.storage.files import read_json
from rayflow.training.adapters import add_adapter, is_adapted
from rayflow.training.options import AdapterOptions, Objective

_TRAINED_AS: dict[Objective, Role] = {
    "policy": "language_model",
    "reward": "new_classifier",
    "ranker": "new_ranker",
}


class _Use(NamedTuple):
    """How a stage loads a model.

    Attributes:
        is_own_loader: `models.loading` reads it. vLLM and plugins also read checkpoints that transformers does not.
        adapter: the JSON of the `AdapterOptions` that training adds to it.
    """

    model: str
    role: Role
    is_own_loader: bool
    adapter: str | None = None


def check_weights(stages: Iterable[Stage]) -> None:
    """Refuse a model whose tensors, adapter or tokenizer do not fit it. Without PyTorch here, the workers do.

    Raises:
        ModelError: names the tensor or token, and what to do.
    """
    for use in dict.fromkeys(use for stage in stages for use in _uses(stage)):
        packages = ["torch", "transformers", "accelerate"]
        packages += ["peft"] if use.adapter or base_of(use.model) else []
        if _config_of(use.model) and all(map(find_spec, packages)):
            _check(use, model_digest(use.model))


def _uses(stage: Stage) -> Iterator[_Use]:
    if isinstance(stage, SampleStage):
        if stage.models:
            yield from _sampler_uses(resolve_model(stage.model), stage.engine_options.kind)
    elif isinstance(stage, ReferenceStage | LogprobStage):
        yield from (_Use(resolve_model(model), "language_model", True) for model in stage.models)
    elif isinstance(stage, TrainStage):
        adapter = stage.options.adapter
        role = _TRAINED_AS[stage.objective]
        yield _Use(resolve_model(stage.model), role, True, adapter.model_dump_json() if adapter else None)
    elif not isinstance(stage, EncodeStage) and (resources := stage.resources()) is not None:
        for model in map(resolve_model, resources.models):
            architecture = (_config_of(model).get("architectures") or [""])[0]
            is_head_saved = adapter_config(model).get("task_type") == "SEQ_CLS"
            if is_head_saved or architecture.endswith("ForSequenceClassification"):
                yield _Use(model, "classifier", False)
            elif architecture.endswith("ForCausalLM") and base_of(model) is None:
                yield _Use(model, "language_model", False)


def _sampler_uses(model: str, engine: str) -> Iterator[_Use]:
    if engine == "vllm":
        _check_tied_head(model)
        if quantization_config(model).get("quant_method") == "mlx":
            check_quantization(model, for_training=False)
        yield _Use(model, "language_model", False)
    elif engine == "transformers" and "auto_map" not in _config_of(model):
        check_quantization(model, for_training=False)
        yield _Use(model, "language_model", True)


def _config_of(model: str) -> dict[str, Any]:
    path = config_path(model)
    return {} if path is None else read_json(path)


@lru_cache(maxsize=64)
def _check(use: _Use, digest: str) -> None:
    """A model that passed is not checked again in this process while its `digest` stays."""
    model = use.model
    if use.is_own_loader:
        _check_has_checkpoint(base_of(model) or model)
    elif not _is_plain(model, use.role):
        return
    if use.role == "new_classifier":
        _check_reward_start(model)
        return
    if (loaded := meta_model(model, use.role)) is None:
        return
    check_vocabulary(model, loaded.get_input_embeddings().weight.shape[0])
    if use.adapter is not None and not is_adapted(loaded):
        add_adapter(loaded, model, AdapterOptions.model_validate_json(use.adapter), seed=0)


def _check_reward_start(model: str) -> None:
    """Refuse a model that a reward model cannot be trained from. That training resizes the embeddings itself."""
    from transformers.models.auto.modeling_auto import MODEL_FOR_SEQUENCE_CLASSIFICATION_MAPPING_NAMES

    check_one_label(model)
    model_type, loaded = _config_of(model).get("model_type"), meta_model(model, "new_classifier")
    has_class = model_type in MODEL_FOR_SEQUENCE_CLASSIFICATION_MAPPING_NAMES
    has_head = loaded is None or is_encoder(loaded.config) or "score.weight" in loaded.state_dict()
    if not (has_class and has_head):
        raise ModelError(
            f"Model '{model}' ({model_type}) cannot become a reward model: it needs an encoder, or a decoder-only "
            "language model for which transformers has a sequence classifier with one linear head, 'score'."
        )


def _is_plain(model: str, role: Role) -> bool:
    """Whether every loader reads a model as transformers' own class does."""
    from transformers.models.auto import modeling_auto as auto

    config = _config_of(model)
    if role == "classifier":
        known = {*auto.MODEL_FOR_SEQUENCE_CLASSIFICATION_MAPPING_NAMES}
    else:
        known = {*auto.MODEL_FOR_CAUSAL_LM_MAPPING_NAMES, *auto.MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING_NAMES}
    return config.get("model_type") in known and "auto_map" not in config and not quantization_config(model)


def _check_has_checkpoint(model: str) -> None:
    if checkpoint_tensors(model):
        return
    if not is_hub_id(model):
        raise ModelError(
            f"Model '{model}' has neither model.safetensors nor model.safetensors.index.json with tensors in "
            "it, which transformers requires. Copy the complete model again, or rename its weights file."
        )
    if (files := hub_files(model)) is not None and not any(name.endswith(".safetensors") for name in files):
        raise ModelError(
            f"Model '{model}' has no safetensors weights on the Hub. Convert it once: "
            f"{conversion_call(_config_of(model))}, and save its tokenizer there too."
        )


def _check_tied_head(model: str) -> None:
    """Refuse tied embeddings beside a head of other values: vLLM would drop the head, and transformers uses it."""
    config, directory = _config_of(model), Path(resolve_model(base_of(model) or model))
    if not (config.get("text_config") or {}).get("tie_word_embeddings", config.get("tie_word_embeddings")):
        return
    if not directory.is_dir() or find_spec("torch") is None:
        return
    ends = ("lm_head.weight", "embed_tokens.weight")
    names = [name for name in checkpoint_tensors(str(directory)) if name.endswith(ends)]
    if len(names) != 2 or not any(name.endswith(ends[0]) for name in names):
        return
    from safetensors import safe_open

    rows = []
    for path in directory.glob("model*.safetensors"):
        with safe_open(path, "pt") as file:
            rows += [file.get_slice(name)[:256].float() for name in set(names) & set(file.keys())]
    if len(rows) == 2 and not rows[0].equal(rows[1]):
        raise ModelError(
            f"The config.json of '{directory}' ties lm_head to the embeddings, and its checkpoint has an "
            "lm_head with different values, which vLLM would ignore. Set tie_word_embeddings to false there."
        )
