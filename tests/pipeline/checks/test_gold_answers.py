"""What a run says about its gold answers and guards."""

import json

import pytest
import yaml

from rayflow.core.rows import Prompt
from rayflow.errors import DataError, StageError
from rayflow.pipeline.stages.benchmark import original
from rayflow.plans.run import build_run_plan
from rayflow.rewards.verifiers.choice import ChoiceVerifier
from tests.endpoints.job import invoke
from tests.pipeline.helpers import with_settings


@pytest.fixture
def run(settings, tmp_path):
    def run(table, reward, *arguments, **changes):
        (tmp_path / "rows.csv").write_text(table)
        changes |= {
            "prompts": {"train": {"path": str(tmp_path / "rows.csv")}},
            "reward": reward,
            "select": "all",
        }
        (tmp_path / "run.yaml").write_text(yaml.safe_dump(settings | changes))
        return invoke("run", str(tmp_path / "run.yaml"), *(arguments or ("--dry-run", "--until", "select")))

    return run


@pytest.mark.parametrize(("columns", "taken"), [("response;Answer", "Answer"), ("output;level", "output")])
def test_the_dry_run_names_the_gold_column(run, columns, taken):
    reward = {"kind": "ensemble", "members": [{"reward": "exact"}]}
    said = run(f"question;{columns}\nWhy?;a;b\n", reward)
    assert f"Reward 'exact' checks responses against the column '{taken}'." in said


def test_ambiguous_numbers_ask_for_the_separator(run):
    with pytest.raises(DataError, match="decimal_separator"):
        run("question;answer\nA?;3,5\nB?;7\n", "math")
    assert "such as 1.234 are ambiguous" in run("question;answer\nA?;1.234\nB?;7\n", "math")
    assert "are ambiguous" not in run("question;answer\nA?;1.234\nB?;7.5\n", "math")
    assert "are ambiguous" not in run(
        "question;answer\nA?;1.234\nB?;3,5\n", {"kind": "math", "decimal_separator": ","}
    )


def test_a_run_with_nothing_to_train_on_names_the_guard(run, tiny_model):
    reward = {
        "kind": "function",
        "function": "tests.pipeline.conftest:even",
        "verifier": True,
        "guards": {"min_words": 99},
    }
    with pytest.raises(StageError, match=r"guard min_words \(too short\) lowered the reward of 32 responses"):
        run("question\nWhy?\nHow?\n", reward, "--until", "train", model=tiny_model)


def test_a_benchmark_asks_questions_with_one_stem_and_other_options(settings, tmp_path):
    rows = [{"question": "Which is prime?", "choices": [str(n), "7"], "answer": "B"} for n in (4, 6, 6)]
    (tmp_path / "mmlu.jsonl").write_text("\n".join(map(json.dumps, rows)))
    benchmark = {
        "name": "mmlu",
        "path": str(tmp_path / "mmlu.jsonl"),
        "reward": "choice",
        "prompt_template": "{question}\n{choices}",
    }
    stage = build_run_plan(with_settings(settings, evaluate={"benchmarks": [benchmark]})).stages[
        "bench-mmlu-prompts"
    ]
    uses = []
    asked = [
        row for row in stage.read(lambda row: uses.append(row.uses()["choices"])) if isinstance(row, Prompt)
    ]
    assert [row.question for row in asked] == [f"Which is prime?\nA. {n}\nB. 7" for n in (4, 6)]
    assert "not read" not in uses
    assert ChoiceVerifier(ChoiceVerifier.Config()).score(original(asked[0]), ["A", "B"]).tolist() == [0, 1]


def test_a_placeholder_among_exact_answers_gets_a_warning(run):
    assert "n/a or NaN in 1 rows" in run("question;answer\nA?;n/a\nB?;Rome\n", "exact")
