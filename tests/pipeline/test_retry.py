"""Failed rows are tried again alone, and the result is that of a run in which nothing failed."""

from __future__ import annotations

import io
import itertools
import os
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import yaml
from rich.console import Console

import rayflow
from rayflow.cli.app import main
from rayflow.config import RunConfig
from rayflow.errors import ArtifactError, StageError
from rayflow.pipeline.execute import Pipeline, make_runner
from rayflow.pipeline.plan import Plan
from rayflow.plans.run import build_run_plan
from rayflow.results.verify import verify
from rayflow.storage.files import read_json
from rayflow.terminal.listener import printing_to
from tests.pipeline.helpers import tables
from tests.pipeline.outage import Outage, with_outage
from tests.trained import stage_model

ALL = list(range(10))


def run(settings: dict, **arguments: Any) -> tuple[Plan, str]:
    """The stages before the reference; returns their plan and what was printed."""
    whole, text = build_run_plan(RunConfig.model_validate(settings)), io.StringIO()
    plan = replace(whole, steps=tuple(s for s in whole.steps if s[0].name not in ("reference", "train")))
    with printing_to(Console(file=text, width=300)):
        Pipeline(plan, make_runner(plan.config)).run(**arguments)
    return plan, text.getvalue()


def undisturbed(settings: dict, outage: Outage) -> str:
    """The tables of a run without failures. Call it before anything fails."""
    found = repr(tables(run({**settings, "name": "undisturbed"})[0]))
    outage.calls("sample"), outage.calls("score")
    return found


def assert_complete(plan: Plan, expected: str) -> None:
    assert repr(tables(plan)) == expected
    assert all(finding.whole for finding in verify(plan))
    for artifact in plan.artifacts.values():
        manifest = artifact.manifest()
        assert manifest.num_failed == 0
        assert manifest.num_rows == sum(len(artifact.shards.read(i)) for i in range(manifest.num_shards))
        left = {path.name for path in artifact.folder.iterdir()}
        assert not left & {"failures.jsonl", "outdated.json"}
        assert not (artifact.folder / f"retry-{artifact.name}" / "stage.json").exists()
    assert not (plan.config.root / "retry.json").exists()


@pytest.fixture
def outage(tmp_path: Path) -> Outage:
    return Outage(tmp_path)


@pytest.fixture
def settings(settings: dict, outage: Outage) -> dict:
    return with_outage(settings, outage)


def test_only_the_failed_rows_are_paid_for_again(settings: dict, outage: Outage) -> None:
    expected = undisturbed(settings, outage)
    outage.fail("sample", 0), outage.fail("score", 5, 8, 9)  # the last two are a whole shard
    assert "--retry-failed" in run(settings)[1]
    outage.calls("sample"), outage.calls("score")
    outage.fail("sample"), outage.fail("score", 5)
    run(settings)
    assert outage.calls("sample") == outage.calls("score") == []
    plan, text = run(settings, retry_failed=True)
    assert (outage.calls("sample"), outage.calls("score")) == ([0], [0, 5, 8, 9])
    assert "2 of 3 failed rows recovered, 1 more row computed" in text
    assert [failure.detail for failure in plan.artifacts["score"].shards.failures()] == ["score is down"]
    outage.fail("score")
    assert_complete(run(settings, retry_failed=True)[0], expected)
    assert (outage.calls("sample"), outage.calls("score")) == ([], [5])
    assert "no failed rows" in run(settings, retry_failed=True)[1]


def test_a_stage_that_stopped_goes_on_with_the_same_command(settings: dict, outage: Outage) -> None:
    settings["max_failed_fraction"] = 0.05
    expected = undisturbed(settings, outage)
    outage.fail("score", 1, 2)
    for _ in range(2):
        with pytest.raises(StageError, match="2 of 10 rows failed.*run the same command") as stopped:
            run(settings)
        assert "--force-stage" not in str(stopped.value)
    outage.fail("score")
    assert_complete(run(settings)[0], expected)
    assert outage.calls("sample") == ALL and outage.calls("score") == sorted([*ALL, 1, 2, 1, 2])


@pytest.mark.parametrize(
    "select",
    [
        {"kind": "top_k", "num_accepted": 40, "shortfall": "resample"},
        {"kind": "threshold", "scale": "global", "threshold": 0.0},
    ],
)
def test_further_draws_and_measured_settings_take_in_the_rows(
    settings: dict, outage: Outage, select: dict
) -> None:
    settings["select"] = select
    expected = undisturbed(settings, outage)
    outage.fail("score", 2, 7)
    run(settings)
    outage.calls("sample"), outage.calls("score"), outage.fail("score")
    assert_complete(run(settings, retry_failed=True)[0], expected)
    assert set(outage.calls("sample")) <= set(outage.calls("score")) == {2, 7}


def test_a_recovered_further_draw_changes_a_selection_that_was_there(settings: dict, outage: Outage) -> None:
    settings["select"] = {"kind": "top_k", "num_accepted": 40, "shortfall": "resample"}
    expected = undisturbed(settings, outage)
    run(settings, only=["prompts", "sample", "score"])
    outage.fail("score", 4)
    assert repr(tables(run(settings)[0])) != expected
    outage.fail("score")
    assert_complete(run(settings, retry_failed=True)[0], expected)


def test_a_measured_beta_stays_where_a_new_one_would_sample_again(settings: dict, outage: Outage) -> None:
    settings["select"] = {"beta": {"ess": 8}, "num_accepted": 16, "text_keyed": True, "shortfall": "resample"}
    outage.fail("score", 2)
    run(settings)
    outage.calls("sample"), outage.fail("score")
    _, text = run(settings, retry_failed=True)
    assert "beta keeps the value measured" in text and set(outage.calls("sample")) <= {2}


def test_later_stages_take_in_the_rows_when_they_are_run(settings: dict, outage: Outage) -> None:
    expected = undisturbed(settings, outage)
    outage.fail("score", 3)
    plan, _ = run(settings)
    outage.fail("score")
    assert "next command that runs select" in run(settings, retry_failed=True, only=["score"])[1]
    with pytest.raises(ArtifactError, match="has retried rows that are not merged"):
        rayflow.open(plan.config.root).select(beta=0.3, quiet=True)
    assert_complete(run(settings)[0], expected)


def test_a_run_that_shares_the_files_keeps_its_rows(settings: dict, outage: Outage) -> None:
    outage.fail("score", 3)
    first = rayflow.open(run(settings)[0].config.root)
    other = first.select(beta=0.3, name="other", quiet=True)
    before = other.pairs()
    outage.fail("score")
    run(settings, retry_failed=True)
    assert other.pairs() == before
    assert len(first.select(beta=0.3, name="other", quiet=True).pairs()) > len(before)


class Killed(BaseException):
    pass


@pytest.mark.slow
def test_a_retry_that_is_killed_at_any_write_is_finished_by_the_same_command(
    settings: dict, outage: Outage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    settings["compute"] = {**settings["compute"], "shard_size": 10}
    expected = undisturbed(settings, outage)

    def counted(call: Any) -> Any:
        def write(*arguments: Any, **named: Any) -> Any:
            if next(writes) >= last:  # a killed process cleans nothing up either
                raise Killed
            return call(*arguments, **named)

        return write

    for last in itertools.count():
        own, writes = {**settings, "name": f"killed-{last}"}, itertools.count()
        outage.fail("score", 3, 6)
        run(own)
        outage.calls("sample"), outage.calls("score"), outage.fail("score")
        try:
            with monkeypatch.context() as patch:
                for name in ("replace", "link", "unlink"):
                    patch.setattr(os, name, counted(getattr(os, name)))
                run(own, retry_failed=True)
            break
        except Killed:
            assert_complete(run(own, retry_failed=True)[0], expected)
            assert outage.calls("sample") == [] and set(outage.calls("score")) == {3, 6}
    assert last > 20


def test_training_starts_again_only_for_a_row_that_reaches_it(
    settings: dict, outage: Outage, tiny_model: str, capsys: pytest.CaptureFixture[str]
) -> None:
    settings |= {
        "model": tiny_model,
        "sample": {**settings["sample"], "num_candidates": 4, "max_tokens": 6},
        "train": {"batch_size": 10, "precision": "float32"},
        "reference": {"precision": "float32"},
    }
    outage.fail("sample", 3), outage.fail("score", 3)
    manifest = stage_model(rayflow.run(settings)).parent / "manifest.json"
    before = read_json(manifest)
    outage.fail("sample"), outage.calls("sample"), outage.calls("score"), capsys.readouterr()
    rayflow.run(settings, retry_failed=True, dry_run=True)
    assert "Failed rows to retry: 1 of sample. If a recovered row reaches" in capsys.readouterr().out
    rayflow.run(settings, retry_failed=True)
    assert read_json(manifest) == before
    outage.fail("score")
    rayflow.run(settings, retry_failed=True)
    assert "Training starts again" in capsys.readouterr().out
    assert read_json(manifest)["extra"]["num_groups"] == before["extra"]["num_groups"] + 1
    assert (outage.calls("sample"), outage.calls("score")) == ([3], [3, 3])


def test_an_evaluation_asks_its_judge_only_about_the_failed_rows(
    settings: dict, outage: Outage, tmp_path: Path, tiny_model: str
) -> None:
    def evaluate(name: str, *flags: str) -> dict:
        with pytest.raises(SystemExit) as ended:
            main(["evaluate", str(path), "--set", f"name={name}", *flags])
        assert not ended.value.code
        (measure,) = Path(settings["runs_dir"], name).glob("*-measure/manifest.json")
        return read_json(measure)["extra"]

    path = tmp_path / "evaluation.yaml"
    evaluation = {
        **{key: settings[key] for key in ("runs_dir", "compute", "max_failed_fraction")},
        "model": tiny_model,
        "policy": tiny_model,
        "prompts": settings["prompts"]["train"],
        "sample": {**settings["sample"], "num_candidates": 1},
        "rewards": {"proxy": settings["reward"]},
        "side_by_side": {"judge": outage.settings("Judge")},
        "interval": {"num_resamples": 50},
        "kl": None,
    }
    path.write_text(yaml.safe_dump(evaluation))
    expected = evaluate("undisturbed")
    outage.fail("sample", 1), outage.fail("judge", 4)
    assert evaluate("retried") != expected
    for service in ("sample", "score", "judge"):
        outage.fail(service), outage.calls(service)
    assert evaluate("retried", "--retry-failed") == expected
    assert outage.calls("sample") == outage.calls("score") == [1, 1] and set(outage.calls("judge")) == {1, 4}
