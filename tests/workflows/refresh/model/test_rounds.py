"""Nights whose training is a job of rounds. The training is real, and the responses are scripted."""

import pytest

import rayflow
from rayflow.rounds.history import read_history
from rayflow.workflows.refresh.deletion import RowFilter
from rayflow.workflows.refresh.operations import delete_rows
from tests.rounds.scripted import scripted_job, write_tickets


def night_settings(directory, model):
    settings = scripted_job(directory, model, 0.2, 0.5, 0.95, 0.9)
    settings["prompts"]["train"] = {"path": str(directory / "{date}.jsonl")}
    return settings | {"refresh": {"missing": "keep", "promote": {}}, "budget": {"hours": 1}}


@pytest.mark.long
def test_a_night_promotes_its_best_round_and_the_next_night_continues_it(tmp_path, tiny_model):
    settings = night_settings(tmp_path, tiny_model)
    write_tickets(tmp_path / "2026-11-20.jsonl", range(10))
    entry = rayflow.refresh(settings, date="2026-11-20", quiet=True)
    job = tmp_path / "runs/job/trained/version-1"
    assert (entry.status, read_history(job).chosen, read_history(job).stop.reason) == (
        "promoted",
        2,
        "no_gain",
    )
    assert entry.model_in_service == str(*job.glob("round-2/*-train/model"))
    assert len(list(job.glob("round-*/*-eval-sample-policy"))) == 1  # the gate's prompts choose no round
    assert rayflow.refresh(settings, date="2026-11-20", quiet=True).repeated

    write_tickets(tmp_path / "2026-11-21.jsonl", range(10, 20))
    later = rayflow.refresh(settings, date="2026-11-21", quiet=True)
    assert (later.model.status, later.model.baseline) == ("held_back", entry.model_in_service)
    assert later.model.training.tokens > 0 and later.model.training.num_replayed > 0

    once = settings | {"rounds": {"num": 1}, "budget": None}
    assert "round-" not in rayflow.refresh(once, date="2026-11-21", quiet=True).model.path

    delete_rows(tmp_path / "runs/job", RowFilter("ticket 3"), True)
    assert not list(job.glob("round-*/*-sample")) and list(job.glob("round-2/*-train/model/*.safetensors"))


@pytest.mark.long
def test_the_gates_prompts_cannot_choose_the_round(tmp_path, tiny_model):
    settings = night_settings(tmp_path, tiny_model) | {"rounds": {"num": 3}}
    del settings["prompts"]["validation"]
    write_tickets(tmp_path / "2026-11-20.jsonl", range(30))
    assert rayflow.refresh(settings, date="2026-11-20", quiet=True).status == "promoted"
    assert read_history(tmp_path / "runs/job/trained/version-1").validation.num_prompts == 6
