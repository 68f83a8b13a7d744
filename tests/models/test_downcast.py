"""An engine warns when half precision may erase what was trained in float32."""

import shutil

import pytest

from rayflow.engines.transformers import TransformersEngine
from rayflow.training.checkpoints import write_checksums


@pytest.mark.parametrize(
    ("is_trained", "dtype", "warns"),
    [(True, "bfloat16", True), (True, "float32", False), (False, "bfloat16", False)],
)
def test_only_the_downcast_of_a_trained_model_gets_a_warning(
    is_trained, dtype, warns, tiny_model, tmp_path, monkeypatch, capsys
):
    monkeypatch.setattr("rayflow.runtime.hardware.processor_has", lambda dtype: True)
    model = shutil.copytree(tiny_model, tmp_path / "model")
    if is_trained:
        write_checksums(model)
    engine = TransformersEngine(TransformersEngine.Config(dtype=dtype, device="cpu"))
    engine.setup(str(model))
    engine.close()
    assert ("trained in float32 is loaded in bfloat16" in capsys.readouterr().err) == warns
