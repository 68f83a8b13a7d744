"""A second model of one architecture finds the first one's entry in vLLM's compile cache, and uses its own weights.

vLLM's CPU backend cannot load a traced graph, whatever the model. It traces again, and reuses only the kernels.
"""

import json
import os
import subprocess
import sys

import pytest
import torch
from transformers import AutoModelForCausalLM

from tests.conftest import build_tiny_model

SAMPLE = """
import asyncio, sys
import numpy as np
from rayflow.engines.base import SamplingOptions
from rayflow.engines.vllm import VllmEngine

async def main():
    engine = VllmEngine(VllmEngine.Config(dtype="float32", enforce_eager=False, max_model_len=64, kv_cache_gib=0.1))
    engine.setup(sys.argv[1])
    made = await engine.generate(np.array([5, 6, 7]), SamplingOptions(num_candidates=1, max_tokens=8), 0)
    open(sys.argv[2], "w").write(str([made.token_ids[0].tolist(), float(made.logprobs[0])]))
    engine.close()

asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.engine
def test_two_models_share_one_cache_entry(tmp_path):
    cache, result, entries = tmp_path / "cache", tmp_path / "result.json", []
    for seed in (1, 2):
        build_tiny_model(model := tmp_path / f"model-{seed}", seed)
        env = os.environ | {"VLLM_CACHE_ROOT": str(cache)}
        subprocess.run([sys.executable, "-c", SAMPLE, model, result], env=env, check=True)
        entries.append(set(cache.glob("torch_compile_cache/**/rank_*/*")))
        tokens, logprob = json.loads(result.read_text())
        plain = AutoModelForCausalLM.from_pretrained(model, dtype=torch.float32)
        loss = plain(torch.tensor([[5, 6, 7, *tokens]]), labels=torch.tensor([[-100] * 3 + tokens])).loss
        assert logprob == pytest.approx(-loss.item() * len(tokens), abs=1e-3)
    assert entries[0] and entries[1] == entries[0]
