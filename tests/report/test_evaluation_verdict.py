"""`rayflow evaluate` judges a classifier by the rules of a run's verdict."""

import json

import pytest

import rayflow

pytestmark = pytest.mark.long
TEAMS = ["Billing"] * 40 + ["Login", "Shipping"] * 20


def evaluated(directory, model, policy, baseline):
    for name, labels in {"tickets": TEAMS, "policy": policy, "baseline": baseline}.items():
        rows = ({"prompt": f"Please help with ticket {i}.", "target": each} for i, each in enumerate(labels))
        (directory / f"{name}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    sides = {
        name: {"responses": {"path": str(directory / f"{name}.jsonl")}} for name in ("policy", "baseline")
    }
    settings = {
        "name": "teams",
        "runs_dir": str(directory),
        "model": model,
        "sample": {"engine": "fake"},
        "prompts": {"path": str(directory / "tickets.jsonl")},
        "rewards": {"label": {"kind": "exact"}},
        "compute": {"runner": "local"},
    }
    evaluation = rayflow.evaluate(settings | sides, quiet=True)
    assert rayflow.evaluate(evaluation, quiet=True) == evaluation
    return evaluation.summary["choice"], evaluation.report.read_text()


def test_a_perfect_classifier_is_better_and_not_off_topic(tmp_path, tiny_model):
    choice, page = evaluated(tmp_path, tiny_model, TEAMS, ["Billing"] * 80)
    assert choice["better"] and not choice["broken"] and not choice["warnings"]
    assert "The policy is better" in page and "Signs of collapse" not in page


@pytest.mark.parametrize("baseline", [TEAMS, [f"I see {i} teams" for i in range(80)]])
def test_one_label_for_all_is_never_called_better(tmp_path, tiny_model, baseline):
    choice, page = evaluated(tmp_path, tiny_model, ["Billing"] * 80, baseline)
    assert not choice["better"] and "Billing" in " ".join(choice["reasons"].values())
    assert "The policy is better" not in page and "it is better" not in page
