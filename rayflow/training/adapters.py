"""Adapters: two narrow matrices beside each linear layer are trained, and the model's own weights stay (LoRA, DoRA).

The layers are PEFT's, put into the transformers model where its linear layers were. So what reads the model goes on as
before, prompts that are shared among them. At the start an adapter adds nothing: the policy is its reference.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from rayflow.core.seeds import derive
from rayflow.errors import ModelError
from rayflow.models.adapter_loading import import_peft
from rayflow.models.resolve import adapter_config, base_of, hub_identity, is_hub_id, num_experts

if TYPE_CHECKING:
    from torch import nn

    from rayflow.training.options import AdapterOptions


def is_adapted(model: Any) -> bool:
    """Whether a model has an adapter, so that only this is trained and saved."""
    return bool(getattr(model, "_hf_peft_config_loaded", False))


def check_start(source: str, options: AdapterOptions | None, config: Mapping[str, Any]) -> None:
    """Refuse a model that a training cannot start from with this adapter, or with none.

    Args:
        source: its folder or hub id.
        options: of the adapter that is trained; None: all weights are.
        config: the model's configuration, as far as it is known.

    Raises:
        ModelError: it is an adapter, and all weights are to be trained, or one with other settings; or it is a mixture
            of experts, whose weights are no linear layers.
    """
    if base_of(source) is not None:
        _check_goes_on(source, options)
    if options is not None and config.get("is_encoder_decoder"):
        raise ModelError(
            f"train.adapter is not supported for '{source}', which is an encoder-decoder. Use full fine-tuning "
            "(train.adapter: null)."
        )
    if options is not None and num_experts(config):
        raise ModelError(
            f"train.adapter cannot adapt the experts of '{source}', which hold most of its weights. Use full "
            "fine-tuning (train.adapter: null), or a dense model."
        )


def _check_goes_on(source: str, options: AdapterOptions | None) -> None:
    """Refuse to go on with an adapter otherwise than it was begun."""
    if options is None:
        raise ModelError(
            f"Model '{source}' is an adapter, but full fine-tuning is configured. Merge it into its base model first "
            "(rayflow merge for a run's adapter, otherwise PEFT's merge_and_unload). To continue training a policy's "
            "adapter, set train.adapter."
        )
    settings = adapter_config(source)
    if settings["peft_type"] != "LORA":
        raise ModelError(
            f"Model '{source}' is an adapter of type {settings['peft_type']}, and only LoRA and DoRA can be trained. "
            "Merge it into its base model with PEFT's merge_and_unload, and start from the result."
        )
    begun = {
        "kind": "dora" if settings.get("use_dora") else "lora",
        "rank": settings.get("r", 8),
        "alpha": settings.get("lora_alpha", 8),
        "rank_stabilized": bool(settings.get("use_rslora")),
    }
    if wrong := {name: value for name, value in begun.items() if getattr(options, name) != value}:
        told = ", ".join(f"train.adapter.{name}={str(value).lower()}" for name, value in wrong.items())
        raise ModelError(f"Model '{source}' is an adapter. To continue training it, set {told}.")


def add_adapter(model: Any, source: str, options: AdapterOptions, seed: int) -> None:
    """Freeze a model's weights, and put an adapter beside every linear layer of its decoder.

    Args:
        model: from transformers.
        source: its folder or hub id, as the adapter will name it: with the commit whose weights it belongs to.
        options: of the adapter.
        seed: of the matrix that does not begin with zeros, so that all workers begin alike.

    Raises:
        ModelError: PEFT cannot adapt a layer of this model.
    """
    import torch

    settings = import_peft().LoraConfig(
        r=options.rank,
        lora_alpha=options.alpha,
        use_rslora=options.rank_stabilized,
        use_dora=options.kind == "dora",
        target_modules=_target_modules(model),
        task_type="CAUSAL_LM",
    )
    with torch.random.fork_rng():
        torch.manual_seed(derive(seed, "adapter"))
        try:
            model.add_adapter(settings)
        except ValueError as error:
            raise ModelError(
                f"PEFT cannot add an adapter to model '{source}': {error} Use full fine-tuning (train.adapter: null)."
            ) from error
    name, _, revision = hub_identity(source).partition("@") if is_hub_id(source) else (source, "", "")
    settings.base_model_name_or_path, settings.revision = name, revision or None


def _target_modules(model: Any) -> list[str]:
    """Names that select the decoder's linear layers and nothing else.

    Short names hold in every class of a model family. An image tower may use the same ones, also for layers that PEFT
    cannot adapt; then the names are written in full.
    """
    decoder = set(model.get_decoder().modules())
    targets = {name for name in _linear_layers(model) if model.get_submodule(name) in decoder}
    short = {name.rpartition(".")[2] for name in targets}
    selected = {name for name, _ in model.named_modules() if name.rpartition(".")[2] in short}
    return sorted(short if selected == targets else targets)


def _linear_layers(model: nn.Module) -> list[str]:
    from torch import nn
    from transformers.pytorch_utils import Conv1D  # GPT-2's linear layers

    return [name for name, module in model.named_modules() if isinstance(module, nn.Linear | Conv1D)]
