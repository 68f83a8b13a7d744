"""From a YAML file to a checked configuration, or a sentence that says what to mend.

The settings of a file stand over those of the files that it extends, and `--set` stands over both. A block
that names its `kind` is that kind's alone, wherever it stands: the settings of another kind, which would be
unknown to it or mean something else, go with the other kind. For an unknown key the error names a near one,
or rayflow's word for what other libraries call so.
"""

from __future__ import annotations

import copy
import difflib
import json
import os
from collections.abc import Collection, Iterable, Mapping
from functools import reduce
from itertools import groupby
from typing import Any, TypeVar

import yaml
from pydantic import BaseModel, ValidationError

from rayflow.config.interpret import interpret, is_text_setting, verbatim
from rayflow.config.job_kinds import JOB_KINDS, RUN, JobKind, kind_in
from rayflow.config.run import JobConfig, RunConfig
from rayflow.config.yaml_reader import Unquoted, as_yaml, parse_yaml
from rayflow.core.options import DEFAULT_KINDS, KEY_ALIASES, STORED, InvalidChoiceError
from rayflow.core.registry import KIND_ALIASES, stored_kind
from rayflow.errors import ConfigError
from rayflow.migrate.settings import has_history, respelled
from rayflow.redaction import hide
from rayflow.runtime.secrets import secret_settings, shown
from rayflow.storage import overlay
from rayflow.storage.bounded_yaml import MAX_DEPTH, BoundedLoader, YamlLimitError
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.bundled import provided
from rayflow.storage.encoding import read_text
from rayflow.storage.inputs import relocated
from rayflow.storage.paths import Place, as_place, is_url
from rayflow.storage.variables import expand_variables, typed_place
from rayflow.training.memory import CHOSEN
from rayflow.training.options import TrainOptions

_MOST = 5
"""Mistakes that are named at once; a file with more of them is most likely for something else."""
Config = TypeVar("Config", bound=JobConfig)
Model = TypeVar("Model", bound=BaseModel)

_FAMILIES = {
    "engine": "engine",
    "select": "selection",
    "pair": "pairing",
    "loss": "loss",
    "layout": "layout",
    "track": "tracker",
}
"""Families of the blocks that may leave their kind out."""

_ELSEWHERE = {
    "beta": "gamma",
    "simpo_gamma": "target_margin",
    "loss_type": "loss",
    "lr": "learning_rate",
    "lr_scheduler_type": "lr_scheduler",
    "optim": "optimizer",
    "num_train_epochs": "num_epochs",
    "max_steps": "num_epochs",
    "warmup_ratio": "warmup_fraction",
    "warmup_steps": "warmup_fraction",
    "per_device_train_batch_size": "batch_size",
    "gradient_accumulation_steps": "batch_size",
    "bf16": "precision",
    "fp16": "precision",
    "save_steps": "checkpoint_every_steps",
    "save_total_limit": "keep_checkpoints",
    "eval_steps": "choose",
    "max_length": "max_tokens",
    "max_completion_length": "max_tokens",
    "max_new_tokens": "max_tokens",
    "do_sample": "temperature",
    "n": "num_candidates",
    "num_generations": "num_candidates",
    "num_return_sequences": "num_candidates",
    "missing_eos_penalty": "members",
    "ref_model": "reference",
    "report_to": "track",
    "output_dir": "runs_dir",
    "model_name": "model",
    "model_name_or_path": "model",
    "dataset_name": "prompts",
    "reward_funcs": "reward",
    "chat_template_kwargs": "chat",
    "label_smoothing": "noise",
    "use_peft": "adapter",
    "peft_config": "adapter",
    "lora": "adapter",
    "r": "rank",
    "lora_r": "rank",
    "lora_rank": "rank",
    "lora_alpha": "alpha",
    "use_rslora": "rank_stabilized",
    "use_dora": "kind",
    "load_in_4bit": "base",
    "target_modules": "rank",
    "lora_target_modules": "rank",
    "lora_dropout": "rank",
}
"""What TRL, PEFT, transformers and vLLM call some settings: rayflow's key of the same block. A block without this
key takes no hint from here."""
_SENTENCES = {
    "max_steps": "Set num_epochs: there is no limit on the number of steps.",
    "warmup_steps": "Did you mean 'warmup_fraction'? It is a fraction of all optimizer steps.",
    "per_device_train_batch_size": (
        "Did you mean 'batch_size'? It counts the prompts of an optimizer step, over all workers."
    ),
    "gradient_accumulation_steps": (
        "It follows from batch_size, the prompts of an optimizer step over all workers, and micro_batch_tokens, the "
        "tokens of one forward pass."
    ),
    "bf16": "Set precision: bfloat16.",
    "fp16": "Set precision: bfloat16 or float32; there is no float16.",
    "eval_steps": "Set choose: {every_steps: ..}, which compares with held-out targets or SFT samples.",
    "max_length": "Set sample.max_tokens, which counts the response alone. Prompts are never truncated.",
    "do_sample": "Set temperature: 0 is greedy, and any other value samples.",
    "missing_eos_penalty": "Its members take it: set it on the reward of a positively weighted member.",
    "ref_model": "Did you mean 'reference.model'?",
    "dataset_name": "Did you mean 'prompts.train.path'?",
    "chat_template_kwargs": "Did you mean 'chat.template_kwargs'?",
    "label_smoothing": "Did you mean 'train.loss.noise'? It is a setting of the loss dpo.",
    "use_dora": "Set train.adapter.kind: dora.",
    "load_in_4bit": "For QLoRA, set train.adapter.base: 4bit, and reference.precision: 4bit.",
    "target_modules": "LoRA is always applied to all linear layers: remove it.",
    "lora_target_modules": "LoRA is always applied to all linear layers: remove it.",
    "lora_dropout": "LoRA is trained without dropout: remove it.",
    "output_dir": "The run directory is runs_dir/name.",
}
"""Said instead of the key alone, where it means something else than the name that was written."""
_LOSSES = ("beta", "gamma")
"""Written beside the loss, where TRL has it, rather than into it."""
_PLACES: tuple[tuple[str, ...], ...] = ((), ("train",), ("sample",), ("reference",), ("train", "adapter"))
"""Blocks in which a setting may be meant that was written into another one; the first is the top."""
_NEAR = 0.7
"""A slip of the fingers; less alike, a guess misleads: `best_of` would be `stop`."""


def load_config(
    path: str | Place,
    overrides: list[str] | None = None,
    schema: type[Config] = RunConfig,
    stored: bool = False,
) -> Config:
    """Read, override and check a configuration.

    Args:
        path: the YAML file; its key `extends` names another one whose settings it changes.
        overrides: "a.b=value" settings, the value read as YAML; or "@file", all settings of another file.
        schema: the job that it must describe.
        stored: whether rayflow has written the file, so that it has every setting that there was.

    Raises:
        ConfigError: the file is missing or not YAML, or a key, kind, type or value does not fit. The message
            names the file and every offending key, or the command that the file is for.
    """
    file = typed_place(path)
    data = (
        verbatim(relocated(read_settings(file), file))
        if stored
        else reduce(_merge, _layers(file, typed=True))
    )
    held = secret_settings(data) if stored else []
    data = overridden(data, overrides)
    if stored and data.get("runs_dir") == str(file.absolute().parent.parent):  # where it lies, `$` or not
        data["runs_dir"] = verbatim(data["runs_dir"])
    for kind in JOB_KINDS:
        if kind.block in data and kind.block not in schema.model_fields:
            raise ConfigError(f"{path} has a block '{kind.block}': it is for `rayflow {kind.command}`.")
    if "prompts" in data and "prompts" not in schema.model_fields and kind_in(data) is RUN:
        raise ConfigError(f"{path} has a block 'prompts' and none of another job: it is for `rayflow run`.")
    return _validate(_interpreted(data, str(path)), schema, str(path), STORED if stored else None, held)


def load_options(data: dict[str, Any], overrides: list[str] | None, schema: type[Model], what: str) -> Model:
    """Check settings that are not from a file, with overrides as in `load_config`.

    Args:
        what: names the settings in the error message.

    Raises:
        ConfigError: as `load_config`.
    """
    return _validate(_interpreted(overridden(data, overrides), what), schema, what)


def _interpreted(data: dict[str, Any], what: str) -> dict[str, Any]:
    try:
        return respelled(interpret(data))
    except ConfigError as error:
        raise ConfigError(f"{what} cannot be used:\n  {error}") from None


def kind_of_file(path: str | Place) -> JobKind:
    """The kind of job that a file describes.

    Raises:
        ConfigError: as `load_config`.
    """
    return kind_in(read_settings(path))


def schema_of(path: str | Place) -> type[JobConfig]:
    """The configuration of the job that a file describes, as `kind_of_file`."""
    return kind_of_file(path).schema


def override(config: Config, settings: dict[str, Any]) -> Config:
    """The configuration with some settings changed, each named by its dotted path, and checked again.

    Raises:
        ConfigError: as `load_config`.
    """
    return derived(config, type(config), settings)


def derived(
    config: JobConfig,
    schema: type[Config],
    settings: dict[str, Any],
    unset: Iterable[str] = (),
    whole: bool = False,
) -> Config:
    """The same for a job that another job starts, which may be of another kind.

    Args:
        unset: dotted paths of settings that get their default, or that `schema` lacks.
        whole: see `apply`.
    """
    data = as_settings(config)
    held = secret_settings(data)
    for key in unset:
        *parents, last = key.split(".")
        del reduce(dict.__getitem__, parents, data)[last]
    apply(data, copy.deepcopy(settings), whole)
    return _validate(data, schema, f"The configuration of {config.name}", accepted=held)


def as_settings(config: BaseModel) -> dict[str, Any]:
    """A configuration's JSON values, without the settings of its training that it leaves to others, or to the GPUs."""
    data = config.model_dump(mode="json")
    train = getattr(config, "train", None)
    if isinstance(train, TrainOptions):
        for name in {*CHOSEN, "learning_rate"} - train.model_fields_set:
            del data["train"][name]
    if isinstance(
        config, RunConfig
    ):  # an override may add an endpoint, which is sent only those that are set
        for name in config.sample.unset_parameters:
            data["sample"].pop(name, None)
    return data


def as_given(config: BaseModel, dumped: Mapping[str, Any]) -> dict[str, Any]:
    """A configuration's JSON values without the unset settings that would mean something else if they were set.

    For one that is sent to where the job's folder lies: what is written out there would count as given.
    """
    model = type(config)
    return {
        name: _given_within(getattr(config, name), setting)
        for name, setting in dumped.items()
        if name in config.model_fields_set
        or not (has_history(model, name) or name in getattr(model, "BINDING_IF_SET", ()))
    }


def _given_within(value: Any, dumped: Any) -> Any:
    if isinstance(value, BaseModel):
        return as_given(value, dumped)
    if isinstance(value, list | tuple) and isinstance(dumped, list):
        return [_given_within(*each) for each in zip(value, dumped, strict=True)]
    if isinstance(value, Mapping) and isinstance(dumped, dict):
        return {key: _given_within(value.get(key), each) for key, each in dumped.items()}
    return dumped


def _validate(
    data: dict[str, Any],
    schema: type[Model],
    what: str,
    context: str | None = None,
    accepted: Collection[str] = (),
) -> Model:
    """`accepted` names the secrets that a job was stored with: it must still open."""
    try:
        config = schema.model_validate(data, context=context)
    except ValidationError as error:
        lines = [
            f"  {'.'.join(map(str, loc)) or '(top)'}: {text}"
            for loc, text in _describe(error, schema, schema)
        ]
        if len(lines) > _MOST:
            lines[_MOST:] = [f"  and {len(lines) - _MOST} more"]
        raise ConfigError(f"{what} cannot be used:\n" + "\n".join(lines)) from None
    # Other settings, such as a cluster's, are not stored, and name the places where secrets are kept.
    found = secret_settings(config.model_dump(mode="json")) if isinstance(config, JobConfig) else []
    if held := [key for key in found if key not in accepted]:
        raise ConfigError(
            f"{what} cannot be used:\n  {held[0]}: is a secret, and a configuration is stored with its run. Put it "
            "into an environment variable; Hugging Face's libraries read HF_TOKEN."
        )
    return config


def _describe(
    error: ValidationError, model: type[BaseModel], job: type[BaseModel]
) -> list[tuple[tuple[Any, ...], str]]:
    """One (location, sentence) per mistake; mistakes inside a chosen kind carry their full location."""
    found = []
    for item in error.errors():
        loc = item["loc"]
        inner = item.get("ctx", {}).get("error")
        if isinstance(inner, InvalidChoiceError):
            found += [((*loc, *below), text) for below, text in _describe(inner.error, inner.model, job)]
        elif item["type"] == "extra_forbidden":
            hint = unknown_key(str(loc[-1]), fields_at(model, loc[:-1]), job)
            found.append((loc, f"unknown key. {hint}"))
        elif item["type"] == "missing":
            found.append((loc, "is required"))
        elif item["type"] == "model_type":
            found.append((loc, f"must be a block of settings, not {shown(loc[-1], item['input'])}"))
        else:
            text = item["msg"].removeprefix("Value error, ")
            given = (
                ""
                if item["input"] is None or isinstance(item["input"], dict)
                else f" (given: {shown(loc[-1] if loc else '', item['input'])})"
            )
            found.append((loc, hide(text) + given + _other_convention(loc, item["input"])))
    return found


def _other_convention(loc: tuple[Any, ...], value: Any) -> str:
    """The hint for a value that is valid in vLLM or PEFT."""
    if loc[-1:] == ("top_k",) and value == -1 and "reward" not in loc:
        return ". To disable top-k, set top_k: 0"
    if loc[-2:] == ("adapter", "kind") and value == "qlora":
        return ". For QLoRA, set train.adapter.base: 4bit"
    return ""


def read_settings(path: str | Place) -> dict[str, Any]:
    """The settings of a file over those of the files that it extends, unchecked and not interpreted.

    Raises:
        ConfigError: a file is missing or not YAML, has a key twice, or extends itself.
    """
    return reduce(_merge, _layers(typed_place(path), typed=False))


def overridden(data: dict[str, Any], overrides: Iterable[str] | None) -> dict[str, Any]:
    """Settings with others over them, in order; the result is for `interpret`.

    Args:
        data: what is changed; it may be changed in place.
        overrides: "a.b=value", the value read as YAML; or "@file", the settings of another file. Where that file
            `extends` others, `data` takes the place of the one at the bottom: a method goes over any configuration.

    Raises:
        ConfigError: one of them has another form, or its file is unusable.
    """
    for is_file, texts in groupby(overrides or (), key=lambda text: text.startswith("@")):
        if is_file:
            for text in texts:
                layers = _layers(typed_place(text[1:]), typed=True)
                data = reduce(_merge, layers[1:] or layers, data)
        else:
            apply(data, dict(_parse_override(text) for text in texts), whole=True)
    return data


def as_override(key: str, text: str | Place) -> str:
    """The override that sets `key` to a text, whatever YAML would take it for: a date, a number, a comment."""
    return f"{key}={json.dumps(str(text), ensure_ascii=False)}"


def as_overrides(settings: Mapping[str, Any] | Iterable[str]) -> list[str]:
    """Settings by their dotted paths, {"a.b": value}, as `--set` takes them, "a.b=value"; such texts as they are."""
    if not isinstance(settings, Mapping):
        return [settings] if isinstance(settings, str) else list(settings)
    return [f"{key}={as_yaml(plain(value))}" for key, value in settings.items()]


def plain(value: Any, depth: int = 0) -> Any:
    """Settings from Python as a YAML file would give them: paths are texts, numpy's numbers are Python's.

    Raises:
        ConfigError: they are too deep, or hold a function or a table.
    """
    if depth > MAX_DEPTH:
        raise ConfigError(
            f"The settings are nested more than {MAX_DEPTH} levels deep, or contain themselves."
        )
    if isinstance(value, Mapping):
        return {str(key): plain(below, depth + 1) for key, below in value.items()}
    if isinstance(value, list | tuple):
        return [plain(below, depth + 1) for below in value]
    if isinstance(value, Bucket):
        return str(value)
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if hasattr(value, "tolist"):
        return value.tolist()
    if callable(value):
        raise ConfigError(
            f"The settings hold the Python object {getattr(value, '__name__', type(value).__name__)}. Only the reward "
            'of rayflow.run, evaluate, generate and score can be one. Define it in a module, and write "module:name".'
        )
    if hasattr(value, "columns") or hasattr(value, "column_names"):
        raise ConfigError(
            f"The settings hold a {type(value).__name__}. Only a dataset of rayflow.run, evaluate, train_reward and "
            "generate can be one, such as prompts.train. Write it with to_parquet, and give the path."
        )
    return value


def apply(data: dict[str, Any], settings: dict[str, Any], whole: bool = False) -> None:
    """Change some settings in place, each named by its dotted path.

    Kinds come first, since a new kind empties its block; of the others, a later one may reach into a block that an
    earlier one has set.

    Args:
        data: what is changed.
        settings: what they become.
        whole: a block takes the place of the one that is there; else it changes only what it names, as a block of a
            file does with the file that it extends.

    Raises:
        ConfigError: a path leads through a value.
    """
    for key in sorted(settings, key=lambda key: not key.endswith(".kind")):
        _apply(data, key, settings[key], whole)


def _apply(data: dict[str, Any], key: str, value: Any, whole: bool) -> None:
    *parents, last = key.split(".")
    if len(parents) > MAX_DEPTH:
        raise ConfigError(f"Setting '{key:.80}' is nested more than {MAX_DEPTH} levels deep.")
    block: Any = data
    for name, inner in zip(parents, [*parents[1:], last], strict=False):
        place = _index(block, name, key) if isinstance(block, list) else _spelling(block, name)
        below = block[place] if isinstance(block, list) else block.get(place)
        if (name, below) == ("beta", "auto"):
            below = None
        if isinstance(below, str):  # `pair: tournament` is short for `pair: {kind: tournament}`
            below = {"name" if name.isdecimal() and "benchmarks" in parents[-2:] else "kind": below}
        if isinstance(below, list | tuple) and inner.isdecimal():
            below = list(below)
        elif not isinstance(below, dict | None):
            raise ConfigError(f"Setting '{key}': '{name}' is a value, not a block of settings.")
        # A copy: a YAML alias shares its block with other settings.
        block[place] = below = copy.copy({} if below is None else below)
        block = below
    if isinstance(block, list):
        index = _index(block, last, key)
        block[index] = value if whole else _over(block[index], value, last)
        return
    data, last = block, _spelling(block, last)
    if last == "kind" and parents and not _same_kind(value, _kind_of(data, parents[-1])):
        data.clear()
    data[last] = value if whole else _over(data.get(last), value, last)


def _spelling(block: Mapping[str, Any], key: str) -> str:
    """The name under which a block already has a setting with an alias, so that either name overrides it."""
    for alias, name in KEY_ALIASES.items():
        other = {alias: name, name: alias}.get(key)
        if other in block and key not in block and "kind" not in block and isinstance(block[other], list):
            return other
    return key


def _same_kind(one: Any, other: Any) -> bool:
    return any(stored_kind(family, one) == stored_kind(family, other) for family in KIND_ALIASES)


def _index(items: list[Any], name: str, key: str) -> int:
    if int(name) >= len(items):
        raise ConfigError(f"Setting '{key}': the list has {len(items)} entries, which are numbered from 0.")
    return int(name)


def _kind_of(block: dict[str, Any], name: str) -> Any:
    return block.get("kind", DEFAULT_KINDS.get(_FAMILIES.get(name, "")))


def _layers(path: Place, typed: bool, above: tuple[Place, ...] = ()) -> list[dict[str, Any]]:
    """The settings of a file, last, and of the files that it `extends`, each named from the folder of the next one.

    Raises:
        ConfigError: a file is missing or unusable, or a file extends itself.
    """
    if path.resolve() in above:
        raise ConfigError(f"Configuration file '{path}' extends itself.")
    data = _read_yaml(path, typed)
    base = data.pop("extends", None)
    if base is None:
        return [data]
    if not isinstance(base, str):
        given = base.text if isinstance(base, Unquoted) else "a list or a block"
        raise ConfigError(f"'extends' in '{path}' must name one file, not {given}.")
    base = os.path.expanduser(expand_variables(base))
    below = as_place(base) if is_url(base) or os.path.isabs(base) else provided(path).parent / base
    return [*_layers(below, typed, (*above, path.resolve())), data]


def _merge(base: dict[str, Any], data: dict[str, Any]) -> dict[str, Any]:
    """Block by block; one that names its `kind` replaces the whole block, whose settings were another kind's."""
    return base | {_spelling(base, key): _over(base.get(key), value, key) for key, value in data.items()}


def _over(below: Any, value: Any, name: str) -> Any:
    """One setting over another: a block changes what it names of the block below, unless it names a `kind`."""
    if isinstance(below, str) and name in _FAMILIES:
        below = {"kind": below}
    inside = isinstance(value, dict) and isinstance(below, dict) and "kind" not in value
    return _merge(below, value) if inside else value


def _read_yaml(path: Place, typed: bool) -> dict[str, Any]:
    try:
        if overlay.text_of(path) is None and provided(path).stat().st_size > BoundedLoader.max_characters:
            raise YamlLimitError(
                f"is larger than {BoundedLoader.max_characters >> 20} MiB: give data as prompts.train.path"
            )
        data = parse_yaml(overlay.text_of(path) or read_text(provided(path)), typed)
    except YamlLimitError as error:
        raise ConfigError(f"Configuration file '{path}' {error}.") from None
    except FileNotFoundError:
        near = difflib.get_close_matches(
            path.name, [p.name for p in path.parent.glob("*.y*ml")], n=1, cutoff=0.8
        )
        hint = f" Did you mean '{path.parent / near[0]}'?" if near else ""
        raise ConfigError(f"Configuration file '{path}' does not exist.{hint}") from None
    except UnicodeDecodeError:
        raise ConfigError(f"Configuration file '{path}' is not a text file.") from None
    except IsADirectoryError:
        raise ConfigError(f"Configuration file '{path}' is a directory; give a YAML file.") from None
    except OSError as error:
        raise ConfigError(f"Configuration file '{path}' cannot be read: {error}") from None
    except yaml.YAMLError as error:
        raise ConfigError(f"Configuration file '{path}' is not valid YAML: {error}") from None
    if not isinstance(data, dict):
        raise ConfigError(f"Configuration file '{path}' must contain a mapping of settings.")
    return data


def _parse_override(text: str) -> tuple[str, Any]:
    key, equals, value = text.partition("=")
    if not equals or not key.strip():
        raise ConfigError(f"--set '{text}' must have the form a.b=value, or @file.yaml.")
    key = key.strip()
    # Text needs no second pair of quotes inside the shell's: YAML would cut it at " #" and split it at ": ".
    is_text = is_text_setting(key) and not value.lstrip().startswith(("'", '"', "["))
    if value.strip(" ") in ("", "null", "Null", "NULL", "None", "~") and text != "runs_dir=~":
        return key, None
    try:
        parsed = parse_yaml(value, typed=True)
    except YamlLimitError as error:
        raise ConfigError(f"--set {key}: the value {error}.") from None
    except yaml.YAMLError as error:
        if not is_text:
            raise ConfigError(f"--set '{text}': the value is not valid YAML: {error}") from None
        parsed = value
    if not is_text or (isinstance(parsed, dict) and value.lstrip().startswith("{") and any(parsed.values())):
        return key, parsed
    written = value if key.rpartition(".")[2] == "stop" else value.strip(" ")
    return key, written if isinstance(parsed, str) else Unquoted(written, parsed)


def unknown_key(name: str, known: list[str], job: type[BaseModel]) -> str:
    """The sentence after "unknown key.".

    Args:
        name: as it was written.
        known: the keys of its block.
        job: the whole configuration, for a setting that has its place in another block.
    """
    key, sentence = _ELSEWHERE.get(name, ""), _SENTENCES.get(name, "")
    if name in _LOSSES and "loss" in known:
        return "Did you mean 'loss.gamma'?"
    if name == "label_smoothing" and "loss" in known:
        return sentence
    if key in known:
        return sentence or f"Did you mean '{key}'?"
    if near := difflib.get_close_matches(name, known, n=1, cutoff=_NEAR):
        return f"Did you mean '{near[0]}'?"
    for place in _PLACES:
        # Keys such as `kind` and `alpha` are too common to be taken for the adapter's.
        if here := ({key} if "adapter" in place else {name, key}) & {*fields_at(job, place)}:
            return sentence or f"Did you mean '{'.'.join((*place, *here))}'?"
    return f"Known: {', '.join(known)}."


def fields_at(model: type[BaseModel], loc: tuple[Any, ...]) -> list[str]:
    """The keys of the block that stands at a place of a configuration; none where no block does."""
    for name in (part for part in loc if not isinstance(part, int)):  # places in a list change nothing
        field = model.model_fields.get(str(name))
        candidates = [field.annotation] if field else []
        candidates += getattr(candidates[0], "__args__", ()) if candidates else ()
        inner = [c for c in candidates if isinstance(c, type) and issubclass(c, BaseModel)]
        if not inner:
            return []
        model = inner[0]
    return sorted(model.model_fields)
