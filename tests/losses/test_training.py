"""Every registered loss in the training loop, on a tiny model: it falls, and its metrics are numbers."""

from __future__ import annotations

import dataclasses

import numpy as np
import pytest

from rayflow.core.registry import FAMILIES
from rayflow.training.backends.single import PlainBackend
from rayflow.training.checkpoints import FolderStore
from rayflow.training.dataset import GroupFile, write_groups
from rayflow.training.loop import train
from rayflow.training.metrics import read_metrics
from tests.training.helpers import small_job, write_random_groups


@pytest.fixture(scope="module")
def groups(tiny_model, tmp_path_factory):
    """Eight prompts with four responses and two pairs each; the rewards agree with the pairs."""
    folder = tmp_path_factory.mktemp("groups")
    file = GroupFile(write_random_groups(folder / "random.arrow", tiny_model, num_groups=8))
    known = {"rewards": np.array([0.1, 0.9, 0.3, 0.6]), "quantiles": np.array([0.25, 1, 0.5, 0.75])}
    write_groups(folder / "groups.arrow", [dataclasses.replace(file[i], **known) for i in range(len(file))])
    return folder / "groups.arrow"


@pytest.mark.parametrize("kind", sorted(FAMILIES["loss"]))
@pytest.mark.long
def test_every_loss_falls_in_training(kind, tiny_model, groups, tmp_path):
    job = small_job(
        tiny_model,
        groups,
        tmp_path,
        loss={"kind": kind},
        num_epochs=4,
        micro_batch_tokens=400,
        warmup_fraction=0,
    )
    train(job, PlainBackend(), FolderStore(tmp_path / "checkpoints", 1))
    first, *_, last = read_metrics(job.metrics_path)
    assert last["loss"] < first["loss"]
    assert all(value is not None and np.isfinite(value) for value in last.values())
    if kind != "cross_entropy":  # which imitates all four alike
        assert last["rewards/margins"] > first["rewards/margins"]


def test_the_parts_of_a_sum_are_logged_each_as_its_own_mean(tiny_model, groups, tmp_path):
    parts = [{"loss": "sigmoid_norm", "weight": 0.5}, {"loss": "qrpo", "weight": 2}, {"loss": "rrhf"}]
    logged = []
    for name, micro_batch_tokens in (
        ("one", 100_000),
        ("split", 60),
    ):  # a pass for each step; groups in parts
        loss = {"kind": "weighted_sum", "parts": parts}
        job = small_job(tiny_model, groups, tmp_path / name, loss=loss, micro_batch_tokens=micro_batch_tokens)
        train(job, PlainBackend(), FolderStore(tmp_path / name / "checkpoints", 1))
        logged.append(read_metrics(job.metrics_path))
    for whole, split in zip(*logged, strict=True):
        named = [whole[f"loss/{part['loss']}"] for part in parts]
        assert whole["loss"] == pytest.approx(0.5 * named[0] + 2 * named[1] + named[2], rel=1e-5)
        assert [split[f"loss/{part['loss']}"] for part in parts] == pytest.approx(named, rel=1e-4)
    assert logged[0][0]["loss/sigmoid_norm"] == pytest.approx(np.log(2), rel=0.05)
