"""`prompts_per_round: auto`."""

import pytest

import rayflow
from rayflow.config import load_config
from rayflow.rounds import size
from rayflow.rounds.configs import round_config
from tests.rounds.scripted import scripted_job, write_tickets
from tests.rounds.simulation import config_of

GPUS = {"sample": {"num_workers": 16, "num_gpus": 1}, "train": {"num_workers": 8, "num_gpus": 1}}


@pytest.mark.parametrize(
    ("compute", "num_prompts", "batch_size"),
    [
        ({"train": {"num_workers": 1}}, 64, 8),
        ({"train": {"num_workers": 4}}, 64, 8),
        ({"sample": {"num_workers": {"min": 1, "max": 3}}, "train": {"num_workers": 2}}, 192, 16),
        (GPUS, 16384, 64),
        (GPUS | {"runner": "local"}, 1024, 8),
    ],
)
@pytest.mark.parametrize("num", [1, "auto"])
def test_a_round_fills_the_pools(num, compute, num_prompts, batch_size):
    config = config_of(
        rounds={"num": num, "prompts_per_round": "auto"}, train={"batch_size": 8}, compute=compute
    )
    first = round_config(config, 1, config.model)
    assert (first.prompts.train_size, first.train.batch_size) == (num_prompts, batch_size)


def test_a_small_dataset_keeps_its_steps_and_a_number_keeps_the_batch_size():
    config = config_of(rounds={"num": 2, "prompts_per_round": 4096}, train={"batch_size": 8}, compute=GPUS)
    assert [size.batch_size(config, prompts) for prompts in (20, 160, 4000)] == [8, 20, 64]
    assert round_config(config, 1, config.model).train.batch_size == 8


@pytest.mark.long
def test_other_pools_apply_from_the_next_round_on(tmp_path, tiny_model, monkeypatch):
    settings = scripted_job(tmp_path, tiny_model, 0.2, 0.5, 0.8)
    settings["rounds"] = {"num": 2, "prompts_per_round": "auto"}
    settings["prompts"]["train"] = write_tickets(tmp_path / "train.jsonl", range(40))
    settings["train"]["batch_size"] = 1
    monkeypatch.setattr(size, "_PER_CPU_ENGINE", 8)
    rayflow.run(settings, until="score", quiet=True)
    (sampled,) = tmp_path.glob("runs/job/round-1/[0-9][0-9]-sample/manifest.json")
    before = sampled.stat().st_mtime_ns
    monkeypatch.setattr(size, "_PER_CPU_ENGINE", 16)
    rayflow.run(settings, quiet=True)
    configs = [load_config(tmp_path / f"runs/job/round-{number}/config.yaml") for number in (1, 2)]
    assert [(each.prompts.train_size, each.train.batch_size) for each in configs] == [(8, 1), (16, 2)]
    assert sampled.stat().st_mtime_ns == before
    rayflow.run(settings, quiet=True)
    assert sampled.stat().st_mtime_ns == before
