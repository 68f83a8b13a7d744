"""Load a PEFT adapter into a transformers model, so that every tensor is used and no layer keeps random values.

The same code runs on the meta device, with the shapes from the safetensors header, to check an adapter in a dry run.

The adapter may have been saved from the multimodal or the text-only class, from transformers 4, or under
`torch.compile`, DDP or FSDP. Two tensors for one parameter are an error. Tensors for an image encoder that the loaded
class lacks are skipped.

`modules_to_save`, `trainable_token_indices` and saved embeddings are loaded. The embeddings are resized if the
adapter contains every new row. An adapter without tokenizer files uses its base model's tokenizer.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from rayflow.errors import MissingPackageError, ModelError
from rayflow.models.adapter_names import PEFT_PREFIX, NameMap, bare_name, map_names, split_name, unwrapped
from rayflow.models.checkpoint import TOWER
from rayflow.models.resolve import ADAPTER, ADAPTER_WEIGHTS, adapter_config, adapter_tensors, base_of, fetched

if TYPE_CHECKING:
    import torch

_FROZEN_KEYS: WeakKeyDictionary[Any, dict[str, str]] = WeakKeyDictionary()
"""For each model with a loaded adapter: the file's key for every frozen base weight that the adapter replaced."""


def import_peft() -> Any:
    """The peft package.

    Raises:
        MissingPackageError: it is not installed.
    """
    try:
        import peft
    except ImportError as error:
        raise MissingPackageError.of("peft", "An adapter", "train") from error
    return peft


def load_adapter(model: Any, adapter: str, trainable: bool = False) -> Any:
    """Inject an adapter into its base model, in place.

    Args:
        model: from transformers. On the meta device only the header of the adapter's file is read.
        adapter: directory or Hub id.
        trainable: whether the adapter's parameters get gradients.

    Returns:
        PEFT's tuner around the model, whose `merge_and_unload` gives a plain model.

    Raises:
        ModelError: the adapter does not fit the model, or its file lacks tensors or has unknown ones.
    """
    peft = import_peft()
    stored = _read_tensors(adapter, on_meta=model.device.type == "meta")
    modules = {name for name, _ in model.named_modules() if name}
    names = map_names(adapter, stored, modules)
    tensors = {name: stored[key] for name, key in names.keys.items()}
    if not tensors:
        raise _incomplete(adapter, "has no weights for the language model")
    try:
        config = peft.PeftConfig.from_peft_type(**adapter_config(adapter))
        tuner_class = peft.PEFT_TYPE_TO_TUNER_MAPPING[config.peft_type]
        if config.is_prompt_learning or config.is_adaption_prompt or tuner_class.uses_shared_state:
            raise ModelError(
                f"Adapter '{adapter}' is of type {config.peft_type.value}, which cannot be injected into a model. "
                "Use a LoRA adapter or a full model."
            )
        config.inference_mode = not trainable
        if isinstance(config, peft.LoraConfig):
            if names.moved or names.skipped:
                _retarget(config, names, modules)
            if model.device.type == "meta":
                config.init_lora_weights = True  # PiSSA and LoftQ would compute with the weights
        _fit_embeddings(model, adapter, tensors)
        base_parameters = set(model.parameters())
        tuner = tuner_class(model, config, adapter_name="default")
    except (KeyError, TypeError, ValueError) as error:
        raise _misfit(adapter, f"PEFT cannot apply its {ADAPTER}: {error}") from error
    model._hf_peft_config_loaded = (
        True  # as after transformers' own `load_adapter`: saving writes the adapter alone
    )
    _set_tensors(model, adapter, tensors, base_parameters)
    _FROZEN_KEYS[model] = {
        name: names.keys[name]
        for name, parameter in model.named_parameters(remove_duplicate=False)
        if name in tensors and parameter in base_parameters and not parameter.requires_grad
    }
    if trainable and not all(".lora_" in name for name in tensors):
        model.get_adapter_state_dict = partial(_trained_tensors, model)
    model.eval()
    return tuner


def _trained_tensors(
    model: Any, state_dict: dict[str, torch.Tensor] | None = None
) -> dict[str, torch.Tensor]:
    """What `save_pretrained` writes of an adapter with whole modules; `frozen_tensors` has the rest.

    PEFT would list resized or tied embeddings under two names, and transformers refuses to save shared tensors.
    """
    state = import_peft().get_peft_model_state_dict(model, state_dict, save_embedding_layers=False)
    return {name: tensor.clone() for name, tensor in state.items()}


def frozen_tensors(model: Any, adapter: str) -> dict[str, torch.Tensor]:
    """The base weights that `adapter` replaced in `model`, by PEFT's names, to be saved again with it."""
    from safetensors import safe_open

    if not (keys := _FROZEN_KEYS.get(model)):
        return {}
    with safe_open(Path(fetched(adapter), ADAPTER_WEIGHTS), "pt") as file:
        return {PEFT_PREFIX + name: file.get_tensor(key).clone() for name, key in keys.items()}


def _read_tensors(adapter: str, on_meta: bool) -> dict[str, torch.Tensor]:
    import torch
    from safetensors import SafetensorError
    from safetensors.torch import load_file

    if on_meta:
        return {key: torch.empty(each.shape, device="meta") for key, each in adapter_tensors(adapter).items()}
    try:
        return load_file(Path(fetched(adapter), ADAPTER_WEIGHTS))
    except (OSError, SafetensorError) as error:
        raise ModelError(f"The {ADAPTER_WEIGHTS} of adapter '{adapter}' cannot be read: {error}") from error


def _retarget(config: Any, names: NameMap, modules: set[str]) -> None:
    """Rewrite a LoRA configuration that names the modules of another class."""
    from peft.tuners.tuners_utils import check_target_module_exists
    from peft.utils.other import get_pattern_key

    stored = {
        module: names.moved.get(module, module)
        for module, leaf in map(split_name, names.keys)
        if leaf.startswith("lora_") and module in modules
    }
    # A decoder module that the configuration targets stays a target without tensors, so that it is reported.
    prefixes = {name.removesuffix(bare_name(module)) for module, name in stored.items()}
    targets = set(stored) | {
        module
        for module in modules
        if not TOWER.search(module)
        and config.target_modules is not None
        and any(check_target_module_exists(config, prefix + bare_name(module)) for prefix in prefixes)
    }
    for pattern in (config.rank_pattern, config.alpha_pattern):
        keys = {module: get_pattern_key(list(pattern), name) for module, name in stored.items()}
        values = {re.escape(module): pattern[key] for module, key in keys.items() if key in pattern}
        pattern.clear()
        pattern.update(values)
    if config.modules_to_save:
        renamed = {old: new for new, old in names.moved.items()}
        config.modules_to_save = [renamed.get(name, name) for name in config.modules_to_save]
    config.target_modules, config.exclude_modules = targets, None
    config.layers_to_transform = config.layers_pattern = None


def _fit_embeddings(model: Any, adapter: str, tensors: Mapping[str, torch.Tensor]) -> None:
    """Give the embeddings the size that they had in the adapter's training, if the adapter has every new row."""
    import torch

    settings = adapter_config(adapter)
    layers = [model.get_input_embeddings(), model.get_output_embeddings()]
    names = [name for name, module in model.named_modules() if module in layers]
    saved = {
        name: tensor
        for name, tensor in tensors.items()
        if split_name(name)[0] in names
        and name.endswith(".weight")
        and ".lora_" not in name
        and tensor.dim() == 2
    }
    # A module of modules_to_save is a copy, which a tied layer does not read.
    copies = {
        f"{name}.weight" for name in names if name.endswith(tuple(settings.get("modules_to_save") or ()))
    }
    originals = [tensor for name, tensor in saved.items() if name not in copies]
    is_tied = layers[1] is not None and layers[0].weight is layers[1].weight
    if is_tied and len(originals) == 2 and not originals[0].is_meta and not torch.equal(*originals):
        layers[1].weight = torch.nn.Parameter(layers[1].weight.detach().clone())
        untie(model)
        is_tied = False
    indices = settings.get("trainable_token_indices") or []
    trained = {i for each in indices.values() for i in each} if isinstance(indices, dict) else set(indices)
    rows = layers[0].weight.shape[0]
    wanted = max((len(tensor) for tensor in saved.values()), default=max(rows, max(trained, default=0) + 1))
    if wanted in (rows, 0):
        return
    filled = {split_name(name)[0] for name in saved}
    if has_new_tokens := trained >= set(range(rows, wanted)):
        filled |= {module for module, leaf in map(split_name, tensors) if leaf.startswith("token_adapter.")}
    if is_tied and (originals or has_new_tokens):
        filled = set(names)
    if wanted > rows and (empty := set(names) - filled):
        raise ModelError(
            f"Adapter '{adapter}' was trained with {wanted} token embeddings, and its base model has {rows}. It "
            f"lacks the new rows of {min(empty)}, which would be randomly initialized. Save it again with "
            "save_embedding_layers=True."
        )
    model.resize_token_embeddings(wanted, mean_resizing=False)


def untie(model: Any) -> None:
    """Record in a model's configuration that its output layer is not its input embedding."""
    model.config.tie_word_embeddings = model.config.get_text_config().tie_word_embeddings = False


def _set_tensors(
    model: Any, adapter: str, tensors: Mapping[str, torch.Tensor], base_parameters: set[Any]
) -> None:
    # PEFT converts older layouts of LoRA tensors by their prefixed names, and looks up all others without the prefix.
    state = {PEFT_PREFIX + name if ".lora_" in name else name: tensor for name, tensor in tensors.items()}
    try:
        result = import_peft().set_peft_model_state_dict(model, state)
    except KeyError as error:
        raise _incomplete(adapter, f"lacks the weight {error.args[0]}") from error
    except (RuntimeError, ValueError) as error:
        shapes = re.search(r"size mismatch for (\S+): .*?(\[.*?\]).*?(\[.*?\])", str(error))
        if shapes is None:
            raise _misfit(adapter, str(error)) from error
        name, stored, expected = unwrapped(shapes[1]), shapes[2], shapes[3]
        if re.search(r"\b0\b", stored):
            raise _incomplete(adapter, f"has an empty weight, {name}") from error
        raise _misfit(
            adapter, f"its weight {name} has the shape {stored}, and {expected} is needed"
        ) from error
    parameters, absent = dict(model.named_parameters(remove_duplicate=False)), set(result.missing_keys)
    # A tied head shares its trainable tokens with the embeddings. PEFT saves them for both and loads them once.
    shared = {unwrapped(name) for name in parameters if ".trainable_tokens_delta" in name}
    if unused := set(result.unexpected_keys) - shared:
        count, first = len(unused), unwrapped(min(unused))
        raise _misfit(adapter, f"{count} of its weights, such as {first}, match no target module")
    has_values = base_parameters | {parameter for name, parameter in parameters.items() if name not in absent}
    if missing := [name for name, parameter in parameters.items() if parameter not in has_values]:
        raise _incomplete(adapter, f"lacks {len(missing)} of its weights, such as {unwrapped(missing[0])}")


def _incomplete(adapter: str, finding: str) -> ModelError:
    return ModelError(
        f"Adapter '{adapter}' {finding}. Save it again with PEFT's save_pretrained; under ZeRO-3 or FSDP, gather the "
        "weights first."
    )


def _misfit(adapter: str, finding: str) -> ModelError:
    return ModelError(
        f"Adapter '{adapter}' does not match its base model '{base_of(adapter)}': {finding.rstrip('.')}. Check "
        f"base_model_name_or_path, target_modules and r in its {ADAPTER}."
    )
