"""Rounds on one GPU that the engine, the reference and the trainer share: sleep mode, and weights loaded in place."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from rayflow.plans.stored import open_plan
from tests.gpu.conftest import REHEARSED
from tests.gpu.test_runs import Command, finish

pytestmark = pytest.mark.gpu


def mean_difference(root: Path, model: str, device: str) -> float:
    """Between the engine's log-probabilities in a round and transformers' under `model`, per token."""
    import torch
    from peft import AutoPeftModelForCausalLM
    from transformers import AutoModelForCausalLM

    loader = AutoPeftModelForCausalLM if Path(model, "adapter_config.json").exists() else AutoModelForCausalLM
    network, differences = loader.from_pretrained(model, dtype=torch.float32).to(device).eval(), []
    for row in open_plan(root).artifacts["sample"].shards.read(0).to_pylist():
        for ids, sampled in zip(row["token_ids"], row["logprobs"], strict=True):
            whole = torch.tensor([*row["prompt_token_ids"], *ids], device=device)
            with torch.inference_mode():
                logits = network(input_ids=whole[None]).logits[0, -len(ids) - 1 : -1]
            differences.append(
                (float(logits.log_softmax(-1)[range(len(ids)), ids].sum()) - sampled) / len(ids)
            )
    return float(np.abs(differences).mean())


@pytest.mark.parametrize("runner", [None, "local"])
@pytest.mark.parametrize("adapter", [None, {"kind": "lora"}], ids=["full", "lora"])
def test_an_engine_wakes_up_with_the_last_rounds_weights(
    settings: dict[str, Any], command: Command, tmp_path: Path, device: str, runner: str, adapter: Any
) -> None:
    """With CUDA graphs, which must stay valid. The engine takes 0.8 of the GPU, so training needs it to sleep."""
    del settings["prompts"]["evaluation"]
    gpu = {"num_gpus": 0 if REHEARSED else 1}
    settings["compute"] = {
        "runner": runner,
        "sample": gpu,
        "reference": gpu,
        "train": gpu | {"num_workers": 1},
    }
    settings["reward"] = {"kind": "rule", "function": "tests.pipeline.conftest:cheerful"}
    settings["sample"] |= {"logprobs": "always", "max_tokens": 16}
    if not REHEARSED:
        settings["sample"]["engine"] |= {"gpu_memory_utilization": 0.8, "enforce_eager": False}
    settings["train"] |= {"adapter": adapter, "learning_rate": 1e-3}
    settings["rounds"] = {"num": 3}
    said = finish(command, tmp_path)
    logs = "".join(path.read_text() for path in tmp_path.glob("runs/gpu/round-*/logs/driver.log"))
    assert "again at every step" not in said and "with a new engine" not in said
    assert "into the running engine" not in said + logs
    last = tmp_path / "runs" / "gpu" / "round-3"
    stale, current = (str(next(last.parent.glob(f"round-{number}/*-train/model"))) for number in (1, 2))
    assert mean_difference(last, current, device) < mean_difference(last, stale, device) / 3
