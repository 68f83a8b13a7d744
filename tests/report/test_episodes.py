"""Episodes in reports, and in what else reads a finished job."""

import json
from dataclasses import replace

import pytest

import rayflow
from rayflow.cli.lineage import lineage_lines
from rayflow.pipeline import tracking
from rayflow.plans.stored import open_plan
from rayflow.report import evaluation_report
from rayflow.report.episodes import episodes_section
from rayflow.report.samples import samples_section
from rayflow.results.diagnose.read import draw_sample
from rayflow.results.lineage import trace
from tests.environments.conftest import tool_model  # noqa: F401
from tests.environments.scripted import call, job, prompt
from tests.environments.written import answered, columns, episode
from tests.report import evaluation_example
from tests.viewer.conftest import text_of
from tests.viewer.example import HOSTILE


def test_the_page_has_the_errors_and_the_summary_only_numbers():
    missing = [KeyError(f"no such column: {name}") for name in ("salary", "salary", "age")]
    before = [episode(None, *missing, ending="max_turns"), episode("1", ValueError(HOSTILE))]
    after = [episode("9", "[(9,)]"), episode("no idea")]
    sides = {"baseline": columns(*before)["episodes"], "policy": columns(*after)["episodes"]}
    data = replace(
        evaluation_example.finished(),
        episodes=episodes_section(sides),
        samples=samples_section([(answered(0, after[0]), answered(0, before[0]))], 1, 0),
    )
    page = evaluation_report.page(data)
    numbers = page.summary["episodes"]
    names = ("turns", "calls", "calling", "error_rate")
    assert [[numbers[side][name] for name in names] for side in sides] == [[3, 2, 1, 1], [1.5, 0.5, 0.5, 0]]
    assert numbers["baseline"]["endings"]["max_turns"] == 0.5
    assert "episodes" in tracking._SECTIONS and "salary" not in json.dumps(page.summary)
    text = text_of(page.html())
    assert "run_sql: KeyError: 'no such column: salary' 75.0% 0.0%" in text
    assert "<img src=x" in text and "<img src=x" not in page.html()
    assert "ending reached max_turns" in text and "result [(9,)] assistant 9" in text


@pytest.mark.long
def test_a_job_of_rounds_shows_its_episodes(tmp_path, tool_model):  # noqa: F811
    module, add = "tests.environments.tools", call("add", a=1, b=2)
    plays = [call("add", a=1), add, "3"], [add, "3"], [call("add", a=0, b=0), add, add], ["<tool_call>"]
    settings = job(
        tmp_path,
        tool_model,
        [{"prompt": prompt(*plays, number=number)} for number in range(4)],
        {"tools": [f"{module}:add"], "max_turns": 3},
        reward={"kind": "function", "function": f"{module}:is_three"},
        evaluate={"drift": None, "num_samples": 4},
        rounds={"num": 2},
    )
    held_out = (json.dumps({"prompt": prompt(*plays, number=number)}) + "\n" for number in (8, 9))
    (tmp_path / "test.jsonl").write_text("".join(held_out))
    settings["prompts"]["evaluation"] = {"path": str(tmp_path / "test.jsonl")}
    rayflow.run(settings, quiet=True)

    root = tmp_path / "runs/agent"
    for folder in (root, root / "round-1"):
        summary = json.loads((folder / "summary.json").read_text())
        for side in ("baseline", "policy", "candidates"):
            own = summary["episodes"][side]
            assert (own["turns"], own["calls"], own["error_rate"]) == (2.25, 1.5, pytest.approx(1 / 3))
            assert own["endings"]["max_turns"] == own["endings"]["malformed_call"] == 0.25
        assert summary["selection"]["cut_candidates"] == summary["evaluation"]["policy_cut"] == 0
        assert summary["evaluation"]["policy_reward"] == 0.5
        assert any("raise environment.max_turns" in note for note in summary["notes"])
        text = text_of((folder / "report.html").read_text())
        assert (
            "Turns per episode 2.25 2.25 2.25" in text and "call add(a=1, b=2) result 3 assistant 3" in text
        )

    artifacts = open_plan(root / "round-1").artifacts
    ids, sample = draw_sample([artifacts["sample"], artifacts["score"]], 1, 0)
    assert sample.texts.tolist() == [[0, 1, 2, 3]]
    traced = trace(root / "round-1", f"{ids[0]}/1")
    assert traced["candidates"]["1"]["num_tokens"] == sample.lengths[0, 1] < len(add) + 10
    assert "  | call: add(a=1, b=2)\n  | result: 3\n  | assistant: 3" in "\n".join(lineage_lines(traced))
