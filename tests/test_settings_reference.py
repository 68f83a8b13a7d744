"""The settings reference and the JSON Schema agree with the options classes."""

from __future__ import annotations

import json
import re
from collections import Counter

import jsonschema
import pytest
import yaml
from typer.testing import CliRunner

from rayflow.cli.app import app
from rayflow.config import RunConfig
from rayflow.config.interpret import interpret
from rayflow.config.job_kinds import kind_in
from rayflow.config.load import load_options
from rayflow.config.reference.catalog import Catalog
from rayflow.config.reference.descriptions import described
from rayflow.config.reference.markdown import REGENERATE
from rayflow.config.yaml_reader import parse_yaml
from rayflow.core.options import Options
from rayflow.errors import ConfigError
from tests.readme import BLOCKS, ROOT

RUN = "name: a\nmodel: org/model\nprompts: {train: {path: p.jsonl}}\nreward: math\n"
SHIPPED = sorted((ROOT / "jobs/configs").rglob("*.yaml"))


def settings(*arguments):
    return CliRunner().invoke(app, ["settings", *arguments], catch_exceptions=False).output


@pytest.fixture(scope="module")
def page():
    return settings()


@pytest.fixture(scope="module")
def validator():
    schema = json.loads(settings("--json-schema"))
    jsonschema.Draft7Validator.check_schema(schema)
    return jsonschema.Draft7Validator(schema)


def run_with(text):
    return yaml.safe_load(RUN) | yaml.safe_load(text)


def loaded(data):
    return load_options(json.loads(json.dumps(data)), None, kind_in(data).schema, "The settings")


def test_the_reference_is_up_to_date(page):
    is_current = (ROOT / "rayflow/docs/REFERENCE.md").read_text(encoding="utf-8") == page
    assert is_current, f"run: {REGENERATE}"


def test_every_setting_has_a_description():
    assert Catalog(with_cluster=True).undescribed() == [], "describe these under `Attributes:`"


def test_descriptions_are_read_from_the_class_and_its_bases():
    class Base(Options):
        """A base.

        Attributes:
            a, b: shared, and
                continued: on a second line.
            c: replaced.

        Source:
            d: not a setting.
        """

    class Derived(Base):
        """Derived.

        Attributes:
            c: its own.
        """

    shared = "shared, and continued: on a second line."
    assert described(Derived) == {"a": shared, "b": shared, "c": "its own."}


def test_every_section_has_its_own_anchor_and_a_key_is_found_by_its_path(page):
    anchors = Counter(re.sub(r"[^\w -]", "", each.lower()) for each in re.findall(r"^#+ (.+)", page, re.M))
    assert [anchor for anchor, count in anchors.items() if count > 1] == []
    assert "| `train.adapter.rank` | int >\u00a00 | `32` |" in page
    assert "| `refresh.gate.min_rows` |" in page and "| `train.loss.target_margin` |" in page


def test_settings_are_searched_by_a_word():
    found = settings("compute.score.num_gpus")
    assert "num_gpus (rayflow run): float ≥\u00a00; default 0.0" in found and "learning_rate" not in found
    assert "prompts.train.without" in settings("decontaminate")
    with pytest.raises(ConfigError, match="No setting mentions 'zzz'"):
        settings("zzz")


@pytest.mark.parametrize("path", SHIPPED, ids=lambda path: str(path.relative_to(ROOT / "jobs/configs")))
def test_a_shipped_file_is_valid_and_not_with_a_misspelt_key(validator, path):
    data = yaml.safe_load(path.read_text(encoding="utf-8"))
    validator.validate(data)
    assert not validator.is_valid(data | {"sead": 1})


def test_the_examples_of_the_manual_that_load_are_valid(validator):
    checked = 0
    for text in (text for language, text in BLOCKS if language == "yaml"):
        try:
            data = yaml.safe_load(RUN) | interpret(parse_yaml(text, typed=True))
            config = loaded(data)
        except (ConfigError, TypeError, yaml.YAMLError):  # part of another file, or it needs a plugin
            continue
        validator.validate(data)
        validator.validate(yaml.safe_load(config.to_yaml()))
        checked += 1
    assert checked > 30


@pytest.mark.parametrize(
    "text",
    [
        "{select: rso, pair: {kind: rs_dpo, eta: 0.9}, train: {loss: {kind: dpo, gamma: 0.1}}}",
        "select: {kind: gumbel, beta: {ess: 24}}",
        "reward: {kind: function, function: 'm:f'}",
        "train: {loss: {gamma: 0.2}, zero_stage: auto}",
        "train: {loss: 'rayflow.losses.ipo:Ipo'}",
        "train: {loss: {kind: 'rayflow.losses.ipo:Ipo', gamma: 0.2}}",
        "prompts: {train: [{path: a.jsonl}, {path: b.jsonl, split: 2024}]}",
        "prompts: {train: {path: a.jsonl, decontaminate: [b.jsonl, {path: c.jsonl}]}}",
        "{sample: {stop: END}, chat: {thoughts: null}}",
        "evaluate: {benchmarks: gsm8k}",
        "evaluate: {benchmarks: [ifeval, {name: gsm8k, limit: 3, reward: {truncated: verify}}]}",
        "reward: {kind: judge, judge: {kind: engine, model: m}, rubric: [Short., {criterion: Kind., points: 2}]}",
        "notify: {slack: {url_env: HOOK, events: failed}, command: [echo, 1]}",
        "notify: {command: echo done}",
        "compute: {sample: {num_workers: {max: 4}}}",
        "{refresh: {promote: true}, prompts: {train: {path: a}, evaluation: {path: b}}}",
    ],
)
def test_a_short_form_that_loads_is_valid(validator, text):
    loaded(run_with(text))
    validator.validate(run_with(text))


@pytest.mark.parametrize(
    "text",
    [
        "train: {learning_rat: 0.1}",
        "train: {loss: {kind: dpo, gama: 0.1}}",
        "train: {loss: {gama: 0.1}}",
        "train: {loss: {kind: sft, gamma: 0.1}}",
        "train: {loss: dop}",
        "select: {beta: {es: 24}}",
        "train: {batch_size: 0}",
        "train: {zero_stage: 4}",
        "sample: {temperature: warm}",
        "reward: {kind: maths}",
        "reward: {kind: ensemble, members: [{reward: {kind: math, colunm: a}}]}",
        "prompts: {train: [{pth: a.jsonl}]}",
        "evaluate: {benchmarks: [gsm9k]}",
        "interval: {confidence: 0.9}",
        "refresh: {gate: {min_row: 1}}",
    ],
)
def test_a_mistake_is_invalid(validator, text):
    with pytest.raises(ConfigError):
        loaded(run_with(text))
    assert not validator.is_valid(run_with(text))


def test_a_plugin_and_an_extending_file_may_have_settings_that_the_schema_cannot_know(validator):
    validator.validate({"extends": "base.yaml", "train": {"loss": {"kind": "mine:Loss", "tau": 1}}})
    validator.validate({"extends": "base.yaml", "reward": {"column": "gold"}})
    assert {*RunConfig.model_fields, "extends"} == {
        *validator.schema["definitions"]["RunConfig"]["properties"]
    }
