"""How transformers loads a language model or a classifier, so that it computes what its makers defined."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any, Literal

from rayflow.errors import MissingPackageError, ModelError
from rayflow.models.adapter_loading import import_peft as import_peft
from rayflow.models.adapter_loading import load_adapter, untie
from rayflow.models.adapter_names import bare_name, unwrapped
from rayflow.models.checkpoint import check_loading_info, checkpoint_tensors
from rayflow.models.downcast import default_dtype, warn_of_downcast
from rayflow.models.quantization import (
    check_quantization,
    dequantize_arguments,
    dequantized_tensors,
    needs_own_kernels,
)
from rayflow.models.resolve import (
    adapter_tensors,
    base_of,
    fetched,
    file_of,
    is_encoder_decoder,
    loadable,
    read_config,
)
from rayflow.models.vocabulary import guard_embeddings
from rayflow.runtime.hardware import computed_in, keep_freed_memory, warm_up_vector_math
from rayflow.storage.files import read_json

if TYPE_CHECKING:
    import torch
    from torch import nn

Role = Literal["language_model", "classifier", "new_classifier", "new_ranker"]
"""What a model is loaded as. A new one is the start of a reward model's training, and may lack its head."""
RankerForm = Literal["causal", "seq2seq", "encoder"]

_HEADS = ("score.", "classifier.", "pre_classifier.", "pooler.")
"""What a sequence classifier adds to a pretrained model."""
_NEW_HEADS = (*_HEADS, "bert.pooler.", "albert.pooler.")
"""What training may add: a masked language model is saved without its pooler."""
_LABEL_WEIGHTS = ("score.weight", "classifier.weight", "classifier.out_proj.weight")
"""The last layer of such a head, with one row for each label."""


def from_safetensors(
    auto: Any, path: str, dtype: torch.dtype | str, trust_remote_code: bool = False, **arguments: Any
) -> tuple[Any, dict[str, Any]]:
    """The model that a transformers Auto class loads, and its loading info for `checkpoint.check_loading_info`."""
    warm_up_vector_math()
    arguments = {"use_safetensors": True, "output_loading_info": True, "local_files_only": True} | arguments
    arguments.setdefault("use_kernels", False)  # newer versions would download and run kernels from the Hub
    model, info = auto.from_pretrained(path, dtype=dtype, trust_remote_code=trust_remote_code, **arguments)
    keep_soft_caps(model)
    return model, info


def _load_checkpoint(
    auto: Any,
    model: str,
    path: str,
    dtype: torch.dtype | str,
    supplied: Collection[str] = (),
    **arguments: Any,
) -> Any:
    """A full model, dequantized, with every weight but `supplied` from its checkpoint at `path`."""
    import torch

    dequantize = {} if arguments.get("trust_remote_code") else dequantize_arguments(model)
    if (
        dequantize
    ):  # transformers compares no shapes while it dequantizes, and takes a weight without its scale
        _meta_checkpoint(auto, model, arguments.get("config") or read_config(model), supplied)
    arguments = dequantize | {"ignore_mismatched_sizes": True} | arguments
    loaded, info = from_safetensors(auto, path, dtype, **arguments)
    if not (dequantize or arguments.get("trust_remote_code") or needs_own_kernels(model)):
        dequantized_tensors(model, checkpoint_tensors(path))  # refuses a quantization that config.json omits
    check_loading_info(model, loaded, info, supplied=supplied)
    if dequantize and isinstance(dtype, torch.dtype):
        for parameter in loaded.parameters():  # MXFP4 becomes bfloat16 whatever was asked for
            if parameter.dtype == torch.bfloat16:
                parameter.data = parameter.data.to(dtype)
    head = loaded.get_output_embeddings()
    says_tied = loaded.config.get_text_config().to_dict().get("tie_word_embeddings")
    if says_tied and head is not None and head.weight is not loaded.get_input_embeddings().weight:
        untie(loaded)  # the checkpoint has a head of its own, which tying the weights again would replace
    return loaded


def _meta_checkpoint(auto: Any, model: str, config: Any, supplied: Collection[str] = ()) -> Any:
    """A full model on the meta device, loaded from its safetensors headers; None where they cannot be compared."""
    import copy

    import torch

    if needs_own_kernels(model) or not (tensors := checkpoint_tensors(model)):
        return None
    state = {
        name: torch.empty(each.shape, device="meta")
        for name, each in dequantized_tensors(model, tensors).items()
    }
    config = copy.deepcopy(config)
    for each in (config, config.get_text_config()):
        vars(each).pop("quantization_config", None)
    try:
        with _quiet():
            with torch.device("meta"):
                empty = auto.from_config(config, trust_remote_code=False)
            loaded, info = type(empty).from_pretrained(
                None,
                config=empty.config,
                state_dict=state,
                dtype=torch.float32,
                device_map="meta",
                output_loading_info=True,
                ignore_mismatched_sizes=True,
            )
    except RuntimeError as error:
        if "conversion of the weights" not in str(error):
            return None  # this class computes with its weights while it is built; loading it checks the same
        raise ModelError(
            f"The weights of model '{model}' cannot be assembled: tensors of its experts or fused layers are "
            "missing or differ in shape. Download or copy the model again."
        ) from error
    except (ImportError, ValueError):  # the workers may have other packages
        return None
    check_loading_info(model, loaded, info, supplied=supplied)
    loaded.tie_weights()
    return loaded


def meta_model(model: str, role: Role) -> Any:
    """A model with its adapter on the meta device, checked as loading checks it. No weights are read.

    Returns:
        None where that is not possible: the headers cannot be had, or the model needs quantization kernels.

    Raises:
        ModelError: loading it in this role would be refused.
    """
    from transformers import AutoModelForSequenceClassification

    base = base_of(model) or model
    if role == "new_ranker" and ranker_form(read_config(base)) != "causal":
        auto, config = _ranker_class(base)
        loaded = _meta_checkpoint(auto, base, config, _NEW_HEADS)
    elif role in ("language_model", "new_ranker"):
        loaded = _meta_checkpoint(loader_of(base)[0], base, read_config(base))
    elif role == "classifier":
        config = classifier_config(model)
        loaded = _meta_checkpoint(AutoModelForSequenceClassification, base, config, _saved_head(model))
    else:
        config = read_config(base)
        config.num_labels = 1
        loaded = _meta_checkpoint(AutoModelForSequenceClassification, base, config, _NEW_HEADS)
    if loaded is not None and base != model:
        load_adapter(loaded, model)
    return loaded


def load_policy(
    model: str,
    dtype: torch.dtype,
    *,
    trainable: bool = False,
    trust_remote_code: bool = False,
    **arguments: Any,
) -> Any:
    """A language model on the CPU, from safetensors. FP8 and MXFP4 weights are dequantized.

    Args:
        model: local folder or hub id; of an adapter, the model that it belongs to is loaded with it.
        dtype: of the weights.
        trainable: whether an adapter is trained on.
        trust_remote_code: run Python code that comes with the model.
        **arguments: for transformers' `from_pretrained`.

    Raises:
        ModelError: it is no model that continues texts, its quantization cannot be read, or its tensors or its
            adapter's are not the model's.
        OSError, ValueError, KeyError, RuntimeError: transformers cannot load it.
    """
    from transformers import AutoModelForCausalLM

    base = base_of(model) or model
    if not trust_remote_code:
        check_quantization(model, for_training=trainable)
    auto = AutoModelForCausalLM if trust_remote_code and not is_encoder_decoder(base) else loader_of(base)[0]
    loaded = _load_checkpoint(
        auto, base, fetched(base), dtype, trust_remote_code=trust_remote_code, **arguments
    )
    if base != model:
        load_adapter(loaded, model, trainable)
    guard_embeddings(loaded, model)
    return loaded


def load_sequence_classifier(model: str, dtype: torch.dtype | str, **arguments: Any) -> Any:
    """A trained sequence classifier on the CPU, in evaluation mode: a full model, or an adapter on its base model.

    Args:
        model: directory or Hub id.
        dtype: of the weights; "auto" is the one that they are stored in.
        **arguments: for transformers' `from_pretrained`.

    Raises:
        ModelError: it cannot be loaded, has no trained head, or its tensors are not the model's.
    """
    from transformers import AutoModelForSequenceClassification as Auto

    base = base_of(model) or model
    check_quantization(model, for_training=False)
    # By its Hub id, so that transformers finds the Hub's safetensors conversion of an older model.
    arguments = {"config": classifier_config(model), "local_files_only": False} | arguments
    try:
        with _quiet():
            loaded = _load_checkpoint(Auto, base, loadable(base), dtype, _saved_head(model), **arguments)
    except (OSError, ValueError, KeyError, RuntimeError, ImportError) as error:
        raise ModelError(f"Reward model '{model}' cannot be loaded: {error}") from error
    if base != model:
        load_adapter(loaded, model)
    return loaded


def classifier_config(model: str) -> Any:
    """The configuration of a sequence classifier; of an adapter, its base model's with the adapter's labels.

    Raises:
        ModelError: neither an adapter nor its base model has a classification head.
    """
    config = read_config(model)
    if base_of(model) is None:
        return config
    head = _saved_head(model)
    num_labels = next((head[name][0] for name in _LABEL_WEIGHTS if head.get(name)), None)
    is_classifier = any(name.endswith("ForSequenceClassification") for name in config.architectures or ())
    if num_labels is None and not is_classifier:
        raise ModelError(
            f"Adapter '{model}' has no trained reward head (score or classifier), and its base model has none. Use an "
            "adapter that was trained with task_type SEQ_CLS, which saves the head in modules_to_save."
        )
    if num_labels not in (None, config.num_labels):
        config.num_labels = num_labels
    own = file_of(model, "config.json")
    labels = ({} if own is None else read_json(own)).get("id2label") or {}
    if len(labels) == config.num_labels:
        config.id2label = {int(index): label for index, label in labels.items()}
        config.label2id = {label: index for index, label in config.id2label.items()}
    if not is_classifier:
        config.architectures = [type(config).__name__.removesuffix("Config") + "ForSequenceClassification"]
    return config


def _saved_head(model: str) -> dict[str, tuple[int, ...]]:
    """The shapes of the head's parameters that an adapter holds, by their names in the model; none for a full model."""
    tensors = {} if base_of(model) is None else adapter_tensors(model)
    names = {bare_name(unwrapped(key)): tensor.shape for key, tensor in tensors.items()}
    return {name: shape for name, shape in names.items() if name.startswith(_HEADS)}


def loader_of(model: str) -> tuple[Any, dict[str, Any]]:
    """The class that loads a policy, and arguments for its `from_pretrained` that dequantize its weights.

    Args:
        model: local folder or hub id.

    Raises:
        ModelError: it is no model that continues texts.
    """
    from transformers import AutoModelForCausalLM, AutoModelForImageTextToText, AutoModelForSeq2SeqLM
    from transformers.models.auto.modeling_auto import (
        MODEL_FOR_CAUSAL_LM_MAPPING_NAMES,
        MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING_NAMES,
        MODEL_FOR_SEQ_TO_SEQ_CAUSAL_LM_MAPPING_NAMES,
    )

    config = read_config(model)
    arguments = dequantize_arguments(model)
    # First, because BART also has a causal class, which would drop the encoder.
    if config.is_encoder_decoder and config.model_type in MODEL_FOR_SEQ_TO_SEQ_CAUSAL_LM_MAPPING_NAMES:
        return AutoModelForSeq2SeqLM, arguments
    if config.model_type in MODEL_FOR_CAUSAL_LM_MAPPING_NAMES:
        return AutoModelForCausalLM, arguments
    if config.model_type in MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING_NAMES:  # Ministral 3 and others that see
        return AutoModelForImageTextToText, arguments
    raise ModelError(
        f"Model '{model}' ({config.model_type}) is not a causal language model in transformers. Use a decoder-only "
        "language model, or an encoder-decoder such as T5."
    )


def four_bits(dtype: torch.dtype) -> dict[str, Any]:
    """Arguments for transformers' `from_pretrained` that store weights in 4 bits (NF4), and compute in `dtype`.

    Raises:
        MissingPackageError: the library for it is not installed.
    """
    from importlib.util import find_spec

    from transformers import BitsAndBytesConfig

    if find_spec("bitsandbytes") is None:
        raise MissingPackageError.of("bitsandbytes", "4-bit quantization", "gpu")
    settings = {
        "bnb_4bit_quant_type": "nf4",
        "bnb_4bit_use_double_quant": True,
        "bnb_4bit_compute_dtype": dtype,
    }
    return {"quantization_config": BitsAndBytesConfig(load_in_4bit=True, **settings)}


def keep_soft_caps(model: Any) -> None:
    """Let a model whose attention scores are capped, as Gemma 2's are, attend eagerly.

    transformers' SDPA leaves the cap out without a word.
    """
    capped = getattr(model.config.get_text_config(), "attn_logit_softcapping", None)
    if capped and model.config._attn_implementation == "sdpa":
        model.set_attn_implementation("eager")


Precision = Literal["float32", "bfloat16", "4bit"]
"""Of the weights, and of what is computed with them; weights of 4 bits compute in bfloat16, and are not trained."""


def load_model(model: str, precision: Precision | None, trainable: bool = False) -> nn.Module:
    """A causal language model from safetensors, on the CPU, without remote code.

    Args:
        model: local folder or hub id; of an adapter, the model that it belongs to is loaded with it.
        precision: of the weights; None: `default_dtype`.
        trainable: whether an adapter is trained on.

    Raises:
        ModelError: it cannot be loaded (the reason is named), or lacks weights: transformers would draw them at random.
    """
    with _loading(model, precision) as dtype:
        more = four_bits(dtype) if precision == "4bit" else {}
        return load_policy(model, dtype, trainable=trainable, **more)


def load_classifier(model: str, precision: Precision) -> tuple[nn.Module, set[str]]:
    """A sequence classifier with one label, as `load_model` loads, and the weights that its folder lacks.

    Raises:
        ModelError: it cannot be loaded (the reason is named), or has several labels or weights that it would not use.
    """
    from transformers import AutoModelForSequenceClassification

    check_quantization(model, for_training=True)
    check_one_label(model)
    with _loading(model, precision) as dtype:
        config = read_config(model)
        config.num_labels = 1
        path = fetched(model)
        made = _load_checkpoint(
            AutoModelForSequenceClassification,
            model,
            path,
            dtype,
            _NEW_HEADS,
            config=config,
        )
    return made, {"score.weight"} - checkpoint_tensors(path).keys()


def ranker_form(config: Any) -> RankerForm:
    """How a model of this configuration compares two responses (see `rankers`)."""
    if config.to_dict().get("is_encoder_decoder"):
        return "seq2seq"
    return "encoder" if is_encoder(config) else "causal"


def _ranker_class(model: str) -> tuple[Any, Any]:
    """The Auto class and the configuration of a ranker that is not causal."""
    from transformers import AutoModelForSeq2SeqLM, AutoModelForTokenClassification

    config = read_config(model)
    if base_of(model) is not None:
        raise ModelError(
            f"Ranker '{model}' is an adapter of a {config.model_type}: merge it into its base model."
        )
    if is_encoder(config):
        config.num_labels = 1
        return AutoModelForTokenClassification, config
    if config.to_dict().get("decoder_start_token_id") is None:
        raise ModelError(f"The config.json of '{model}' has no decoder_start_token_id, which a ranker needs.")
    return AutoModelForSeq2SeqLM, config


def load_ranker(model: str, dtype: torch.dtype, supplied: Collection[str] = ()) -> Any:
    """A pairwise ranker of any form on the CPU, with every weight but `supplied` from its checkpoint."""
    if ranker_form(read_config(model)) == "causal":
        return load_policy(model, dtype)
    auto, config = _ranker_class(model)
    with _quiet():
        return _load_checkpoint(auto, model, fetched(model), dtype, supplied, config=config)


def load_new_ranker(model: str, precision: Precision) -> Any:
    """The start of a ranker's training, as `load_model` loads. An encoder may lack its head."""
    with _loading(model, precision) as dtype:
        return load_ranker(model, dtype, _NEW_HEADS)


def is_encoder(config: Any) -> bool:
    """Whether a model attends in both directions and has no decoder, as BERT and DeBERTa."""
    from transformers.models.auto.modeling_auto import MODEL_FOR_MASKED_LM_MAPPING_NAMES

    is_masked_lm = config.model_type in MODEL_FOR_MASKED_LM_MAPPING_NAMES
    return is_masked_lm and not config.to_dict().get("is_encoder_decoder")


def has_token_types(config: Any, tokenizer: Any) -> bool:
    """Whether the tokenizer returns `token_type_ids` for a pair, and the model has a use for them."""
    if "token_type_ids" not in tokenizer.model_input_names:
        return False
    num_types = config.to_dict().get("type_vocab_size") or 0
    return num_types > 1 or config.model_type in ("xlnet", "funnel")


def check_one_label(model: str) -> None:
    """Refuse to train a reward model from a classifier with several labels.

    Raises:
        ModelError: its head has more than one row.
    """
    tensors = checkpoint_tensors(model)
    if any(tensors[name].shape[0] != 1 for name in _LABEL_WEIGHTS if name in tensors):
        raise ModelError(f"Model '{model}' is a classifier with several labels, not a reward model with one.")


@contextlib.contextmanager
def _loading(model: str, precision: Precision | None) -> Iterator[torch.dtype]:
    """Around transformers' loading; gives what the precision stands for where the model will be."""
    import torch

    device = "cuda" if torch.cuda.is_available() else "cpu"
    if device == "cpu":
        keep_freed_memory()
    is_float32 = (precision or default_dtype(model)) == "float32"
    dtype = computed_in(torch.float32 if is_float32 else torch.bfloat16, device)
    warn_of_downcast(model, dtype, "precision from train and reference")
    try:
        with _quiet():
            yield dtype
    except (OSError, ValueError, KeyError, RuntimeError) as error:
        raise ModelError(f"Model '{model}' cannot be loaded: {error}") from error


@contextlib.contextmanager
def _quiet() -> Iterator[None]:
    """Without transformers' report on weights, at which the caller looks, and without its progress bar.

    Workers share the terminal with the run's own bars.
    """
    from transformers.utils import logging

    verbosity, has_bar = logging.get_verbosity(), logging.is_progress_bar_enabled()
    logging.set_verbosity_error()
    logging.disable_progress_bar()
    try:
        yield
    finally:
        logging.set_verbosity(verbosity)
        if has_bar:
            logging.enable_progress_bar()


def disable_dropout(model: nn.Module) -> None:
    """Let a model in training mode compute what it computes in evaluation: policy and reference start as one function.

    Only the modules that may recompute their activations stay in training mode, since that depends on it; what these
    drop is set to 0.
    """
    from torch import nn

    for module in model.modules():
        module.training = hasattr(module, "gradient_checkpointing")
        if isinstance(module, nn.modules.dropout._DropoutNd):
            module.p = 0.0
        for name, value in list(vars(module).items()):
            if isinstance(value, float) and "drop" in name:
                setattr(module, name, 0.0)
