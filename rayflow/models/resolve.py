"""What a model string means: a folder, also in a bucket, or a model on the hub. Checked before anything heavy starts.

A folder's identity is its content, so that a stage's fingerprint survives a move and notices a changed
weight. A hub id is "org/name", or "org/name@revision" for a branch, a tag or a commit; without a revision it
is what `main` is when somebody loads it, so what has to stay the same for weeks names a commit. Nothing here
imports torch: the command line asks these questions before any cluster starts.

The weights of a model in a bucket are fetched only by the machines that load them; all else is known from its small
files and from the headers of the large ones.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import logging
import math
import os
import re
import struct
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from rayflow.errors import ConfigError, ModelError
from rayflow.models.chat.tokenizer import read_tokenizer
from rayflow.runtime.threads import ahead
from rayflow.storage.bucket.cache import forget_deleted_models
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.files import FileDigests, read_json
from rayflow.storage.paths import Place, as_place, forget_local, is_url, local, width_of
from rayflow.storage.variables import expand_variables

# A fast tokenizer is one file; the others are the vocabularies that slow tokenizers read.
_TOKENIZERS = ("tokenizer.json", "tokenizer.model", "spiece.model", "vocab.json", "vocab.txt", "tekken.json")
_TEMPLATES = ("chat_template.jinja", "chat_template.json", "additional_chat_templates/*.jinja")
_CONTENT = (
    *("config.json", "generation_config.json", "*.safetensors", "*.safetensors.index.json"),
    *_TOKENIZERS,
    *("tokenizer_config.json", "special_tokens_map.json", "added_tokens.json", "merges.txt"),
    *_TEMPLATES,
)
_POSITIONS = (
    "max_position_embeddings",
    "max_encoder_position_embeddings",
    "max_target_positions",
    "max_seq_len",
)
"""The names of a limit on positions in transformers' language models."""
_DEFAULT_CONTEXT = 4096
"""Attention with a bias needs memory in the square of the length: 40,000 tokens take 50 GB in t5-small."""
CHECKSUMS = "checksums.json"
"""SHA-256 of every file of a model that was trained here, beside them: a flipped bit would load silently."""
NO_MODEL = "fake"
"""The `model` of a run with the fake engine. It is never looked up on the Hub."""
DEMONSTRATION = "SmolLM2-135M-Instruct"
"""The demonstration's model, as its folder is called."""
DEMONSTRATION_ID = f"HuggingFaceTB/{DEMONSTRATION}"
_WRAPPERS = ("_orig_mod.", "module.", "_fsdp_wrapped_module.")
"""What torch.compile, data parallel training and FSDP put before the names of all weights."""
ADAPTER = "adapter_config.json"
"""In a folder that holds what a training has added to a model, not the model; PEFT's name."""
ADAPTER_WEIGHTS = "adapter_model.safetensors"
_FULL_WEIGHTS = ("model.safetensors", "model.safetensors.index.json")
_MAX_HEADER = 100 << 20  # the safetensors format's own limit

HUB_ID = re.compile(r"[A-Za-z0-9][\w.-]*(/[A-Za-z0-9][\w.-]*)?(@[\w./-]+)?")
_COMMIT = re.compile(r"[0-9a-f]{40}")
_OTHER_WEIGHTS = ["*.bin", "*.pt", "*.pth", "*.gguf", "*.h5", "*.msgpack", "*.onnx", "*.ot"]
"""The same weights once more, in forms that nothing here reads."""
_SECOND_COPIES = ["original/*", "metal/*", "consolidated*"]
"""The same weights once more, in the forms of their makers' own programs."""


def resolve_model(model: str) -> str:
    """The model string with `~` and environment variables expanded; a hub id stays as it is.

    A folder's path is absolute: a worker may work elsewhere, where a relative one would be taken for a hub id.
    """
    with contextlib.suppress(
        ConfigError
    ):  # a stored run opens without the variable; `check_model_folder` asks for it
        model = expand_variables(model)
    path = os.path.expanduser(model)
    if is_url(path):
        return str(as_place(path))
    return os.path.abspath(path) if os.path.isdir(path) else path


def is_hub_id(model: str) -> bool:
    """Whether `model` is a hub id ("org/name" or "name", with or without "@revision"): no such folder exists here."""
    path = resolve_model(model)
    return not os.path.exists(path) and HUB_ID.fullmatch(path) is not None


def base_of(model: str) -> str | None:
    """The base model of an adapter; None for a full model, and for a Hub id that cannot be looked up.

    Raises:
        ModelError: its adapter_config.json cannot be used.
    """
    if not (settings := adapter_config(model)):
        return None
    name, revision = settings["base_model_name_or_path"], settings.get("revision")
    return f"{name}@{revision}" if revision and is_hub_id(name) else name


def adapter_config(model: str) -> dict[str, Any]:
    """The adapter_config.json of a directory or Hub id; empty for a full model.

    Raises:
        ModelError: it is not PEFT's, or names no base model.
    """
    path = _hub_adapter_config(model) if is_hub_id(model) else as_place(resolve_model(model)) / ADAPTER
    if path is None or not path.is_file():
        return {}
    try:
        settings = json.loads(path.read_text(encoding="utf-8"))
    except ValueError as error:
        raise ModelError(f"'{path}' is not valid JSON ({error}). Copy the adapter again.") from error
    if not isinstance(settings, dict) or not settings.get("base_model_name_or_path"):
        raise ModelError(
            f"'{path}' names no base model. Only PEFT adapters can be loaded: set base_model_name_or_path to the "
            "directory or Hub id of the model that this one was trained on."
        )
    return {"peft_type": "LORA"} | settings


def _hub_adapter_config(model: str) -> Path | None:
    if any(_cached_file(model, name) for name in _FULL_WEIGHTS):
        return None
    try:
        found = fetch_config(resolve_model(model))
    except ModelError:  # `check_model_folder` reports it
        return None
    return found if found is None or found.name == ADAPTER else _adapter_beside_config(resolve_model(model))


@cache
def _adapter_beside_config(model: str) -> Path | None:
    """Axolotl and other trainers upload the base model's config.json with an adapter, and no full weights."""
    from huggingface_hub import file_exists

    hub_id, revision = _parts(model)
    try:
        is_adapter = file_exists(hub_id, ADAPTER, revision=revision) and not any(
            file_exists(hub_id, name, revision=revision) for name in _FULL_WEIGHTS
        )
    except _hub_errors():
        return _cached_file(model, ADAPTER)
    return file_of(model, ADAPTER) if is_adapter else None


def _cached_file(model: str, name: str) -> Path | None:
    try:
        from huggingface_hub import try_to_load_from_cache
    except ImportError:
        return None
    hub_id, revision = _parts(resolve_model(model))
    try:
        found = try_to_load_from_cache(hub_id, name, revision=revision)
    except ValueError:  # not a valid repository name
        return None
    return Path(found) if isinstance(found, str) else None


def tokenizer_source(model: str) -> str:
    """The model whose tokenizer files apply: the base model of an adapter that was saved without any, else `model`."""
    base = base_of(model)
    return model if base is None or any(file_of(model, name) for name in _TOKENIZERS) else base


def loadable(model: str) -> str:
    """What transformers and vLLM take: a folder, or a hub id without a revision; the named revision is downloaded.

    Raises:
        ModelError: that is not possible.
    """
    path = resolve_model(model)
    return local_copy(path) if is_hub_id(path) else fetched(path)


def small_files(model: str) -> Path:
    """A folder of this machine with a model's configuration and tokenizer; its weights need not be there."""
    return local(
        as_place(resolve_model(model)), lambda name: _is_read(name) and not name.endswith(".safetensors")
    )


def without_weights(model: str) -> str:
    """As `loadable`, for who reads no weights."""
    path = resolve_model(model)
    if is_hub_id(path) and "@" in path:
        return _snapshot(path, [*_OTHER_WEIGHTS, *_SECOND_COPIES, "*.safetensors", "*.onnx_data"])
    return str(small_files(model)) if is_url(path) else loadable(model)


def _is_read(name: str) -> bool:
    """Whether a file of a model's folder may be read by anything here; a trainer's checkpoints below it are not."""
    is_below = "/" in name and not name.startswith("additional_chat_templates/")
    return not is_below and not any(fnmatchcase(name, each) for each in (*_OTHER_WEIGHTS, *_SECOND_COPIES))


def check_model_folder(model: str) -> None:
    """Refuse, in seconds and with the remedy, a local model folder that an engine could not load.

    Of a hub id only the configuration is looked at, where the hub can be reached.

    Raises:
        ModelError: no such folder or model, no config.json, no tokenizer, no safetensors weights, or a weights file
            that is missing, cut short, or not what the folder's checksums say.
        ConfigError: it names an environment variable that is not set.
    """
    expand_variables(model)
    if is_hub_id(model):
        if (
            fetch_config(model) is None
            and "/" in model
            and (parent := Path(model.partition("/")[0])).is_dir()
        ):
            raise ModelError(
                f"The directory '{parent}' has no model '{Path(model).name}', and the Hub does not give '{model}'. "
                "Correct the path, or check the connection to the Hub."
            )
        _check_base(model)
        return
    folder = as_place(resolve_model(model))
    if not model or not folder.is_dir():
        what = "is a file, not a directory" if folder.is_file() else "does not exist"
        if folder.name == DEMONSTRATION:
            raise ModelError(
                f"Model directory '{model}' {what}. It is the demo model: use its Hub id, {DEMONSTRATION_ID}."
            )
        raise ModelError(
            f"Model directory '{model}' {what}. Give a directory with config.json, tokenizer and *.safetensors, "
            "or a Hub id of the form org/name."
        )
    is_adapter = _check_base(model)
    if not is_adapter and not (folder / "config.json").is_file():
        advice = f" {_conversion_advice(folder, [])}" if any(folder.glob("*.gguf")) else ""
        if trained := next(folder.glob("[0-9][0-9]-train/model"), None):
            advice = f" It is a run's directory: name its model, {trained}."
        raise ModelError(
            f"Model directory '{folder}' has no config.json, so it is not a transformers model.{advice}"
        )
    if not is_adapter and not any((folder / name).is_file() for name in _TOKENIZERS):
        raise ModelError(
            f"Model directory '{folder}' has no tokenizer ({', '.join(_TOKENIZERS[:3])}, ...). Copy the base "
            "model's tokenizer into it: AutoTokenizer.from_pretrained(base).save_pretrained(directory)."
        )
    _check_weights(folder, is_adapter)


def _check_base(model: str) -> bool:
    """Check the base model of an adapter, and return whether `model` is one."""
    if (base := base_of(model)) is None:
        return False
    where = f"base_model_name_or_path in its {ADAPTER}"
    if base_of(base) is not None:
        raise ModelError(
            f"The base model of adapter '{model}' is an adapter too, '{base}'. Merge that adapter into its own "
            f"base model, and set {where} to the result."
        )
    try:
        check_model_folder(base)
    except ModelError as error:
        raise ModelError(f"The base model of adapter '{model}' ({where}) cannot be used. {error}") from error
    return True


def conversion_call(config: Mapping[str, Any]) -> str:
    """Python that saves a model with this config.json as safetensors. Another class would drop its head or towers."""
    architecture = (config.get("architectures") or [""])[0]
    if architecture.endswith("ForSequenceClassification"):
        loader = "AutoModelForSequenceClassification"
    elif "vision_config" in config:
        loader = "AutoModelForImageTextToText"
    elif architecture.endswith(("ForCausalLM", "LMHeadModel")):
        loader = "AutoModelForCausalLM"
    else:
        loader = architecture or "<the class that it was trained with>"
    return f"{loader}.from_pretrained(model).save_pretrained(new_directory)"


def _conversion_advice(folder: Place, others: list[str]) -> str:
    if "adapter_model.bin" in others:
        return (
            "Convert it once, in that directory: safetensors.torch.save_file(torch.load('adapter_model.bin', "
            f"map_location='cpu', weights_only=True), '{ADAPTER_WEIGHTS}')."
        )
    if (folder / ADAPTER).is_file():
        return f"Copy {ADAPTER_WEIGHTS} into it. If it holds a merged model, delete {ADAPTER}."
    if any(name.startswith("pytorch_model") for name in others):
        call = conversion_call(read_json(folder / "config.json"))
        return f"Convert it once: {call}, and copy the tokenizer's files there."
    if any(folder.glob("*.gguf")):
        return "GGUF files cannot be loaded: use the safetensors model that they were made from."
    return "Download the model in transformers' format, or export it from its trainer with save_pretrained."


def _check_weights(folder: Place, is_adapter: bool) -> None:
    weights: list[Place] = sorted(folder.glob(ADAPTER_WEIGHTS if is_adapter else "*.safetensors"))
    if not weights:
        others = sorted(
            p.name for suffix in ("*.bin", "*.pt", "*.pth", "*.gguf") for p in folder.glob(suffix)
        )
        found = f"only {', '.join(others[:3])}" if others else "no weights at all"
        what = ADAPTER_WEIGHTS if is_adapter else "safetensors weights"
        raise ModelError(
            f"Model directory '{folder}' has no {what} ({found}). {_conversion_advice(folder, others)}"
        )
    for index in folder.glob("*.safetensors.index.json"):
        shards = set(json.loads(index.read_text())["weight_map"].values())
        missing = sorted(shards - {p.name for p in weights})
        if missing:
            raise ModelError(
                f"Model directory '{folder}' lacks {missing[0]}, which {index.name} lists. Copy it again."
            )
    for path in weights:
        names = _weights_of(path)
        if names is None:
            raise ModelError(
                f"Weights file '{path}' is corrupt or truncated ({path.stat().st_size} bytes): the size does not "
                "match its header. Copy or download it again."
            )
        if is_adapter and not names:
            raise ModelError(
                f"Weights file '{path}' is empty. Save the adapter again; under ZeRO-3 or FSDP, gather it first."
            )
        wrapped = next((name for name in names if name.startswith(_WRAPPERS)), None)
        if wrapped and not is_adapter:  # an adapter's names are mapped when it is loaded
            raise ModelError(
                f"Weights file '{path}' comes from a compiled or wrapped model: it has {wrapped}, which matches "
                "no parameter. Save the unwrapped model, or strip the prefix from each name."
            )
    if isinstance(folder, Path):  # those of a bucket are checked by the machine that fetches them
        _refuse_damaged(folder, damaged_files(folder))


def _refuse_damaged(folder: Place, damaged: list[str]) -> None:
    if damaged:
        raise ModelError(
            f"Model directory '{folder}': {damaged[0]} does not match its checksum in {CHECKSUMS}. Copy the model "
            "again, or train it again (rayflow verify RUN --repair). If you changed it on purpose, delete "
            f"{CHECKSUMS}."
        )


def damaged_files(folder: Place, remembered: bool = True) -> list[str]:
    """Names of the files of a model folder that its list of checksums does not fit; none without such a list.

    Args:
        folder: of the model.
        remembered: see `FileDigests`.
    """
    try:
        listed = json.loads((folder / CHECKSUMS).read_text(encoding="utf-8"))
    except FileNotFoundError:
        return []
    except (OSError, ValueError):
        return [CHECKSUMS]
    # A stored copy of a starting model may list that model's card, which the run replaced with its own.
    listed.pop("README.md", None)
    with FileDigests(remembered) as digests:
        return [
            name
            for name, digest in listed.items()
            if not (path := folder / name).is_file() or digests.of(path) != digest
        ]


def _weights_of(path: Place) -> dict[str, Any] | None:
    """What a safetensors file says of its weights, by their names; None where its size is not what that promises."""
    size = path.stat().st_size
    with path.open("rb") as file:
        prefix = file.read(8)
        length = struct.unpack("<Q", prefix)[0] if len(prefix) == 8 else 0
        if not 0 < length <= min(size - 8, _MAX_HEADER):
            return None
        try:
            header: dict[str, Any] = json.loads(file.read(length))
        except ValueError:
            return None
    header.pop("__metadata__", None)
    ends = [entry["data_offsets"][1] for entry in header.values()]
    return header if size == 8 + length + max(ends, default=0) else None


class StoredTensor(NamedTuple):
    """What a file's header says of one tensor: how many numbers each dimension has, bytes, and its dtype ("BF16")."""

    shape: tuple[int, ...]
    num_bytes: int
    dtype: str = ""

    @property
    def numbers(self) -> int:
        """How many it holds."""
        return math.prod(self.shape)


Tensors = dict[str, StoredTensor]
"""A model's, by name."""


def file_tensors(files: Sequence[Place]) -> Tensors:
    """From the headers of safetensors files in one directory; a damaged file adds nothing."""
    headers = ahead(_weights_of, files, width_of(files[0])) if files else ()
    return {
        name: StoredTensor(
            tuple(told["shape"]), told["data_offsets"][1] - told["data_offsets"][0], told["dtype"]
        )
        for header in headers
        for name, told in (header or {}).items()
    }


def adapter_tensors(adapter: str) -> Tensors:
    """From the header of an adapter's weights; an adapter on the Hub is downloaded for it.

    Raises:
        ModelError: it has no safetensors file.
    """
    path = as_place(fetched(adapter) if is_hub_id(adapter) else resolve_model(adapter)) / ADAPTER_WEIGHTS
    if not path.is_file():
        raise ModelError(
            f"Adapter '{adapter}' has no {ADAPTER_WEIGHTS}. Load it with PEFT and save it again, as safetensors."
        )
    return file_tensors([path])


def folder_tensors(folder: Place) -> Tensors:
    """From the headers of a folder's safetensors files; nothing where there are none, or not all of them."""
    if isinstance(folder, Bucket):
        return file_tensors([path for path in folder.glob("*.safetensors") if _is_read(path.name)])
    try:
        from huggingface_hub import errors, get_local_safetensors_metadata
    except ImportError:  # whoever loads the model will say so
        return {}
    try:
        return _tensors(get_local_safetensors_metadata(folder))
    except (OSError, ValueError, errors.NotASafetensorsRepoError, errors.SafetensorsParsingError):
        return {}


def hub_tensors(model: str) -> Tensors:
    """The same of a hub id, of whose files only the headers are fetched; nothing where the hub cannot be reached."""
    try:
        from huggingface_hub import errors, get_safetensors_metadata
    except ImportError:
        return {}
    name, revision = _parts(model)
    try:
        with _without_retries(), _without_bars():
            return _tensors(get_safetensors_metadata(name, revision=revision))
    except _hub_errors():
        return {}
    except (errors.NotASafetensorsRepoError, errors.SafetensorsParsingError):
        return {}


def hub_files(model: str) -> list[str] | None:
    """The names of a Hub id's files; None where the Hub cannot be reached."""
    from huggingface_hub import list_repo_files

    name, revision = _parts(model)
    try:
        with _without_retries():
            return list_repo_files(name, revision=revision)
    except _hub_errors():
        return None


def _tensors(metadata: Any) -> Tensors:
    found = {}
    for file in metadata.files_metadata.values():
        for name, tensor in file.tensors.items():
            begin, end = tensor.data_offsets
            found[name] = StoredTensor(tuple(tensor.shape), end - begin, tensor.dtype)
    return found


def load_tokenizer(model: str) -> Any:
    """The tokenizer of a model, without remote code.

    Raises:
        ModelError: it cannot be loaded (the reason is named).
    """
    path = without_weights(tokenizer_source(model))
    try:
        return _from_cache_again(read_tokenizer, path)
    except (OSError, ValueError) as error:
        raise ModelError(f"The tokenizer of '{path}' cannot be loaded: {error}") from error


def chat_template(model: str) -> str | None:
    """The text of a model's chat template, of several one behind the other; "" if it has none.

    None where its tokenizer's files cannot be had, as when the Hub is unreachable.
    """
    source = tokenizer_source(model)
    if file_of(source, "tokenizer_config.json") is None:
        return None
    return _hub_template(source, _hub_state()) if is_hub_id(source) else _template_text(source)


@cache
def _hub_template(source: str, state: tuple[str, str]) -> str:
    """A mirror answers for a missing file with another error than the Hub, which `_hub_file` does not keep."""
    return _template_text(source)


def _template_text(source: str) -> str:
    texts = []
    patterns = ("tokenizer_config.json", "processor_config.json", *_TEMPLATES)
    if is_hub_id(source):
        paths = [path for name in patterns if "*" not in name and (path := file_of(source, name))]
    else:
        paths = [each for pattern in patterns for each in small_files(source).glob(pattern)]
    for path in sorted(paths):
        if path.suffix != ".json":
            texts.append(path.read_text(encoding="utf-8"))
            continue
        stored = read_json(path).get("chat_template") or ""
        texts += [each["template"] for each in stored] if isinstance(stored, list) else [stored]
    return "\n".join(filter(None, texts))


def read_config(model: str) -> Any:
    """transformers' configuration of a model, without remote code.

    Raises:
        ModelError: it cannot be loaded (the reason is named).
    """
    path = without_weights(base_of(model) or model)
    try:
        return _from_cache_again(_auto_config, path)
    except (OSError, ValueError) as error:
        raise ModelError(f"The configuration of '{path}' cannot be loaded: {error}") from error


def _auto_config(path: str, local_files_only: bool) -> Any:
    from transformers import AutoConfig

    return AutoConfig.from_pretrained(path, trust_remote_code=False, local_files_only=local_files_only)


def file_of(model: str, name: str) -> Path | None:
    """A small file of a model; of a hub id from the local cache or the hub. None: it has none, or it cannot be had."""
    if not is_hub_id(model):
        path = small_files(model) / name
        return path if path.is_file() else None
    from huggingface_hub import errors

    absent: tuple[type[Exception], ...] = (errors.EntryNotFoundError, *_hub_errors())
    try:
        return _hub_file(model, name, _hub_state())
    except absent:
        return None


def _hub_state() -> tuple[str, str]:
    """The Hub and the cache directory that an answer came from."""
    from huggingface_hub import constants

    return constants.ENDPOINT, str(constants.HF_HUB_CACHE)


@cache
def _hub_file(model: str, name: str, state: tuple[str, str]) -> Path | None:
    """One request for each file. The checks before every round would otherwise make hundreds. No error is kept."""
    from huggingface_hub import errors, hf_hub_download

    hub_id, revision = _parts(model)
    try:
        with _without_retries():
            return Path(hf_hub_download(hub_id, name, revision=revision))
    except errors.RemoteEntryNotFoundError:
        return None


def _from_cache_again(load: Callable[..., Any], path: str) -> Any:
    """`load(path, local_files_only=...)`, which asks the Hub only until it has succeeded once."""
    if not is_hub_id(path):
        return load(path, local_files_only=True)
    key = load.__qualname__, path, _hub_state()
    loaded = load(path, local_files_only=key in _CACHED)
    _CACHED.add(key)
    return loaded


_CACHED: set[tuple[str, str, tuple[str, str]]] = set()


def config_path(model: str) -> Path | None:
    """Where the config.json of a model lies, of an adapter that of its model; None where it cannot be had from here."""
    path = resolve_model(base_of(model) or model)
    found = fetch_config(path) if is_hub_id(path) else small_files(path) / "config.json"
    return found if found is not None and found.is_file() else None


def is_encoder_decoder(model: str) -> bool:
    """By its config.json; False where that cannot be had."""
    path = config_path(model)
    return path is not None and bool(read_json(path).get("is_encoder_decoder"))


def num_experts(config: Mapping[str, Any]) -> int:
    """How many experts each layer of a mixture has, by its config.json; 0: the model is none."""
    text = config.get("text_config") or config
    names = ("num_experts", "num_local_experts", "n_routed_experts", "moe_num_experts")
    return next((text[name] for name in names if isinstance(text.get(name), int)), 0)


def context_length(model: str, max_model_len: int | None = None) -> int:
    """Longest sequence that a model's configuration allows, in tokens; see `context_of`."""
    return context_of(read_config(model), max_model_len)


def context_of(config: Any, max_model_len: int | None = None) -> int:
    """The limit of a transformers configuration. A model without one, such as T5 or BLOOM, gets `max_model_len`."""
    text = config.get_text_config()
    has_attention = getattr(text, "num_attention_heads", None) is not None
    return num_positions(config) or max_model_len or (_DEFAULT_CONTEXT if has_attention else sys.maxsize)


def num_positions(config: Any) -> int | None:
    """The smallest limit on an input in a transformers configuration's language model; None where it has none.

    The encoder of an encoder-decoder may have a configuration of its own.
    """
    stacks = (config.get_text_config(), getattr(config, "encoder", None))
    return min(filter(None, map(_positions_of, stacks)), default=None)


def _positions_of(stack: Any) -> int | None:
    limits = (getattr(stack, name, None) for name in _POSITIONS)
    return next((limit for limit in limits if limit and limit > 0), None)  # XLNet writes -1 for none


def num_decoder_positions(config: Any) -> int:
    """The limit on a response alone, where an encoder-decoder such as LED has a lower one than on its input."""
    return getattr(config, "max_decoder_position_embeddings", sys.maxsize)


def model_digest(model: str) -> str:
    """Identity of a model's content: equal digests mean the same model, wherever it lies.

    Args:
        model: a local folder, or a hub id.

    Returns:
        For a folder, 64 hexadecimal digits: SHA-256 over the names and SHA-256s of its configuration,
        weights, tokenizer and chat template (in a bucket see `_digests_in`). For a hub id,
        "org/name@commit" where that can be
        found out, else the id.

    Raises:
        ModelError: neither a folder nor a hub id.
    """
    if is_hub_id(model):
        return hub_identity(model)
    folder = as_place(resolve_model(model))
    if not folder.is_dir():
        expand_variables(model)
        raise ModelError(f"Model directory '{folder}' does not exist.")
    total = hashlib.sha256()
    for name, digest in sorted(_digests_in(folder).items()):
        total.update(f"{name}\0{digest}\n".encode())
    if (base := base_of(model)) is not None:
        settings = {k: v for k, v in read_json(folder / ADAPTER).items() if k != "base_model_name_or_path"}
        total.update(f"{model_digest(base)} {json.dumps(settings, sort_keys=True)}".encode())
    return total.hexdigest()


def _digests_in(folder: Place) -> dict[str, str]:
    """SHA-256 of the files that make a model, by name.

    In a bucket nothing is fetched for it: the model's list of checksums tells them, or else each file's version stands
    in their place.
    """
    if isinstance(folder, Bucket):
        listed = read_json(folder / CHECKSUMS) if (folder / CHECKSUMS).is_file() else {}
        return {
            entry.name: listed.get(entry.name, entry.e_tag)
            for entry in folder.entries()
            if _is_read(entry.name) and any(fnmatchcase(entry.name, each) for each in _CONTENT)
        }
    paths = {path for pattern in _CONTENT for path in folder.glob(pattern) if path.is_file()}
    with FileDigests() as digests:
        return {path.relative_to(folder).as_posix(): digests.of(path) for path in paths}


def hub_identity(model: str) -> str:
    """ "id@commit"; the id where neither the hub nor the local cache tells the commit.

    The hub is asked first, where it can be reached: what is loaded next is what it has now.
    """
    name, revision = _parts(model)
    if _COMMIT.fullmatch(revision):
        return model
    config = fetch_config(model)
    # The hub's client names a folder by the commit.
    return model if config is None else f"{name}@{config.parent.name}"


@cache
def fetch_config(model: str) -> Path | None:
    """Where the config.json of a hub id lies, downloaded if it has to be; None where the hub cannot be reached.

    Of an adapter, its adapter_config.json.

    Raises:
        ModelError: the hub has no such model, revision or config.json, or does not show it to us.
    """
    if model == NO_MODEL:
        return None
    try:
        from huggingface_hub import errors, hf_hub_download
    except ImportError:  # whoever loads the model will say so
        return None
    name, revision = _parts(model)
    try:
        with _without_retries():
            return Path(hf_hub_download(name, "config.json", revision=revision))
    except errors.LocalEntryNotFoundError:  # no network; the workers may have one, or the files
        return _cached_file(model, ADAPTER)
    except errors.GatedRepoError:
        raise ModelError(
            f"'{model}' is a gated model: request access on the Hub, and set HF_TOKEN."
        ) from None
    except errors.RepositoryNotFoundError:
        raise ModelError(
            f"'{model}' is not a local directory, and the Hub has no such model, or it is private. Give a "
            "directory with config.json, tokenizer and *.safetensors, or a Hub id of the form org/name. For a "
            "private model, set HF_TOKEN."
        ) from None
    except errors.RevisionNotFoundError:
        raise ModelError(f"'{name}' has no revision '{revision}' on the Hub.") from None
    except errors.EntryNotFoundError:
        if (adapter := file_of(model, ADAPTER)) is not None:
            return adapter
        raise ModelError(
            f"'{model}' has no config.json on the Hub, so it is not a transformers model."
        ) from None
    except _hub_errors():
        return None


@contextlib.contextmanager
def _without_retries() -> Iterator[None]:
    """Let the hub's client try again without a line for each time: whoever asked tells what came of it."""
    logger = logging.getLogger("huggingface_hub")
    before = logger.level
    logger.setLevel(logging.ERROR)
    try:
        yield
    finally:
        logger.setLevel(before)


@contextlib.contextmanager
def _without_bars() -> Iterator[None]:
    """Let the hub's client fetch many small things without a bar for each."""
    from huggingface_hub.utils import are_progress_bars_disabled, disable_progress_bars, enable_progress_bars

    shown = not are_progress_bars_disabled()
    disable_progress_bars()
    try:
        yield
    finally:
        if shown:
            enable_progress_bars()


def local_copy(model: str) -> str:
    """What loaders take for a hub id: the id, or, since not all of them know revisions, the revision's own folder.

    Raises:
        ModelError: it is not here and cannot be downloaded.
    """
    return _snapshot(model, _OTHER_WEIGHTS) if "@" in model else model


def fetched(model: str) -> str:
    """The folder of a model; of a hub id or in a bucket, all files are fetched side by side.

    Workers that begin together on one machine fetch each file once: transformers would have all of them wait for one
    file after the other.

    Raises:
        ModelError: it is not here and cannot be downloaded.
    """
    path = resolve_model(model)
    if is_url(path):
        forget_deleted_models(folder := Bucket.of(path))
        here = local(folder, _is_read)
        if damaged := list(filter(_is_read, damaged_files(here))):
            forget_local(folder)  # it may be the copy alone
            _refuse_damaged(folder, damaged)
        return str(here)
    return _snapshot(path, [*_OTHER_WEIGHTS, *_SECOND_COPIES]) if is_hub_id(path) else path


def _snapshot(model: str, but: list[str]) -> str:
    from huggingface_hub import snapshot_download

    name, revision = _parts(model)
    options: dict[str, Any] = {"revision": revision, "ignore_patterns": but}
    try:
        return snapshot_download(name, **options)
    except _hub_errors() as error:
        raise ModelError(f"'{model}' cannot be downloaded from the Hub: {error}") from error


def _hub_errors() -> tuple[type[Exception], ...]:
    """What a request to the Hub raises. The connection errors of its HTTP client are no OSError."""
    from huggingface_hub import errors

    return (errors.HTTPError, OSError, ValueError)  # type: ignore[attr-defined]


def _parts(model: str) -> tuple[str, str]:
    name, _, revision = model.partition("@")
    return name, revision or "main"
