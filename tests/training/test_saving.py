"""What is trained can be saved: that is tried before the first step, and nothing of the source is lost on the way."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors import safe_open
from transformers import AutoModelForCausalLM, LlamaForCausalLM

from rayflow.errors import ModelError
from rayflow.training.backends import base as backend
from rayflow.training.backends.deepspeed import DeepSpeedBackend
from rayflow.training.backends.single import PlainBackend
from rayflow.training.checkpoints import FolderStore
from rayflow.training.job import TrainJob
from rayflow.training.loop import train
from tests.training.helpers import small_job, write_random_groups
from tests.training.workers import run_workers


@pytest.fixture(scope="module")
def groups(tiny_model: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_random_groups(tmp_path_factory.mktemp("groups") / "groups.arrow", tiny_model, 4)


@pytest.fixture
def model(tiny_model: str, tmp_path: Path) -> Path:
    """A copy to change."""
    return Path(shutil.copytree(tiny_model, tmp_path / "source"))


def run(job: TrainJob) -> Path:
    train(job, PlainBackend(), FolderStore(job.output_dir / "checkpoints", 1))
    return job.model_dir


def change(path: Path, **settings: Any) -> None:
    found = json.loads(path.read_text()) if path.exists() else {}
    path.write_text(json.dumps(found | settings))


def test_settings_of_generation_that_contradict_each_other_are_kept(
    model: Path, groups: Path, tmp_path: Path
) -> None:
    """transformers reads them, as Vicuna's folder has them, and refuses to write them."""
    change(model / "generation_config.json", temperature=0.9, top_p=0.6, do_sample=False)
    change(model / "config.json", temperature=0.7)
    with pytest.raises(ValueError, match="(?i)generation"):
        AutoModelForCausalLM.from_pretrained(model).save_pretrained(tmp_path / "refused")
    saved = run(small_job(str(model), groups, tmp_path / "out"))
    name = "generation_config.json"
    assert (saved / name).read_text() == (model / name).read_text()
    assert AutoModelForCausalLM.from_pretrained(saved).generation_config.top_p == 0.6


def test_whoever_may_read_the_config_may_read_the_weights(tiny_model, groups, tmp_path):
    saved = run(small_job(tiny_model, groups, tmp_path / "out"))
    assert (saved / "model.safetensors").stat().st_mode == (saved / "config.json").stat().st_mode


def test_what_prepares_images_is_copied(model: Path, groups: Path, tmp_path: Path) -> None:
    """vLLM asks for it when a model that sees is only to write."""
    change(model / "preprocessor_config.json", size=28)
    saved = run(small_job(str(model), groups, tmp_path / "out"))
    assert json.loads((saved / "preprocessor_config.json").read_text()) == {"size": 28}
    assert "preprocessor_config.json" in json.loads((saved / "checksums.json").read_text())


def test_a_model_that_cannot_be_saved_is_not_trained(
    tiny_model: str, groups: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise ValueError("no such layout")

    monkeypatch.setattr(LlamaForCausalLM, "save_pretrained", refuse)
    job = small_job(tiny_model, groups, tmp_path / "out")
    with pytest.raises(ModelError, match="can be trained, but not saved: no such layout"):
        run(job)
    assert not job.metrics_path.exists()


def save(job: TrainJob) -> None:
    backend.LARGEST_FILE = "100KB"
    engine = DeepSpeedBackend()
    engine.setup(job)
    engine.save_model(job.model_dir, job.model_path)
    assert job.model_dir.exists()  # for every worker


@pytest.mark.trainer
@pytest.mark.parametrize("stage", [1, 3])
@pytest.mark.long
def test_several_workers_save_a_large_model_in_several_files(
    tiny_model: str, groups: Path, tmp_path: Path, stage: int
) -> None:
    job = small_job(tiny_model, groups, tmp_path / "out", zero_stage=stage)
    run_workers(2, save, job)
    assert not job.meeting_dir.exists()
    files = sorted(job.model_dir.glob("*.safetensors"))
    assert len(files) > 2 and all(path.stat().st_size < 120_000 for path in files)
    saved = {}
    for path in files:
        with safe_open(path, "pt") as file:
            saved |= {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118
    for name, weight in AutoModelForCausalLM.from_pretrained(tiny_model).state_dict().items():
        assert torch.equal(saved[name], weight), name
