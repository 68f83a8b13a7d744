"""What is published of a job: its files, and a card for a reader who has nothing else. No path is in either."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from itertools import chain
from pathlib import Path
from typing import Any, Literal

import yaml

from rayflow.config import PromptSource, RunConfig, load_config, schema_of
from rayflow.config.job_kinds import kind_of
from rayflow.config.reward import RewardConfig
from rayflow.core.options import KindOptions
from rayflow.core.registry import shown_kind
from rayflow.errors import ArtifactError, ConfigError
from rayflow.models.resolve import (
    ADAPTER,
    CHECKSUMS,
    base_of,
    damaged_files,
    file_of,
    is_encoder_decoder,
    is_hub_id,
)
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.prompt_format import FILE as PROMPT_FORMAT
from rayflow.pipeline.run_dir import run_name
from rayflow.pipeline.trl_export import pair_schema, trl_rows
from rayflow.plans.stored import open_any, open_plan, served_run
from rayflow.report.data_set import CARD, write_data_set
from rayflow.report.markdown import escape_markdown
from rayflow.report.names import data_name, model_name, title_of
from rayflow.results.export.files import write_small_files
from rayflow.results.result import keeps_start, objection_to, refuse_unearned, result_note, run_of_model
from rayflow.results.stored_config import first_round_config, stored_config
from rayflow.results.tables import responses_are_given
from rayflow.rounds.weights import stored_model
from rayflow.sources.files.hub import is_on_hub
from rayflow.sources.layouts.fields import SCORES
from rayflow.storage import overlay
from rayflow.storage.artifact import remedy
from rayflow.storage.bounded_yaml import BoundedLoader
from rayflow.storage.code_file import without_directory
from rayflow.storage.files import read_json, sha256_of, write_json
from rayflow.storage.paths import Place, as_place, local
from rayflow.workflows.refresh.commands import chosen_version
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.model.serving import required_pointer
from rayflow.workflows.refresh.retention import ERASED
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.export import export


@dataclass(frozen=True)
class Wishes:
    """The options of `rayflow publish` that decide what is sent."""

    preferences: bool = False
    version: int | None = None
    license: str | None = None
    base_model: str | None = None
    model: bool = False


@dataclass(frozen=True)
class Contents:
    """What a repository is to hold.

    Attributes:
        kind: of repository.
        name: the job's.
        files: of this machine, by their paths in the repository; the card is not among them.
        header, text: of the card.
        usage: Python that loads it, with REPO in the place of the repository's name.
    """

    kind: Literal["model", "dataset"]
    name: str
    files: dict[str, Path]
    header: dict[str, Any]
    text: str
    usage: str
    warnings: tuple[str, ...] = ()

    def card(self, repo: str) -> str:
        """README.md of the repository `repo`."""
        header = yaml.safe_dump({key: value for key, value in self.header.items() if value}, sort_keys=False)
        usage = self.usage.replace("REPO", json.dumps(repo))
        return f"---\n{header}---\n\n{self.text.strip()}\n\n## How to load it\n\n```python\n{usage}\n```\n"


def contents_of(folder: Place, wishes: Wishes, scratch: Path) -> Contents:
    """What is published of a job; files that are made for it lie in `scratch`.

    Raises:
        ArtifactError: it is not finished, or damaged.
        ConfigError: the job has no such thing.
    """
    if wishes.base_model is not None and not is_hub_id(wishes.base_model):
        raise ConfigError(f"--base-model {wishes.base_model} is not a Hub id: write ORG/NAME.")
    if wishes.model and (wishes.preferences or wishes.version is not None):
        raise ConfigError("--model publishes the model in service: remove --preferences and --version.")
    if RefreshFolder.is_one(folder) and wishes.model:
        refresh = RefreshFolder.open(folder)
        required_pointer(refresh)
        return replace(_of_run(served_run(refresh.root), wishes, scratch), name=refresh.name)
    if RefreshFolder.is_one(folder):
        return _table(RefreshFolder.open(folder), wishes, scratch / "table")
    if wishes.version is not None:
        raise ConfigError(f"--version: {folder} is not a nightly table, so it has no versions.")
    if wishes.preferences:
        notes = () if keeps_start(folder) else tuple(filter(None, [result_note(folder)]))
        return replace(_pairs(open_plan(folder), wishes, scratch), warnings=notes)
    if run := run_of_model(folder):
        return _of_run(run, wishes, scratch)
    refuse_unearned(folder)
    return _of_run(folder, wishes, scratch)


def _of_run(folder: Place, wishes: Wishes, scratch: Path) -> Contents:
    plan = open_any(folder)
    warnings = tuple(filter(None, [result_note(folder), objection_to(plan.config.root)]))
    return replace(_model(plan, wishes, scratch), warnings=warnings)


def _model(plan: Plan, wishes: Wishes, scratch: Path) -> Contents:
    config = plan.config
    if not isinstance(config, RunConfig | RewardConfig):
        raise ConfigError(f"{config.root} is an evaluation, which trains no model. Name the run.")
    stored = stored_model(plan.artifacts["train"])
    if not (config.root / ERASED).exists():
        kind_of(config).report(plan)  # the card is written with the report
    folder = local(stored)
    if damaged := damaged_files(folder, remembered=False) if (folder / CHECKSUMS).exists() else [CHECKSUMS]:
        raise ArtifactError(f"{stored / damaged[0]} is missing or corrupt. {remedy(config.root)}")
    # Only what training has written: whatever else somebody has put there stays.
    checksums = read_json(folder / CHECKSUMS)
    files = {name: folder / name for name in (*checksums, PROMPT_FORMAT) if (folder / name).is_file()}
    card = folder / CARD
    if isinstance(config, RunConfig) and PROMPT_FORMAT in files:
        (exported := scratch / "exported").mkdir()
        files = {name: path for name, path in files.items() if name.endswith(".safetensors")}
        files |= {name: exported / name for name in write_small_files(folder, exported)}
        card, checksums = files.pop(CARD), read_json(files[CHECKSUMS])
    base = wishes.base_model or base_of(str(folder)) or _first_model(config)
    if ADAPTER in files:
        write_json(scratch / ADAPTER, read_json(files[ADAPTER]) | _named_on_hub(base))
        files[ADAPTER], checksums[ADAPTER] = scratch / ADAPTER, sha256_of(scratch / ADAPTER)
    write_json(files.setdefault(CHECKSUMS, scratch / CHECKSUMS), checksums)
    header, text = _card_parts(card)
    header |= {
        "base_model": base.partition("@")[0] if is_hub_id(base) else None,
        "datasets": _on_hub(config.prompts.train if isinstance(config, RunConfig) else config.data.train),
        **({"license": wishes.license} if wishes.license else _license_of(base)),
    }
    return Contents("model", _name(config.root), files, header, text, _loading(header, str(folder)))


def _first_model(config: RunConfig | RewardConfig) -> str:
    """What the job began with: a later round's own model is the round's before."""
    if (first := first_round_config(config.root)) is not None:
        return first.model
    if not (isinstance(config, RunConfig) and RefreshFolder.is_one(config.root.parent)):
        return config.model
    model = config.evaluate.original_model or config.model
    run = as_place(model).parent.parent
    return _first_model(stored_config(run, RunConfig)) if (run / "run.json").is_file() else model


def _named_on_hub(base: str) -> dict[str, str | None]:
    if not is_hub_id(base):
        raise ConfigError(
            f"The adapter's base model is {base}, which Hub users cannot load. Give that model's Hub id: "
            "--base-model ORG/NAME."
        )
    name, _, revision = base.partition("@")
    return {"base_model_name_or_path": name, "revision": revision or None}


def _license_of(model: str) -> dict[str, Any]:
    card = file_of(model, CARD)
    header = _card_parts(card)[0] if card is not None else {}
    return {key: header.get(key) for key in ("license", "license_name", "license_link", "language")}


def _loading(header: dict[str, Any], model: str) -> str:
    task = "Seq2SeqLM" if is_encoder_decoder(model) else "CausalLM"
    if header["pipeline_tag"] == "text-classification":
        task = "SequenceClassification"
    remark = "  # with its base model; needs peft" if header["library_name"] == "peft" else ""
    return (
        f"from transformers import AutoModelFor{task}, AutoTokenizer\n\n"
        f"tokenizer = AutoTokenizer.from_pretrained(REPO)\nmodel = AutoModelFor{task}.from_pretrained(REPO){remark}"
    )


def _pairs(plan: Plan, wishes: Wishes, folder: Path) -> Contents:
    config = plan.config
    assert isinstance(config, RunConfig)
    if "pair" not in plan.artifacts:
        raise responses_are_given(plan, "pairs", config.root)
    plan.artifacts["pair"].manifest()
    rows = chain.from_iterable(trl_rows(plan.artifacts, config.chat))
    if (first := next(rows, None)) is None:
        raise ArtifactError(f"{config.root} has no pair to publish. `rayflow report` shows the rewards.")
    schema = pair_schema(not isinstance(first["prompt"], str), SCORES[0] in first)
    write_data_set(chain([first], rows), schema, folder, "Preference pairs generated by rayflow.")
    return _data_set(f"{_name(config.root)}-preferences", config, wishes, folder)


def _table(refresh: RefreshFolder, wishes: Wishes, folder: Path) -> Contents:
    record = refresh.record(chosen_version(refresh, wishes.version))
    export(PreferenceTable(refresh.table), record, folder, "trl")
    path = refresh.attempts / record.attempt / "config.yaml"
    config = load_config(path, [], schema_of(path), stored=True) if overlay.is_file(path) else None
    return _data_set(refresh.name, config if isinstance(config, RunConfig) else None, wishes, folder)


def _data_set(name: str, config: RunConfig | None, wishes: Wishes, folder: Path) -> Contents:
    header, text = _card_parts(folder / CARD)
    files = {f"data/{path.name}": path for path in sorted((folder / "data").iterdir())}
    header["license"] = wishes.license
    unit = "pairs" if "dpo" in header["tags"] else "completions"
    if config is not None:
        header["source_datasets"] = _on_hub(config.prompts.train)
        facts = {
            unit.title(): f"{header['dataset_info']['splits'][0]['num_examples']:,}",
            "Prompts": data_name(config.prompts.train),
            "Responses by": wishes.base_model or _public_name(config.sample.model or config.model),
            "Candidates": f"{config.sample.num_candidates} for each prompt, at temperature {config.sample.temperature}",
            "Reward": _reward(config.reward),
            "Method": " x ".join(title_of(part) for part in (config.select, config.pair) if part),
            "Seed": config.seed,
        }
        if not config.selects:
            facts = {key: facts[key] for key in (unit.title(), "Prompts")} | {
                "Responses by": "the source dataset"
            }
        elif config.source == "given":
            del facts["Candidates"]
            facts["Responses by"] = "the source dataset"
            facts["Reward"] = _reward(config.reward) if config.reward else "the source dataset's"
        elif sources := config.sample.resolved_sources:
            policy = wishes.base_model or _public_name(config.model)
            models = {
                each.name: _public_name(each.model_name) if each.model_name else policy for each in sources
            }
            facts["Responses by"] = ", ".join(f"{model} ({name})" for name, model in models.items())
            counts = (f"{each.sampling.num_candidates} of {each.name}" for each in sources)
            facts["Candidates"] = f"{', '.join(counts)} for each prompt"
        text += "\n| | |\n|---|---|\n" + "".join(
            f"| {key} | {escape_markdown(value)} |\n" for key, value in facts.items()
        )
    is_model_labelled = config is not None and config.reward is not None and config.source == "sampled"
    text += f"\nNo person has labelled these {unit}. " if is_model_labelled else "\n"
    if unit == "pairs":
        text += (
            "`score_chosen` and `score_rejected` are the reward's scores, "
            'where it gave any; a response whose `finish_reason` is "length" was truncated.'
        )
    usage = f'from datasets import load_dataset\n\n{unit} = load_dataset(REPO, split="train")'
    return Contents("dataset", name, files, header, text, usage)


def _reward(reward: KindOptions | None) -> str:
    """Its kind, and its model or function; not its settings, among which is a server's address."""
    model = getattr(reward, "model", None)
    which = _public_name(model) if model else without_directory(getattr(reward, "function", ""))
    return f"{shown_kind(reward.kind)} {which}".strip() if reward else "none"


def _public_name(model: str) -> str:
    return model if is_hub_id(model) else model_name(model)


def _name(root: Place) -> str:
    return run_name(root).replace("/", "-")


def _on_hub(source: PromptSource) -> list[str]:
    return (
        [source.path] if is_on_hub(source.path) else [name for part in source.mix for name in _on_hub(part)]
    )


def _card_parts(path: Path) -> tuple[dict[str, Any], str]:
    """A card's header and text; no header where it has none that can be read."""
    whole = path.read_text(encoding="utf-8-sig", errors="replace")
    try:
        before, header, text = whole.split("---\n", 2)
        found = yaml.load(header, BoundedLoader)  # noqa: S506, it is a safe loader
    except (ValueError, yaml.YAMLError):
        return {}, whole
    return (found, text) if isinstance(found, dict) and not before.strip() else ({}, whole)
