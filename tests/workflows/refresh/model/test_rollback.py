"""Losses against model 0 hold a model back, and a served model that is clearly worse is rolled back."""

import json

import pytest

import rayflow
from rayflow.core.verdict_rules import Rule
from rayflow.models.resolve import model_digest
from rayflow.pipeline.verdict.decision import BenchmarkChange
from rayflow.pipeline.verdict.record import AgainstOriginal
from rayflow.results.rated_models import store_rating
from rayflow.workflows.refresh import night
from rayflow.workflows.refresh.model.serving import model_in_service, read_pointer
from rayflow.workflows.refresh.operations import promote_model
from tests.rounds.scripted import write_tickets, written_job
from tests.workflows.refresh.model.test_promotion import loop, opinion  # noqa: F401

LOST = AgainstOriginal(opinion(0.2, losses={Rule.LOSS: "The model wins 20.0% of comparisons."}))
FALLEN = BenchmarkChange(name="exam", baseline=0.9, policy=0.7, low=-0.3, high=-0.1, has_fallen=True)


@pytest.mark.long
@pytest.mark.parametrize(
    ("against_model_0", "settings", "in_service"),
    [
        (LOST, (), 0),
        (AgainstOriginal(opinion(0.8), (FALLEN,)), (), 0),
        (AgainstOriginal(opinion(0.8), (FALLEN,)), ("refresh.promote.max_benchmark_drop=0.3",), 1),
        (AgainstOriginal(opinion(0.8, losses={Rule.SLICE_LOSS: "A label fell."})), (), 1),
    ],
)
def test_the_gate_rolls_back_for_a_clear_loss(loop, against_model_0, settings, in_service):  # noqa: F811
    loop.win_rate, loop.original = 0.52, {"baseline": against_model_0}
    entry = loop.night(1, range(20, 24), *settings)
    assert (entry.model_version_in_service, loop.deployed()[-1]) == (in_service, in_service)
    assert bool(entry.rolled_back) == (in_service == 0)
    assert entry.health == ("nothing_better" if settings else "problem")


@pytest.mark.long
def test_the_next_night_completes_a_rollback_and_a_person_can_overrule_it(loop, monkeypatch):  # noqa: F811
    loop.win_rate, loop.original = 0.52, {"baseline": LOST}
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(night, "put_in_service", lambda *_: (_ for _ in ()).throw(KeyboardInterrupt))
        loop.night(1, range(20, 24))
    assert loop.version == 1
    loop.original = {}
    assert "clearly worse than model 0" in loop.night(2, []).warnings[0] and loop.deployed() == [1, 0]
    promote_model(loop.root.root, 1)
    loop.original = {"baseline": LOST}
    entry = loop.night(3, range(24, 28))
    assert (loop.version, entry.health) == (1, "problem") and "is worse than model 0" in entry.warnings[-1]


@pytest.mark.long
def test_a_model_that_people_rate_worse_gives_way_to_the_one_before_it(loop):  # noqa: F811
    loop.night(1, range(20, 24))
    model = model_in_service(loop.root.root)
    (loop.root.trained / "version-2/run.json").write_text("{}")
    store_rating(model, model_digest(model), "export", "The raters find it worse.")
    entry = loop.night(2, [])
    assert loop.deployed() == [1, 2, 1] and read_pointer(loop.root).by == "rollback"
    assert entry.health == "problem" and "The raters find it worse." in entry.rolled_back


def forgets(ticket, model, rng):
    """Each night's model has a higher reward, and forgets five more of the exam's 30 answers."""
    if ticket >= 9000:
        return "#### no" if ticket - 9000 < 5 * model else "#### yes"
    return "good" if ticket % 10 < 1 + 2 * model + (ticket < 200) * rng.random() * 9 else "poor"


@pytest.mark.long
@pytest.mark.parametrize("bar", ["auto", 0.2])
def test_a_benchmark_cannot_erode_night_by_night(tmp_path, tiny_model, bar):
    exam = tmp_path / "exam.jsonl"
    exam.write_text(
        "".join(json.dumps({"prompt": f"exam {i}", "answer": "yes"}) + "\n" for i in range(9000, 9030))
    )
    settings = written_job(tmp_path, tiny_model, forgets) | {"rounds": {}}
    settings["prompts"] = {
        "train": {"path": str(tmp_path / "{date}.jsonl")},
        "evaluation": write_tickets(tmp_path / "test.jsonl", range(200, 240)),
    }
    verifier = {"kind": "rule", "function": f"{__name__}:is_yes", "in_process": True}
    settings["evaluate"]["benchmarks"] = [
        {"name": "exam", "path": str(exam), "reward": verifier, "max_tokens": 48}
    ]
    settings["refresh"] = {"missing": "keep", "promote": {"max_benchmark_drop": bar}}
    entries = []
    for day in (1, 2):
        write_tickets(tmp_path / f"2026-11-2{day}.jsonl", range(10 * day, 10 * day + 10))
        entries.append(rayflow.refresh(settings, date=f"2026-11-2{day}", quiet=True))
    assert [each.model.status for each in entries] == ["promoted", "held_back"]
    assert "100.0% to 66.7%" in entries[1].reasons[0] and entries[1].model_version_in_service == 1


def is_yes(prompt, response):
    return float(response.endswith("yes"))
