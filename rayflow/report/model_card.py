"""The model card: README.md beside a trained model's weights, which says where they come from wherever they go.

It is written with the report, so it has the scores as soon as there are any, and by `rayflow merge`. The header is what
the Hugging Face hub reads. Models and files are named without their paths: those say nothing elsewhere, and may say too
much.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping, Sequence
from typing import Any

import yaml

from rayflow import __version__
from rayflow.config import PromptSource, RunConfig
from rayflow.config.reward import RewardConfig
from rayflow.core import formatting as words
from rayflow.core.options import KindOptions
from rayflow.errors import RayflowError
from rayflow.models.downcast import is_trained_in_float32
from rayflow.models.resolve import ADAPTER, adapter_config, base_of, is_encoder_decoder, is_hub_id
from rayflow.models.vllm.served_adapter import is_misread_by_vllm
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.prompt_format import FILE as FORMAT_FILE
from rayflow.pipeline.prompt_format import (
    SEVERAL,
    all_prompts,
    prompt_format,
    read_prompt_format,
    write_prompt_format,
)
from rayflow.report.benchmarks import benchmark_sections, benchmarks_markdown
from rayflow.report.job import committed
from rayflow.report.markdown import escape_markdown
from rayflow.report.names import data_name, model_name
from rayflow.report.page import replace_file
from rayflow.results.export.files import fenced
from rayflow.results.stored_config import first_round_config
from rayflow.storage.paths import Place

FILE = "README.md"
_TASKS = {"classifier": "text-classification"}
"""What the hub calls a model's use, where it is not to generate text."""
_MISREAD = (
    "## Serving\n"
    "\n"
    "Load this adapter with PEFT on `AutoModelForCausalLM`. `vllm serve --enable-lora` rejects it, or ignores "
    "some or all of it without a warning: serve the result of `rayflow merge` instead.\n"
    "\n"
)
_FLOAT32 = (
    "## Serving\n"
    "\n"
    "This model was trained in float32. Load it in float32, as with `vllm serve --dtype float32`: "
    "half precision can round its update away.\n"
    "\n"
)


def write_model_card(
    plan: Plan, method: str, scores: str, notes: Sequence[str], folder: Place | None = None
) -> Place | None:
    """Write the card of a job's trained model.

    Args:
        plan: of a run or of a reward model's training.
        method: how it was trained, in a few words.
        scores: the result in a sentence or two.
        notes: what a reader must know before quoting it.
        folder: of a model that was made of the trained one; None: of this itself.

    Returns:
        Its path; None where there is no model (yet, or any more).
    """
    trained = committed(plan).get("train")
    folder = folder or (trained.folder / "model" if trained is not None else None)
    if folder is None or not folder.is_dir():
        return None
    if isinstance(plan.config, RunConfig):
        write_prompt_format(folder, format_of_run(plan))
    replace_file(folder / FILE, card(plan, folder, method, scores, notes))
    return folder / FILE


def format_of_run(plan: Plan) -> dict[str, Any]:
    """See `prompt_format`. The run of a night reads finished prompts, so the refresh writes its format."""
    assert isinstance(plan.config, RunConfig)
    stored = plan.artifacts["train"].folder / "model" / FORMAT_FILE
    if (plan.config.root.parent.parent / "refresh.json").is_file() and stored.is_file():
        return read_prompt_format(stored)
    return prompt_format(plan.config, all_prompts(plan) if plan.artifacts["prompts"].committed else ())


def card(plan: Plan, folder: Place, method: str, scores: str, notes: Sequence[str]) -> str:
    """The text (see `write_model_card`)."""
    config = plan.config
    assert isinstance(config, RunConfig | RewardConfig)
    loss = config.train.loss.kind.rpartition(":")[2]
    is_adapter = (folder / ADAPTER).exists()
    header: dict[str, Any] = {
        "library_name": "peft" if is_adapter else "transformers",
        "pipeline_tag": _TASKS.get(getattr(config, "kind", ""), "text-generation"),
        "tags": ["rayflow", loss],
    }
    # A later round goes on with the adapter of the one before, which has the same model below it.
    base = base_of(str(plan.artifacts["train"].folder / "model")) or _original_model(config)
    if is_hub_id(base):
        header["base_model"] = base.partition("@")[0]
    facts = {
        "Base model": model_name(base),
        "Method": method,
        **_data(config, plan),
        **_teachers(config),
        **_seeds(config),
    }
    rows = "\n".join(f"| {name} | {escape_markdown(value)} |" for name, value in facts.items())
    settings = yaml.safe_dump(_settings(config), sort_keys=False, allow_unicode=True)
    remarks = "".join(f"\n- {escape_markdown(note)}" for note in notes)
    tables = "" if plan.is_untrained else benchmarks_markdown(benchmark_sections(plan))
    benchmarks = f"## Benchmarks\n\n{tables}\n\n" if tables else ""
    made = "An unchanged copy of the base model, saved" if plan.is_untrained else "Trained"
    return (
        f"---\n{yaml.safe_dump(header, sort_keys=False)}---\n\n# {config.name}\n\n"
        f"{made} with rayflow {__version__}.\n\n| | |\n|---|---|\n{rows}\n\n"
        f"## Scores\n\n{escape_markdown(scores)}\n{remarks}\n\n{benchmarks}"
        f"{_prompting(config, read_prompt_format(folder / FORMAT_FILE)) if isinstance(config, RunConfig) else ''}"
        f"{_serving(folder) if is_adapter else ''}"
        f"{_FLOAT32 if is_trained_in_float32(folder) else ''}"
        f"## Settings\n\n```yaml\n{settings}```\n"
    )


def _original_model(config: RunConfig | RewardConfig) -> str:
    """A night's own `model` is that of an earlier night, and a round's that of an earlier round."""
    if (first := first_round_config(config.root)) is not None:
        return first.model
    return (config.evaluate.original_model if isinstance(config, RunConfig) else None) or config.model


def _prompting(config: RunConfig, settings: dict[str, Any]) -> str:
    """What a request must hold to look like the training prompts."""
    source = config.prompts.train
    system, template = settings["chat"]["system"], settings["prompts"]["prompt_template"]
    templates = (
        {each.prompt_template: None for each in (source, *source.mix)} if template == SEVERAL else [template]
    )
    kwargs = config.chat.template_kwargs
    parts = [
        ("It was trained with this system message:", system),
        *(
            ("Its user messages were made from this template, with a row's columns in braces:", t)
            for t in templates
        ),
        ("Its chat template got these `chat_template_kwargs`:", json.dumps(kwargs) if kwargs else None),
    ]
    text = "".join(f"{lead}\n\n{fenced(value)}\n\n" for lead, value in parts if value)
    return f"## Prompts\n\n{text}" if text else ""


def trained_model(plan: Plan) -> Place | None:
    """The directory of a run's model; None before training, after its removal, or if the starting model won."""
    trained = committed(plan).get("train") if isinstance(plan.config, RunConfig) else None
    if trained is None or plan.is_untrained:
        return None
    return trained.folder / "model" if (trained.folder / "model").is_dir() else None


def serve_command(model: Place, engine: KindOptions | None = None) -> str:
    """The command that serves a run's model or adapter, on as many GPUs as its `engine` had.

    It is empty for an encoder-decoder, which vLLM does not serve.
    """
    if is_encoder_decoder(str(model)):
        return ""
    gpus, path = getattr(engine, "tensor_parallel_size", 1), shlex.quote(str(model))
    split = f" --tensor-parallel-size {gpus}" if gpus > 1 else ""
    if base_of(str(model)) and (_serving(model) or adapter_config(str(model)).get("use_dora")):
        return f"rayflow merge {path} merged && rayflow serve merged{split}"
    return f"rayflow serve {path}{split}"


def _serving(adapter: Place) -> str:
    """A warning for an adapter that only rayflow's engines hand to vLLM in the right form."""
    try:
        return _MISREAD if is_misread_by_vllm(str(adapter)) else ""
    except RayflowError:  # the base model is not available here
        return ""


def _data(config: RunConfig | RewardConfig, plan: Plan) -> dict[str, str]:
    """What was learned from: the file, and how much of it."""
    source: PromptSource = config.prompts.train if isinstance(config, RunConfig) else config.data.train
    trained = plan.artifacts["train"].manifest().extra
    counts = [words.count(trained["num_trained"], "prompt")] if "num_trained" in trained else []
    counts += [words.count(trained["num_pairs"], "pair")] if trained.get("num_pairs") else []
    in_round = f" in {config.name}" if first_round_config(config.root) else ""
    return {"Data": f"{data_name(source)} ({', '.join(counts)}{in_round})" if counts else data_name(source)}


def _teachers(config: RunConfig | RewardConfig) -> dict[str, str]:
    """Other models whose responses were learned from: their terms may apply to this one."""
    if not isinstance(config, RunConfig) or config.source != "sampled" or not config.sample.resolved_sources:
        return {}
    models = (model_name(source.model_name or config.model) for source in config.sample.resolved_sources)
    return {"Responses by": ", ".join(dict.fromkeys(models))}


def _seeds(config: RunConfig | RewardConfig) -> dict[str, str]:
    sampling = config.sample.seed if isinstance(config, RunConfig) else None
    return {"Seed": f"{config.seed}" + ("" if sampling is None else f", and {sampling} for sampling")}


def _settings(config: RunConfig | RewardConfig) -> Mapping[str, Any]:
    """What decides the result besides the data and the models."""
    found: dict[str, Any] = {}
    if isinstance(config, RunConfig):
        found["source"] = config.source
        if config.source == "sampled":
            sources = {source.name: source.settings for source in config.sample.resolved_sources}
            found["sample"] = {"sources": sources} if sources else config.sample.drawing().identity()
        found |= {name: part.identity() for name in ("select", "pair") if (part := getattr(config, name))}
        found |= {"pair_limits": config.pair_limits.identity()} if config.pair_limits.is_set else {}
    return found | {"train": config.train.identity()}
