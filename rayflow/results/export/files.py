"""The files of an exported model. Its weights are the trained model's, and its small files are rewritten.

The train stage's own directory stays as it is, because later stages and rounds know it by its content.
"""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path
from typing import Any

from rayflow.config.generate import DecodingOptions
from rayflow.core.events import warn
from rayflow.errors import ArtifactError
from rayflow.models.chat.tokenizer import ORIGINAL_TEMPLATE, has_encoder, read_tokenizer
from rayflow.models.chat.turn_end import save_stop_tokens, turn_end
from rayflow.models.downcast import is_trained_in_float32
from rayflow.models.resolve import ADAPTER, CHECKSUMS, base_of, file_of, small_files
from rayflow.pipeline.prompt_format import FILE as PROMPT_FORMAT
from rayflow.pipeline.prompt_format import read_prompt_format
from rayflow.results.export.chat_template import Prompting, chat_template
from rayflow.results.export.modelfile import FILE as MODELFILE
from rayflow.results.export.modelfile import modelfile
from rayflow.results.export.origin import ORIGIN
from rayflow.storage.artifact import remedy
from rayflow.storage.files import read_json, replacing, sha256_of, write_json
from rayflow.storage.paths import Place, copy, scratch

CARD, TEMPLATE, GENERATION = "README.md", "chat_template.jinja", "generation_config.json"
LAST = (CHECKSUMS, "config.json", ADAPTER)
"""Written last and deleted first: no tool loads a directory without its configuration."""
_TOKENIZER = "tokenizer_config.json"
_USAGE = "## How to use it"


def write_export(model: Place, target: Place, with_weights: bool = True) -> None:
    """Export a trained model to a directory. On one file system, the weights are hard links."""
    with scratch() as directory:
        names = write_small_files(model, directory)
        if with_weights:
            weights = {name for name in read_json(directory / CHECKSUMS) if name.endswith(".safetensors")}
            copy(model, target, wanted=weights.__contains__)
        for name in sorted(names, key=LAST.__contains__):
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            with replacing(target / name) as pending:
                shutil.copyfile(directory / name, pending)


def is_exported(model: Path) -> bool:
    """Whether a directory has the files of an export, which only then has this section in its card."""
    return f"\n{_USAGE}\n" in (model / CARD).read_text(encoding="utf-8", errors="replace")


def write_small_files(model: Place, directory: Path) -> list[str]:
    """Write all files of the exported model but its weights, and return their names.

    Raises:
        ArtifactError: a file of the trained model is missing or corrupt.
    """
    source = small_files(str(model))
    checksums = read_json(source / CHECKSUMS)
    # A copy of a starting model may list these, which are written again.
    for name in (CARD, PROMPT_FORMAT, MODELFILE, ORIGIN):
        checksums.pop(name, None)
    weights = {name: digest for name, digest in checksums.items() if name.endswith(".safetensors")}
    for name in (*(checksums.keys() - weights.keys()), PROMPT_FORMAT, CARD):
        path = source / name
        is_inside = ".." not in Path(name).parts and not Path(name).is_absolute()
        if not (is_inside and path.is_file()) or (name in checksums and sha256_of(path) != checksums[name]):
            raise ArtifactError(f"{model / name} is missing or corrupt. {remedy(model.parent.parent)}")
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, directory / name)
    _add_format(str(model), directory)
    names = sorted(path.relative_to(directory).as_posix() for path in directory.rglob("*") if path.is_file())
    small = {
        name: sha256_of(directory / name) for name in names if name not in (CARD, PROMPT_FORMAT, MODELFILE)
    }
    write_json(directory / CHECKSUMS, weights | small)
    return [*names, CHECKSUMS]


def _add_format(model: str, directory: Path) -> None:
    settings, tokenizer = read_prompt_format(directory / PROMPT_FORMAT), read_tokenizer(str(directory))
    prompting, decoding = Prompting.of(settings), DecodingOptions.model_validate(settings["sample"])
    is_chat_model, base = not has_encoder(tokenizer), base_of(model)
    template = chat_template(tokenizer, prompting) if is_chat_model and not prompting.adds_nothing else None
    if is_chat_model and template is None and not prompting.adds_nothing:
        warn(
            f"The chat template of {model} cannot carry the prompt format. Apply the format of its model card."
        )
    _write_template(directory, tokenizer, template)
    _write_generation_config(directory, tokenizer, base, decoding.max_tokens)
    is_standalone = is_chat_model and base is None
    if is_standalone and (text := modelfile(tokenizer, prompting, decoding.max_tokens, decoding.stop)):
        (directory / MODELFILE).write_text(text, encoding="utf-8")
    if is_chat_model and (template or prompting.adds_nothing):
        stop = [*decoding.stop, *filter(None, [turn_end(tokenizer).text])]
        card = (directory / CARD).read_text(encoding="utf-8").partition(f"\n{_USAGE}\n")[0]
        usage = _usage(model, directory, settings, stop, decoding.max_tokens)
        (directory / CARD).write_text(f"{card}\n{_USAGE}\n\n{usage}\n", encoding="utf-8")


def _write_template(directory: Path, tokenizer: Any, template: str | None) -> None:
    """Without `template`, the model's own: the source may be an export with another format."""
    settings = read_json(directory / _TOKENIZER)
    if template is None and ORIGINAL_TEMPLATE not in settings:
        return
    settings.pop(ORIGINAL_TEMPLATE, None)
    if template is not None:
        settings[ORIGINAL_TEMPLATE] = tokenizer.chat_template
    settings["chat_template"] = template or (tokenizer.chat_template and tokenizer.get_chat_template())
    write_json(directory / _TOKENIZER, settings)
    if settings["chat_template"]:
        (directory / TEMPLATE).write_text(settings["chat_template"], encoding="utf-8")
    else:
        (directory / TEMPLATE).unlink(missing_ok=True)


def _write_generation_config(directory: Path, tokenizer: Any, base: str | None, max_tokens: int) -> None:
    """The decoding of `rayflow generate`. The base model's own settings, such as a repetition penalty, are dropped."""
    path = file_of(base, GENERATION) if base else directory / GENERATION
    stored = read_json(path) if path is not None and path.is_file() else {}
    tokens = {key: value for key, value in stored.items() if key.endswith("_token_id")}
    # vLLM ignores `do_sample`, and transformers does not save a model again that has a temperature without it.
    greedy = {"do_sample": True, "top_k": 1, "max_new_tokens": max_tokens}
    write_json(directory / GENERATION, tokens | greedy)
    if not has_encoder(tokenizer):
        save_stop_tokens(directory, tokenizer)


def fenced(text: str, language: str = "text") -> str:
    """A Markdown code block that no text can break out of."""
    fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", text))])
    return f"{fence}{language}\n{text}\n{fence}"


def _usage(model: str, directory: Path, settings: dict[str, Any], stop: list[str], max_tokens: int) -> str:
    """The card's section for a reader who has only this directory."""
    is_filled = any(Prompting.of(settings).texts) or not settings["prompts"].get("prompt_template")
    lead = (
        "Send only the question. The chat template adds the rest of the prompt of training."
        if is_filled
        else "Fill in the prompt template above, and send the result. The chat template adds any system message."
    )
    is_adapter = (directory / ADAPTER).exists()
    call = f", stop_strings={stop!r}, tokenizer=chat.tokenizer" if stop else ""
    # For an adapter, a pipeline takes the tokenizer and the generation config of the base model.
    tokenizer = ', tokenizer="."' if is_adapter else ""
    call += f", do_sample=False, max_new_tokens={max_tokens}" if is_adapter else ""
    python = (
        f'from transformers import pipeline\n\nchat = pipeline("text-generation", "."{tokenizer})\n'
        f'print(chat([{{"role": "user", "content": "..."}}]{call})[0]["generated_text"][-1]["content"])'
    )
    dtype = " --dtype float32" if is_trained_in_float32(model) else ""
    commands = ["rayflow serve ." if is_adapter else f"vllm serve . --host 127.0.0.1{dtype}"]
    commands += ["ollama create mine && ollama run mine"] if (directory / MODELFILE).exists() else []
    parts = [
        f"{lead} Decoding is greedy, for up to {max_tokens} tokens. To sample, set both `temperature` and `top_k`.",
        "In this directory:",
        fenced(python, "python"),
        fenced("\n".join(commands), "bash"),
    ]
    fields = {"stop": stop, "structured_outputs": settings["sample"].get("structured_outputs")}
    if outputs := fields["structured_outputs"]:
        fields["structured_outputs"] = {key: value for key, value in outputs.items() if value is not None}
    if request := {key: value for key, value in fields.items() if value}:
        parts += [
            "vLLM has no default for these fields. Add them to each request:",
            fenced(json.dumps(request), "json"),
        ]
    return "\n\n".join(parts)
