"""A running engine that has not really loaded its new weights must not sample."""

import asyncio
import shutil
from types import SimpleNamespace

import pytest
import torch
from safetensors.torch import load_file, save_file

from rayflow.models.vllm.reload import ModelReplacer


@pytest.mark.parametrize("skipped", [None, "1.weight"])
def test_a_weight_that_the_gpu_worker_has_left_out_is_found(skipped):
    model, new = (torch.nn.Sequential(torch.nn.Linear(4, 4), torch.nn.Linear(4, 2)) for _ in range(2))
    weights = {name: each for name, each in new.state_dict().items() if name != skipped}
    worker = ModelReplacer()
    worker.model_runner = SimpleNamespace(get_model=lambda: model)
    worker.reload_weights = lambda weights_path: model.load_state_dict(weights, strict=False)
    if skipped:
        with pytest.raises(RuntimeError, match=r"1 of its weights were not reloaded, such as 1\.weight"):
            worker.reload_all_weights("model")
    else:
        worker.reload_all_weights("model")
        assert model(torch.ones(4)).equal(new(torch.ones(4)))


@pytest.mark.engine
@pytest.mark.long
def test_an_engine_that_keeps_its_former_weights_is_given_up(tiny_model, tmp_path, capsys):
    from rayflow.engines.vllm import VllmEngine

    def changed(name, factor):
        folder = shutil.copytree(tiny_model, tmp_path / name)
        weights = {key: factor * each for key, each in load_file(folder / "model.safetensors").items()}
        save_file(weights, folder / "model.safetensors", {"format": "pt"})
        return str(folder)

    async def ignore(*arguments, **options):
        pass

    async def load_both():
        has_loaded = await engine.load_model(changed("first", 1.01))
        engine._engine.collective_rpc = ignore
        return has_loaded, await engine.load_model(changed("second", 1.02))

    engine = VllmEngine(VllmEngine.Config(dtype="float32", max_model_len=64, kv_cache_gib=0.1))
    engine.stay_resident()
    engine.setup(tiny_model)
    try:
        assert asyncio.run(load_both()) == (True, False)
    finally:
        engine.close()
    assert "still those of the former weights" in "".join(capsys.readouterr())
