"""Each model family: one step is trained and saved, and vLLM then computes what the trainer does."""

from __future__ import annotations

from importlib.util import find_spec
from pathlib import Path

import numpy as np
import pytest

from rayflow.engines.vllm import VllmEngine
from rayflow.errors import ModelError
from tests.engines.offline_vllm import vllm_logprobs
from tests.training.families import (
    DENSE,
    EXPERTS,
    GROUPS,
    QUANTIZED,
    quantize,
    train_one_step,
    write_checkpoint,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.engine,
    pytest.mark.skipif(find_spec("vllm") is None, reason="vLLM is not installed"),
]
_NEED_TORCHVISION = ("gemma4", "qwen3_5", "qwen3_5_moe")
_BFLOAT16_ONLY = ("qwen3_5", "qwen3_5_moe")


def dtype_of(family: str) -> str:
    """In which vLLM runs a family here; skips the test if it cannot."""
    if family in _NEED_TORCHVISION and find_spec("torchvision") is None:
        pytest.skip("vLLM's code for this family imports torchvision, which the CPU installation leaves out")
    return "bfloat16" if family in _BFLOAT16_ONLY else "float32"


def assert_equal(found: list[float], trained: np.ndarray, dtype: str) -> None:
    """The step moves a log-probability by several nats."""
    print(f"largest difference in {dtype}: {np.abs(found - trained).max():.1e}")
    np.testing.assert_allclose(found, trained, atol=2e-3 if dtype == "float32" else 0.5)


@pytest.mark.parametrize("family", DENSE)
def test_a_full_model_and_an_adapter(family: str, tmp_path: Path) -> None:
    """The adapter is trained on the trained model, so that one engine serves both."""
    dtype = dtype_of(family)
    full, trained = train_one_step(
        write_checkpoint(family, tmp_path / "source"), tmp_path / "full", adapter=False
    )
    adapter, adapted = train_one_step(full, tmp_path / "adapter", adapter=True)
    assert np.abs(adapted - trained).max() > 1
    scored = vllm_logprobs(adapter, GROUPS, dtype)
    assert_equal(scored.base, trained, dtype)
    assert_equal(scored.adapted, adapted, dtype)
    assert scored.ignored == []


@pytest.mark.skipif(find_spec("torchvision") is not None, reason="torchvision is installed")
def test_a_multimodal_family_without_torchvision_names_the_package(tmp_path: Path) -> None:
    engine = VllmEngine(VllmEngine.Config(max_model_len=64))
    try:
        with pytest.raises(ModelError, match="needs torchvision"):
            engine.setup(str(write_checkpoint("gemma3", tmp_path)))
    finally:
        engine.close()


def test_an_adapter_of_the_text_model_on_the_multimodal_checkpoint(tmp_path: Path) -> None:
    dtype = dtype_of("qwen3_5")
    source = write_checkpoint("qwen3_5", tmp_path / "source")
    adapter, adapted = train_one_step(source, tmp_path / "adapter", adapter=True)
    scored = vllm_logprobs(adapter, GROUPS, dtype)
    assert_equal(scored.adapted, adapted, dtype)
    assert scored.ignored == []


@pytest.mark.parametrize(("family", "scheme"), [*((family, None) for family in EXPERTS), *QUANTIZED])
def test_a_full_model(family: str, scheme: str | None, tmp_path: Path) -> None:
    dtype = dtype_of(family)
    source = write_checkpoint(family, tmp_path / "source")
    if scheme is not None:
        quantize(source, scheme)
    full, trained = train_one_step(source, tmp_path / "full", adapter=False)
    assert_equal(vllm_logprobs(full, GROUPS, dtype).base, trained, dtype)
