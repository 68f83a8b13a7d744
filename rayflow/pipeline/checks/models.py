"""Checks of the models that a job names, from their configurations and tokenizers; no weights are loaded."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any

from rayflow.config import RunConfig
from rayflow.config.reward import RewardConfig
from rayflow.errors import ConfigError, ModelError
from rayflow.models.adapter_names import unsupported_by_vllm
from rayflow.models.prefix_sharing import why_not_shared
from rayflow.models.quantization import check_quantization, quantization_config
from rayflow.models.resolve import (
    NO_MODEL,
    base_of,
    chat_template,
    check_model_folder,
    config_path,
    fetch_config,
    is_encoder_decoder,
    is_hub_id,
    resolve_model,
)
from rayflow.models.vllm.architectures import unknown_architecture
from rayflow.models.vllm.lora import adapter_arguments
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.reencoding import same_tokens
from rayflow.rewards.base import close_reward, missing_eos_penalty, reward_needs
from rayflow.rewards.classifier.reward import ClassifierReward
from rayflow.rewards.ranker import RankerReward
from rayflow.sources.survey import Survey
from rayflow.storage.files import read_json
from rayflow.training.adapters import check_start

_ROOM_TO_THINK = 1024
_THINK = "enable_thinking"


def unseen_models(plan: Plan) -> list[str]:
    """The models of a plan that nothing could be asked about: on the hub, which cannot be reached from here."""
    named = {plan.config.model, *(model for stage in plan.stages.values() for model in stage.models)}
    found = sorted(map(resolve_model, named))
    return [
        model for model in found if model != NO_MODEL and is_hub_id(model) and fetch_config(model) is None
    ]


def check_training(config: RunConfig | RewardConfig) -> None:
    """Refuse what the model or the machines cannot do, before anything else is computed.

    Raises:
        ConfigError, ModelError: with the setting to change.
    """
    adapter = config.train.adapter
    if adapter is not None and adapter.base == "4bit" and not config.compute.train.num_gpus:
        raise ConfigError(
            "train.adapter.base=4bit (QLoRA) needs GPUs, and compute.train.num_gpus is 0: give the workers "
            "GPUs, or remove base."
        )
    if adapter is not None and adapter.base == "4bit" and (stored := quantization_config(config.model)):
        check_whole(config.model)
        raise ConfigError(
            f"train.adapter.base=4bit quantizes a model while it is loaded, and '{config.model}' is stored "
            f"quantized ({stored['quant_method']}): remove base, or use the unquantized model."
        )
    settings = _settings_of(config.model)
    check_start(config.model, adapter, settings or {})
    if settings is not None:
        _check_needs_no_code(config.model, settings)
    # Of a model that cannot be looked at from here the trainer will say it.
    if config.train.share_prompt is True and settings is not None:
        reason = why_not_shared(SimpleNamespace(**settings), longest=0)
        if reason is not None:
            raise ConfigError(f"train.share_prompt=true cannot be used: {reason}. Set it to auto or false.")


def _settings_of(model: str) -> dict[str, Any] | None:
    """The config.json of a model; None of one on the hub that cannot be reached from here."""
    path = config_path(model)
    return None if path is None else read_json(path)


def check_whole(model: str) -> None:
    """Refuse a model whose weights are stored quantized and cannot be dequantized: vLLM would still sample from it.

    Raises:
        ModelError: names the way in which they are stored.
    """
    check_quantization(model, for_training=True)


def _check_needs_no_code(model: str, settings: dict[str, Any]) -> None:
    """Refuse a model that only its own code can load: an engine may be allowed that, a trainer is not.

    Raises:
        ConfigError: transformers does not know its architecture.
    """
    if "auto_map" not in settings:
        return
    from transformers.models.auto.configuration_auto import CONFIG_MAPPING_NAMES

    if settings.get("model_type") not in CONFIG_MAPPING_NAMES:
        raise ConfigError(
            f"Model '{model}' needs remote code ('{settings.get('model_type')}'), which is supported only for "
            "sampling, with trust_remote_code in the engine's block. Training needs an architecture that "
            "transformers includes."
        )


def check_tokens(config: RunConfig) -> None:
    """Refuse a reference whose token ids mean something else than the policy's: it reads the policy's ids.

    Raises:
        ConfigError: with the model to change.
    """
    model = config.reference.model
    if model is not None and not same_tokens(resolve_model(model), resolve_model(config.model)):
        raise ConfigError(
            f"reference.model '{model}' has a different vocabulary than the policy '{config.model}', so it "
            "would misread the policy's token ids. Use a model with the policy's tokenizer."
        )


@contextmanager
def checked_reward(reward: Any) -> Iterator[Any]:
    """A reward whose models were checked. Its parts without a model are set up, so a rule is imported now."""
    _check_reward_models(reward)
    parts = list(_without_models(reward))
    try:
        for part in parts:
            part.setup()
        yield reward
    finally:
        for part in parts:
            close_reward(part)


def _without_models(reward: Any) -> Iterator[Any]:
    if not reward.models:
        yield reward
        return
    for member in reward_needs(reward).members:
        yield from _without_models(member)


def _check_reward_models(reward: Any) -> None:
    """Refuse a reward whose models, or whose members' models, cannot be used."""
    for member in reward_needs(reward).members:
        _check_reward_models(member)
    missing_eos_penalty(reward)  # that of a pairwise reward is refused
    for model in reward.models:
        check_model_folder(resolve_model(model))
        if hasattr(reward, "check") and (settings := _settings_of(model)) is not None:
            reward.check(settings)
        if isinstance(reward, RankerReward) or (
            isinstance(reward, ClassifierReward) and not reward.options.engine
        ):
            check_quantization(model, for_training=False)


def ranker_warnings(reward: Any) -> list[str]:
    """The warnings of every ranker in a reward."""
    if isinstance(reward, RankerReward) and (settings := _settings_of(reward.models[0])) is not None:
        return reward.warnings(settings)
    return [each for member in reward_needs(reward).members for each in ranker_warnings(member)]


def check_template(plan: Plan, found: Survey) -> None:
    """Refuse chat prompts for a sampler that has no template to write them with, and settings that do nothing there.

    Args:
        plan: the job's.
        found: what one of its sources holds.

    Raises:
        ModelError: names the model.
        ConfigError: a message from the system for a plain prompt, or a setting that the template does not know.
    """
    chat = plan.config.chat
    if found.num_texts and chat.system is not None:
        raise ConfigError(
            "chat.system needs chat messages, and some prompts are plain text: set chat: true next to path, "
            "which converts them to chats, or remove chat.system."
        )
    if found.num_texts == found.num_usable:
        return
    for model, settings in _sampled(plan):
        template = chat_template(model)
        if template is None:
            continue
        if not template:
            raise ModelError(
                f"The tokenizer of {model} has no chat template, and some prompts are chat messages. Use plain "
                "'prompt' strings, or a model with a chat template. With chat: false next to path, questions "
                "stay plain text."
            )
        if unknown := [name for name in settings if not _has_name(template, name)]:
            raise ConfigError(
                f"chat.template_kwargs: the chat template of {model} has no setting '{unknown[0]}', so it would "
                "have no effect. Check its name in the template, or remove it."
                + (
                    ""
                    if model == resolve_model(plan.config.model)
                    else " Each source can set its own template_kwargs."
                )
            )


def _has_name(template: str, name: str) -> bool:
    return re.search(rf"\b{re.escape(name)}\b", template) is not None


def cut_thoughts(config: RunConfig) -> list[str]:
    """A sentence where a model that thinks first has hardly room for that; it may be meant, so it is not refused."""
    sample, chat = config.sample, config.chat.template_kwargs
    if not sample.resolved_sources:
        return _cut_thoughts(config, "sample", sample.model, sample.max_tokens, chat)
    return [
        sentence
        for each in sample.resolved_sources
        if not each.is_endpoint
        for sentence in _cut_thoughts(
            config,
            each.key,
            each.model,
            each.sampling.max_tokens,
            chat if each.template_kwargs is None else each.template_kwargs,
        )
    ]


def _cut_thoughts(
    config: RunConfig, key: str, named: str | None, max_tokens: int, settings: dict[str, Any]
) -> list[str]:
    model = resolve_model(named or config.model)
    template = chat_template(model) or ""
    thinks = any(each.opened in template for each in config.chat.thoughts)
    if max_tokens >= _ROOM_TO_THINK or not thinks or not settings.get(_THINK, True):
        return []
    block = "chat" if key == "sample" else key
    todo = f"set {block}.template_kwargs={{{_THINK}: false}}" if _THINK in template else "use another model"
    return [
        f"{model} is a reasoning model, and {key}.max_tokens={max_tokens} truncates most responses inside the "
        f"reasoning trace: raise it to several thousand, or {todo}."
    ]


def check_context(model: str, max_tokens: int) -> None:
    """Refuse a limit for responses that leaves no room for a prompt in the model's context.

    Raises:
        ConfigError: names both.
    """
    settings = _settings_of(model) or {}
    settings = settings.get("text_config") or settings
    scaled = settings.get("rope_scaling") or settings.get("rope_parameters") or {}
    longest = settings.get("max_position_embeddings")
    if isinstance(longest, int) and max_tokens >= longest and "factor" not in scaled:
        raise ConfigError(
            f"sample.max_tokens is {max_tokens}, and {model} has a context of {longest} tokens for prompt and "
            "response together, so no prompt fits. Lower sample.max_tokens."
        )


def check_served(model: str) -> None:
    """Refuse a model or an adapter that vLLM cannot sample from.

    Raises:
        ModelError: names the model.
    """
    if is_encoder_decoder(model):
        raise ModelError(
            f"Model '{model}' is an encoder-decoder, which vLLM does not support. Set the engine's kind to "
            "transformers, as in sample.engine={kind: transformers}."
        )
    if base_of(model) is not None and (feature := unsupported_by_vllm(model)):
        raise ModelError(
            f"Model '{model}' is an adapter with {feature}, which vLLM cannot apply. Merge it into its base model "
            "(PEFT's merge_and_unload, or rayflow merge for a run's adapter), or sample with the transformers engine."
        )
    adapter_arguments(model)
    if architecture := unknown_architecture(_settings_of(model) or {}):
        raise ModelError(
            f"Model '{model}' is a {architecture}, which the installed vLLM does not support. Sample with "
            "another engine (engine: {kind: transformers}), or use another model."
        )


def _sampled(plan: Plan) -> Iterator[tuple[str, dict[str, Any]]]:
    """The local models that the plan samples from, each with the settings of its chat template."""
    for stage in plan.stages.values():
        if (used := stage.resources()) and used.work == "generate":
            yield from ((resolve_model(model), used.template_kwargs or {}) for model in stage.models)
