"""Structured outputs on the real engines, with a model of random weights."""

import asyncio
import contextlib
import datetime
import json
import shutil
from typing import Literal

import numpy as np
import pytest
import yaml
from pydantic import BaseModel, Field
from typer.testing import CliRunner

import rayflow
from rayflow.cli.app import app
from rayflow.config import RunConfig
from rayflow.config.interpret import interpret
from rayflow.config.yaml_reader import parse_yaml
from rayflow.engines.base import SamplingOptions, TextRequest
from rayflow.engines.openai import OpenAiEngine
from rayflow.engines.structured import StructuredOutputs
from rayflow.engines.transformers import TransformersEngine
from rayflow.engines.vllm import VllmEngine
from rayflow.errors import ConfigError, StageError
from rayflow.plans.run import build_run_plan
from tests.endpoints.stand_in import StandIn

CHOICES = ["yes", 'no "é"', "yes?"]
SCHEMA = {
    "type": "object",
    "properties": {"ok": {"type": "boolean"}},
    "required": ["ok"],
    "additionalProperties": False,
}


@pytest.mark.long
@pytest.mark.parametrize("kind", [TransformersEngine, VllmEngine])
def test_every_response_keeps_its_constraint(kind, tiny_model):
    engine = kind(kind.Config(dtype="float32", max_model_len=256))
    constraints = ({"choice": CHOICES}, {"regex": "[0-9]{2}-[ab]"}, {"json": SCHEMA}, {"choice": ["Q"]})
    samplings = [
        SamplingOptions(num_candidates=12, temperature=1, structured_outputs=each) for each in constraints
    ]

    async def generated():
        return await asyncio.gather(
            *(engine.generate(np.array([5, 6], np.int32), each, 0) for each in samplings)
        )

    engine.setup(tiny_model)
    try:
        choice, regex, objects, forced = asyncio.run(generated())
    finally:
        engine.close()
    assert len(set(choice.responses)) > 1 and set(choice.responses) <= set(CHOICES)
    assert not any(map(samplings[1].structured_outputs.violation, regex.responses))
    ended = [
        text
        for text, reason in zip(objects.responses, objects.finish_reasons, strict=True)
        if reason == "stop"
    ]
    assert ended and all(json.loads(text) in ({"ok": True}, {"ok": False}) for text in ended)
    assert forced.logprobs == pytest.approx(0, abs=1e-4), "the probabilities are those after the constraint"


@pytest.mark.parametrize(
    ("regex", "allowed", "other"),
    [
        ("a.b", "a\nb", "ab"),
        (r"\W", "é", "e"),
        (r"\D", "٣", "3"),
        (r"\S", "\x85", " "),
        (r"\w+", "café", "-"),
    ],
)
def test_a_regex_is_checked_as_the_engines_enforce_it(regex, allowed, other):
    outputs = StructuredOutputs(regex=regex)
    assert (outputs.violation(allowed), outputs.violation(other)) == ("", "no match of the regex")


def test_constrained_samples_get_their_reference_recomputed():
    settings = {
        "name": "a",
        "model": "fake",
        "prompts": {"train": {"path": "a.jsonl"}},
        "reward": {"kind": "exact"},
    }
    settings["sample"] = {"structured_outputs": {"choice": CHOICES}}
    assert not build_run_plan(RunConfig.model_validate(settings)).stages["reference"].sampled
    with pytest.raises(ValueError, match="set reference.source: recompute"):
        RunConfig.model_validate(settings | {"reference": {"source": "sampler"}})


def test_an_endpoint_gets_the_constraint():
    async def responses(engine):
        constraints = (
            {"regex": ".*"},
            {"choice": CHOICES},
            {"json": SCHEMA},
            {"json": SCHEMA | {"required": []}},
        )
        common = {"prompt": "Hi", "num_candidates": 1, "max_tokens": 64, "seed": 0}
        return [
            await engine.complete(TextRequest(**common, parameters={"structured_outputs": c}))
            for c in constraints
        ]

    with StandIn() as server:
        engine = OpenAiEngine(OpenAiEngine.Config(url=server.url, model="m"))
        engine.setup("teacher")
        asyncio.run(responses(engine))
        engine.close()
    assert server.requests[1]["structured_outputs"] == {"choice": CHOICES}
    required, optional = (each["response_format"]["json_schema"] for each in server.requests[2:])
    assert required == {"name": "response", "schema": SCHEMA, "strict": True}
    assert "strict" not in optional, "OpenAI refuses it for optional keys"


def test_an_endpoints_invalid_response_is_omitted_with_the_reason(tiny_model, tmp_path):
    with StandIn() as server:
        engine = {"kind": "openai", "url": server.url, "model": "m"}
        settings = run_settings(tmp_path, tiny_model, {"json": SCHEMA}, engine)
        with pytest.raises(StageError, match="ignored structured_outputs: invalid JSON"):
            rayflow.run(settings, until="sample", quiet=True)


def run_settings(folder, model, outputs, engine):
    (folder / "rows.jsonl").write_text("".join(json.dumps({"question": f"q {i}"}) + "\n" for i in range(2)))
    return {
        "name": "a",
        "runs_dir": str(folder),
        "model": model,
        "prompts": {"train": {"path": str(folder / "rows.jsonl")}},
        "sample": {"engine": engine, "num_candidates": 2, "max_tokens": 64, "structured_outputs": outputs},
        "reward": {
            "kind": "function",
            "function": "rayflow.rewards.length:num_sentences",
            "in_process": True,
        },
        "select": "all",
        "compute": {"runner": "local"},
    }


def generated(folder, model, outputs):
    """The rows of `rayflow generate` with a constraint in YAML."""
    (folder / "rows.jsonl").write_text(json.dumps({"question": "ticket"}) + "\n")
    settings = [
        f"runs_dir={folder}",
        "compute.runner=local",
        "sample.engine=transformers",
        "sample.max_tokens=200",
    ]
    arguments = [
        "generate",
        str(model),
        "--data",
        str(folder / "rows.jsonl"),
        "--output",
        str(folder / "out.jsonl"),
    ]
    arguments += [f"--set={each}" for each in (*settings, f"sample.structured_outputs={outputs}")]
    done = CliRunner().invoke(app, arguments, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return json.loads((folder / "out.jsonl").read_text())


BOTH = {"oneOf": [{"const": 1}, {"enum": [1]}]}
"""Decoding takes `oneOf` for `anyOf`."""


def test_a_violation_that_decoding_allows_is_marked_or_fails_its_row(tiny_model, tmp_path):
    row = generated(tmp_path, tiny_model, json.dumps({"json": BOTH}))
    assert (row["response"], row["response_error"]) == ("1", "schema violation (oneOf): response")
    with pytest.raises(StageError, match="ignored structured_outputs"):
        rayflow.run(
            run_settings(tmp_path, tiny_model, {"json": BOTH}, "transformers"), until="sample", quiet=True
        )


def test_another_order_of_keys_is_generated_again(tiny_model, tmp_path):
    for keys in (["label", "reason"], ["reason", "label"], ["label", "reason"]):
        schema = {
            "type": "object",
            "properties": {key: {"const": "x"} for key in keys},
            "required": sorted(keys),
        }
        generated(tmp_path, tiny_model, json.dumps({"json": schema}))
        newest = max(tmp_path.glob("generate-*/summary.json"), key=lambda path: path.stat().st_mtime_ns)
        stored = yaml.safe_load(newest.with_name("config.yaml").read_text())
        assert list(stored["sample"]["structured_outputs"]["json"]["properties"]) == keys
    assert len(list(tmp_path.glob("generate-*"))) == 2


def test_a_template_that_opens_a_reasoning_trace_gives_a_choice(tiny_model, tmp_path):
    template = shutil.copytree(tiny_model, tmp_path / "model") / "chat_template.jinja"
    template.write_text(template.read_text().replace("assistant\n", "assistant\n<think>\n"))
    assert generated(tmp_path, template.parent, "{choice: [Yes, No]}")["response"] in ("Yes", "No")


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("{choice: [Yes, off, 1.10, true]}", {"choice": ["Yes", "off", "1.10", "true"]}),
        ("{json: {enum: [yes, 1, true, 2026-01-31]}}", {"json": {"enum": ["yes", 1, True, "2026-01-31"]}}),
        ("{json: {type: string, const: 007}}", {"json": {"type": "string", "const": "007"}}),
        (
            "{json: {properties: {no: {}}, required: [no], additionalProperties: no}}",
            {"json": {"properties": {"no": {}}, "required": ["no"], "additionalProperties": False}},
        ),
    ],
)
def test_allowed_texts_stay_as_they_were_typed(typed, meant):
    for key in ("structured_outputs", "sample.structured_outputs"):
        assert interpret(parse_yaml(f"{key}: {typed}", typed=True)) == {key: meant}


@pytest.mark.parametrize(
    ("schema", "said", "by_vllm"),
    [
        ({}, "accepts anything", True),
        ({"name": "response", "schema": SCHEMA}, "accepts anything", True),
        ({"type": "text"}, "cannot be used", True),
        ({"type": "string", "enums": ["a"]}, "Did you mean 'enum'", True),
        ({"properties": {"team": {"kind": "string"}}}, r"\$.properties.team has 'kind'", True),
        ({"type": "array", "uniqueItems": True}, "'uniqueItems' at", True),
        ({"items": {"type": "string", "not": {"const": "a"}}}, r"'not' at \$.items", True),
        ({"type": "string", "format": "phone"}, "format 'phone'", True),
        ({"maxLength": 2}, "Add 'type'", True),
        (SCHEMA | {"required": ["okay"]}, "'okay' is required", True),
        ({"anyOf": [{"type": "string"}], "maxLength": 1}, "'maxLength' beside 'anyOf'", True),
        ({"type": "number", "multipleOf": 0.5}, "'multipleOf'", False),
        ({"allOf": [{"type": "string"}, {"enum": ["a"]}]}, "'allOf'", False),
        ({"type": "string", "pattern": "^a+$", "maxLength": 2}, "'maxLength' beside a pattern", False),
    ],
)
def test_a_schema_that_would_be_ignored_is_refused(schema, said, by_vllm):
    outputs = StructuredOutputs(json=schema)
    with pytest.raises(ConfigError, match=said):
        outputs.check("transformers")
    with pytest.raises(ConfigError, match=said) if by_vllm else contextlib.nullcontext():
        outputs.check("vllm")


def test_pydantics_schemas_and_properties_named_like_keywords_are_accepted():
    class Part(BaseModel):
        contains: str = Field(max_length=5, description="text")
        day: datetime.date | None = None

    class Ticket(BaseModel):
        parts: list[Part]
        main: Part = Field(description="beside a reference")
        team: Literal["a", "b"]

    StructuredOutputs(json=Ticket.model_json_schema()).check("transformers")


def test_the_dry_run_refuses_it(tiny_model, tmp_path):
    settings = run_settings(tmp_path, tiny_model, {"json": {"type": "array", "uniqueItems": True}}, "vllm")
    with pytest.raises(ConfigError, match="uniqueItems"):
        rayflow.run(settings, dry_run=True, quiet=True)
