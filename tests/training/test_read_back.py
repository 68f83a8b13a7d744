"""A saved model that is not the trained one is never called finished, and its training is not lost."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file, save_file

from rayflow.training import checkpoints, read_back
from rayflow.training.backends import base
from rayflow.training.backends.deepspeed import DeepSpeedBackend
from rayflow.training.backends.single import PlainBackend
from rayflow.training.checkpoints import FolderStore
from rayflow.training.dataset import GroupFile
from rayflow.training.job import TrainJob
from rayflow.training.loop import train
from rayflow.training.pack import pack
from rayflow.training.read_back import Expected, Probe, SavedModelError, probe_groups
from rayflow.training.saved_weights import weight_problems
from rayflow.training.scorers import RewardScorer, build_scorer, load_reward_model
from rayflow.training.steps import Steps
from tests.training.helpers import random_branches, small_job, write_random_groups
from tests.training.test_saving import change, run
from tests.training.workers import compute_in_half, run_workers

Damage = Callable[[Path], None]
NORM = "model.norm.weight"
PROBE = Probe(probe_groups(random_branches(1)))


@pytest.fixture(scope="module")
def groups(tiny_model: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_random_groups(tmp_path_factory.mktemp("groups") / "groups.arrow", tiny_model, 4)


def edit_weights(edit: Callable[[dict[str, torch.Tensor]], object]) -> Damage:
    def damage(directory: Path) -> None:
        (path,) = directory.glob("*.safetensors")
        weights = {name: weight.clone() for name, weight in load_file(path).items()}
        edit(weights)
        save_file(weights, path, {"format": "pt"})

    return damage


def damage_saves(patch: pytest.MonkeyPatch, damage: Damage, directory_name: str = "") -> None:
    """Let the files be written wrongly, always or only into the directory of that name."""
    write = base._write_files

    def damaged(model: Any, state: Any, tokenizer: Any, directory: Path, source: str) -> None:
        write(model, state, tokenizer, directory, source)
        if directory.name.startswith(directory_name):
            damage(directory)

    patch.setattr(base, "_write_files", damaged)


NUDGE = edit_weights(lambda weights: weights[max(weights)].mul_(1.01).add_(1e-4))
MISSING = edit_weights(lambda weights: weights.pop(NORM))
FP8 = edit_weights(lambda weights: weights.update({NORM: weights[NORM].to(torch.float8_e4m3fn)}))
HALF = edit_weights(
    lambda weights: weights.update({NORM: weights[NORM].bfloat16()})
)  # all ones: no value changes


@pytest.mark.parametrize(
    ("damage", "options", "message"),
    [
        (NUDGE, {}, f"tensor {NORM} is different"),
        (MISSING, {}, f"lack 1 of its weights, such as {NORM}"),
        (HALF, {}, "is stored in a smaller dtype"),
        (lambda path: change(path / "config.json", rms_norm_eps=1e-4), {}, "rms_norm_eps=0.0001, not 1e-06"),
        (
            lambda path: (path / "chat_template.jinja").write_text("-"),
            {},
            "tokenizer differs in the chat template",
        ),
        (
            lambda path: change(path / "tokenizer_config.json", eos_token="<|pad|>"),
            {},
            "in the special tokens",
        ),
        (NUDGE, {"adapter": {"rank": 4}}, r"lora_B\S* is different"),
    ],
)
def test_what_is_saved_wrongly_is_not_trained(
    damage: Damage,
    options: dict[str, Any],
    message: str,
    tiny_model: str,
    groups: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    damage_saves(monkeypatch, damage)
    job = small_job(tiny_model, groups, tmp_path, **options)
    with pytest.raises(SavedModelError, match=f"{message}.* Nothing was trained"):
        run(job)
    assert not job.metrics_path.exists() and not list(tmp_path.glob("*model*"))


@pytest.mark.parametrize(
    "stored", ["{{ messages }}\r\n", [{"name": "default", "template": "{{ messages }}"}]]
)
def test_a_template_that_is_saved_in_another_form_is_the_same_template(
    stored: Any, tiny_model: str, groups: Path, tmp_path: Path
) -> None:
    source = shutil.copytree(tiny_model, tmp_path / "source")
    (source / "chat_template.jinja").unlink()
    change(source / "tokenizer_config.json", chat_template=stored)
    job = small_job(str(source), groups, tmp_path / "out")
    run(job)
    assert (job.model_dir / "chat_template.jinja").read_text().strip() == "{{ messages }}"


def test_only_the_trained_weights_are_hashed(tiny_model, groups, tmp_path, monkeypatch):
    hashed, sha256_of = [], checkpoints.sha256_of
    monkeypatch.setattr(checkpoints, "sha256_of", lambda path: hashed.append(path) or sha256_of(path))
    job = small_job(tiny_model, groups, tmp_path, checkpoint_every_steps=0)
    run(job)
    assert [path.parent.name for path in hashed if path.suffix == ".safetensors"] == ["model.partial"]
    assert not checkpoints.wrong_files(job.model_dir)


def test_a_failure_after_the_last_step_loses_no_training(
    tiny_model: str, groups: Path, tmp_path: Path
) -> None:
    """The adapter's weights are right, and only its outputs show the wrong scaling."""
    job = small_job(
        tiny_model, groups, tmp_path, adapter={"rank": 4}, learning_rate=0.01, checkpoint_every_steps=0
    )
    with pytest.MonkeyPatch.context() as patch:
        damage_saves(patch, lambda path: change(path / "adapter_config.json", lora_alpha=0.1), "model")
        with pytest.raises(SavedModelError, match="log-probabilities .*model.rejected.* step 2"):
            run(job)
    assert not job.model_dir.exists()
    kept = (tmp_path / "model.rejected" / "adapter_model.safetensors").read_bytes()
    steps: list[object] = []
    train(job, PlainBackend(), FolderStore(tmp_path / "checkpoints", 1), steps.append)
    assert not steps and (job.model_dir / "adapter_model.safetensors").read_bytes() == kept
    assert not (tmp_path / "model.rejected").exists() and not job.saving_progress_path.exists()


def test_a_reward_model_is_compared_by_its_scores(tiny_model: str, tmp_path: Path) -> None:
    scorer = RewardScorer(load_reward_model(tiny_model, "float32", seed=0))
    with torch.no_grad():
        scores = scorer(PROBE.batch())
    base.write_model(scorer, None, tmp_path / "right", tiny_model, Expected.of(PROBE, scores, torch.float32))
    with pytest.raises(SavedModelError, match="its scores of stored responses are"):
        base.write_model(
            scorer, None, tmp_path / "wrong", tiny_model, Expected.of(PROBE, scores + 0.1, torch.float32)
        )
    assert not (tmp_path / "wrong").exists() and weight_problems(tmp_path / "right") == []


def test_without_room_for_a_second_model_the_headers_are_checked(
    tiny_model: str, groups: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_back, "allocatable_bytes", lambda: 1000)
    monkeypatch.delattr(read_back, "load_model")
    damage_saves(monkeypatch, MISSING, "model")
    with (
        pytest.warns(UserWarning, match="not enough RAM to load"),
        pytest.raises(SavedModelError, match=f"{NORM}.* step 2"),
    ):
        run(small_job(tiny_model, groups, tmp_path))


@pytest.mark.parametrize(
    ("damage", "message"), [(MISSING, "lack 1 of its weights"), (FP8, "quantized tensors")]
)
def test_the_headers_show_a_model_that_was_saved_wrongly(
    damage: Damage, message: str, tiny_model: str, tmp_path: Path
) -> None:
    base.write_model(
        build_scorer(small_job(tiny_model, tmp_path, tmp_path)), None, tmp_path / "model", tiny_model
    )
    damage(tmp_path / "model")
    (problem,) = weight_problems(tmp_path / "model")
    assert message in problem


def save_between_steps(job: TrainJob) -> tuple[bool, str]:
    """Whether saving leaves the weights as they were, and the error of a damaged save."""
    compute_in_half()
    read_back._TOLERANCES["bfloat16"] = (
        1e-3,
        0.0,
    )  # the same kernels and layout: the rounding must be the saved one
    backend = DeepSpeedBackend()
    backend.setup(job)
    steps, unchanged = Steps(job, GroupFile(job.groups_path), backend), True
    for number, plan in steps.plans(0):
        steps.run(number, plan)
        with torch.no_grad():
            before = backend.logprobs(pack(PROBE.groups, shared=False))
        backend.save_model(job.model_dir, job.model_path, PROBE)
        with torch.no_grad():
            unchanged &= backend.logprobs(pack(PROBE.groups, shared=False)).equal(before)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(SavedModelError) as error:
        damage_saves(patch, NUDGE)
        backend.save_model(job.model_dir, job.model_path, PROBE)
    return unchanged, str(error.value)


def every_stage(jobs: list[TrainJob]) -> list[tuple[bool, str]]:
    return [save_between_steps(job) for job in jobs]


@pytest.mark.trainer
@pytest.mark.slow
def test_several_workers_probe_the_rounded_weights_and_fail_together(
    tiny_model: str, groups: Path, tmp_path: Path
) -> None:
    settings = [
        {"zero_stage": 1},
        {"zero_stage": 2},
        {"zero_stage": 3},
        {"zero_stage": 3, "adapter": {"rank": 4}},
    ]
    jobs = [
        small_job(tiny_model, groups, tmp_path / str(i), precision="bfloat16", num_epochs=3, **each)
        for i, each in enumerate(settings)
    ]
    first, second = run_workers(2, every_stage, jobs)
    assert first == second
    assert all(unchanged and "is different" in error for unchanged, error in first)
    assert json.loads((jobs[0].model_dir / "config.json").read_text())["dtype"] == "bfloat16"
