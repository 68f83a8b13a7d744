"""A nightly table of a teacher's answers: only new prompts are paid for."""

from __future__ import annotations

import json

import pytest

import rayflow
from rayflow.errors import BudgetError, ConfigError
from tests.endpoints.stand_in import StandIn
from tests.rounds.scripted import Scripted, scripted_job, write_tickets
from tests.workflows.refresh.conftest import DAYS, Nightly


def test_only_new_prompts_are_asked_and_a_new_selection_asks_nothing(
    nightly: Nightly, tiny_model: str
) -> None:
    with StandIn() as server:
        engine = json.dumps({"kind": "openai", "url": server.url, "model": "org/big", "api": "completions"})
        settings = (f"model={tiny_model}", f"sample.engine={engine}", "sample.num_candidates=6")
        nightly.write(range(8))
        assert nightly.run(DAYS[0], *settings) == 0
        nightly.write(range(9))
        nightly.run(DAYS[1], *settings)
        nightly.run(DAYS[2], *settings, "select.beta=0.11")
        assert len(server.paid) == 9 and not any("top_k" in body for body in server.paid)
        rows = nightly.rows(2)
        assert len(rows) == 9 and all(row["policy"].startswith("big-") for row in rows)
        with pytest.raises(ConfigError, match="sample.sources: keep one entry"):
            nightly.run(DAYS[3], f"model={tiny_model}", f"sample.sources=[{{engine: {engine}}}, {{}}]")


class Student(Scripted):
    """Good once it has been trained."""

    def setup(self, model):
        super().setup(model)
        self._number = int("version-" in model)


@pytest.mark.long
@pytest.mark.parametrize("is_endpoint", [True, False])
def test_a_student_of_each_days_answers_is_promoted(tmp_path, tiny_model, is_endpoint):
    settings = scripted_job(tmp_path, tiny_model, 0.1, 0.9) | {"rounds": {"num": 1}}
    settings["prompts"]["train"] = {"path": str(tmp_path / "{date}.jsonl")}
    settings["refresh"] = {"missing": "keep", "promote": {}}
    settings["evaluate"]["engine"] = settings["sample"]["engine"] | {"kind": f"{__name__}:Student"}
    with StandIn(lambda body, number: f"answer {number} is good") as server:
        if is_endpoint:
            engine = {"kind": "openai", "url": server.url, "model": "big", "api": "completions"}
            settings["sample"]["engine"] = engine | {"price": {"input": 1000, "output": 1000}}
        else:
            settings["sample"] |= {
                "model": tiny_model,
                "engine": settings["sample"]["engine"] | {"good": [0.7]},
            }
        write_tickets(tmp_path / f"{DAYS[0]}.jsonl", range(10))
        if is_endpoint:
            with pytest.raises(BudgetError):
                rayflow.refresh(settings, ["budget.cost=0.001"], date=DAYS[0], quiet=True)
        first = rayflow.refresh(settings, date=DAYS[0], quiet=True)
        assert (first.status, first.model_version_in_service) == ("promoted", 1)
        write_tickets(tmp_path / f"{DAYS[1]}.jsonl", range(10, 14))
        later = rayflow.refresh(settings, date=DAYS[1], quiet=True)
        assert (later.table.status, later.table.rows, later.table.computed) == ("promoted", 14, 4)
        assert later.model.baseline == first.model_in_service and len(server.paid) == 14 * is_endpoint
