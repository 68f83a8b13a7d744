"""Both engines sample with an adapter as it is: their log-probabilities are those of the model with it."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from rayflow.core.options import build
from rayflow.core.registry import resolve
from rayflow.engines.base import SamplingOptions
from rayflow.errors import ModelError
from rayflow.models.vllm.lora import adapter_arguments
from rayflow.training.reference import ReferenceScorer
from tests.training.helpers import write_adapter

PROMPT = np.array([1, 40, 41, 42, 2, 1, 50], np.int32)
SAMPLING = SamplingOptions(num_candidates=8, temperature=1.0, max_tokens=16)
ENGINES: dict[str, dict[str, Any]] = {
    "transformers": {"device": "cpu"},
    "vllm": {"kv_cache_gib": 0.25, "max_num_seqs": 16},
}


@pytest.fixture(scope="module")
def adapter(tiny_model: str, tmp_path_factory: pytest.TempPathFactory) -> str:
    return write_adapter(tiny_model, tmp_path_factory.mktemp("adapter") / "model", size=0.2)


def logprobs(model: str, responses: tuple[np.ndarray, ...]) -> np.ndarray:
    scorer = ReferenceScorer(model, "float32")
    scorer.setup()
    return scorer.score([(PROMPT, responses)])[0]


@pytest.mark.parametrize("kind", ["transformers", pytest.param("vllm", marks=pytest.mark.engine)])
@pytest.mark.long
async def test_an_engine_samples_with_the_adapter(kind: str, adapter: str, tiny_model: str) -> None:
    pytest.importorskip(kind)
    engine = build("engine", resolve("engine", kind).Config(dtype="float32", **ENGINES[kind]))
    engine.setup(adapter)
    try:
        made = await engine.generate(PROMPT, SAMPLING, 4096)
    finally:
        engine.close()
    np.testing.assert_allclose(made.logprobs, logprobs(adapter, made.token_ids), atol=2e-3)
    assert np.abs(made.logprobs - logprobs(tiny_model, made.token_ids)).max() > 1


@pytest.mark.parametrize(
    ("options", "reason"), [({"kind": "dora"}, "an adapter of DoRA"), ({"rank": 600}, "of rank 600")]
)
def test_what_vllm_cannot_use_is_refused_with_a_way_out(
    options: dict[str, Any], reason: str, tiny_model: str, tmp_path: Path
) -> None:
    folder = write_adapter(tiny_model, tmp_path / "model", **options)
    with pytest.raises(ModelError, match=f"{reason}, which vLLM cannot sample with. Merge it"):
        adapter_arguments(folder)
    assert adapter_arguments(tiny_model) == {}


def test_an_engine_has_room_for_the_rank(adapter: str) -> None:
    assert adapter_arguments(adapter)["max_lora_rank"] == 8
