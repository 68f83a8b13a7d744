"""A model that was trained in float32 keeps its update on hardware with bfloat16, unless the user sets a dtype."""

import json
import shutil

import pytest
import torch
from safetensors.torch import load_file

import rayflow
from rayflow.config import RunConfig
from rayflow.config.load import override
from rayflow.engines.transformers import TransformersEngine
from rayflow.engines.vllm import VllmEngine
from rayflow.models.downcast import default_dtype
from rayflow.models.loading import load_model
from rayflow.publish.serve import server_command
from rayflow.training.checkpoints import write_checksums

WARNING = "trained in float32 is loaded in bfloat16"


@pytest.fixture(autouse=True)
def has_bfloat16(monkeypatch):
    monkeypatch.setattr("rayflow.runtime.hardware.processor_has", lambda dtype: True)


@pytest.fixture
def trained(tiny_model, tmp_path):
    write_checksums(model := shutil.copytree(tiny_model, tmp_path / "model"))
    return str(model)


@pytest.mark.parametrize(
    ("is_trained", "dtype", "loaded", "warns"),
    [
        (True, None, torch.float32, False),
        (True, "bfloat16", torch.bfloat16, True),
        (False, None, torch.bfloat16, False),
        (False, "float32", torch.float32, False),
    ],
)
def test_engine_and_forward_pass(is_trained, dtype, loaded, warns, tiny_model, trained, capsys):
    model = trained if is_trained else tiny_model
    engine = TransformersEngine(TransformersEngine.Config(dtype=dtype, device="cpu"))
    engine.setup(model)
    assert engine._model.dtype == loaded and (WARNING in capsys.readouterr().err) == warns
    engine.close()
    assert load_model(model, dtype).dtype == loaded and (WARNING in capsys.readouterr().err) == warns


@pytest.mark.parametrize(("dtype", "asked"), [(None, "float32"), ("auto", "float32"), ("float16", "float16")])
def test_vllm_is_asked_for_float32(dtype, asked, trained, tiny_model):
    engine = VllmEngine(VllmEngine.Config(dtype=dtype))
    assert engine._arguments(trained, is_cpu=False)["dtype"] == asked
    assert engine._arguments(tiny_model, is_cpu=False)["dtype"] == (dtype or "bfloat16")


@pytest.mark.long
def test_an_adapter_keeps_the_update_of_its_base(trained, tmp_path):
    from peft import LoraConfig, get_peft_model
    from transformers import AutoModelForCausalLM

    adapter, model = tmp_path / "adapter", AutoModelForCausalLM.from_pretrained(trained)
    get_peft_model(model, LoraConfig(r=8, target_modules=["q_proj"])).save_pretrained(adapter)
    assert default_dtype(adapter) == "float32"
    line = " ".join(server_command(str(adapter), tmp_path))
    assert f"--dtype float32 --enable-lora --max-lora-rank 16 --lora-modules trained={adapter}" in line


def test_further_training_starts_from_the_exact_weights(trained, tmp_path):
    rows = tmp_path / "rows.jsonl"
    rows.write_text("".join(json.dumps({"prompt": f"story {i}", "target": "good"}) + "\n" for i in range(4)))
    settings = {"name": "second", "runs_dir": str(tmp_path), "model": trained, "source": "targets"}
    settings |= {"prompts": {"train": {"path": str(rows)}}, "evaluate": {"drift": None}}
    settings |= {"train": {"loss": "cross_entropy", "learning_rate": 1e-12}, "compute": {"runner": "local"}}
    second = rayflow.run(settings, quiet=True).model
    before, after = (load_file(f"{each}/model.safetensors") for each in (trained, second))
    torch.testing.assert_close(after, before, rtol=0, atol=1e-9)


def test_an_unset_dtype_stays_unset_and_has_the_fingerprint_of_earlier_runs():
    settings = {"name": "n", "model": "m", "prompts": {"train": {"path": "p"}}, "reward": {"kind": "exact"}}
    unset = override(RunConfig.model_validate(settings), {"seed": 2})
    assert (unset.train.precision, unset.reference.precision, unset.sample.engine.dtype) == (None,) * 3
    written = override(unset, {"train.precision": "bfloat16", "sample.engine.dtype": "bfloat16"})
    assert unset.train.identity() == written.train.identity()
    assert unset.sample.engine.identity() == written.sample.engine.identity()
