"""Structured outputs on the real engines, with a model of random weights."""

import asyncio
import json

import numpy as np
import pytest

from rayflow.config import RunConfig
from rayflow.engines.base import SamplingOptions, TextRequest
from rayflow.engines.openai import OpenAiEngine
from rayflow.engines.transformers import TransformersEngine
from rayflow.engines.vllm import VllmEngine
from rayflow.pipeline.plans.run import build_run_plan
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
    assert all(map(samplings[1].structured_outputs.allows, regex.responses))
    ended = [
        text
        for text, reason in zip(objects.responses, objects.finish_reasons, strict=True)
        if reason == "stop"
    ]
    assert ended and all(json.loads(text) in ({"ok": True}, {"ok": False}) for text in ended)
    assert forced.logprobs == pytest.approx(0, abs=1e-4), "the probabilities are those after the constraint"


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


def test_an_endpoint_gets_the_constraint_and_is_checked():
    async def responses(engine):
        constraints = ({"regex": ".*"}, {"choice": CHOICES}, {"json": SCHEMA})
        common = {"prompt": "Hi", "num_candidates": 1, "max_tokens": 64, "seed": 0}
        return [
            await engine.complete(TextRequest(**common, parameters={"structured_outputs": c}))
            for c in constraints
        ]

    with StandIn() as server:
        engine = OpenAiEngine(OpenAiEngine.Config(url=server.url, model="m"))
        engine.setup("teacher")
        found = asyncio.run(responses(engine))
        engine.close()
    assert [each.missing for (each,) in found] == ["", *["the server ignored structured_outputs"] * 2]
    assert server.requests[1]["structured_outputs"] == {"choice": CHOICES}
    assert server.requests[2]["response_format"]["json_schema"]["schema"] == SCHEMA
