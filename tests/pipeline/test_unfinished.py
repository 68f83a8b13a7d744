"""A run that is running or was interrupted, through the Python API and in its report."""

from __future__ import annotations

import json
import time
from dataclasses import asdict, replace

import pytest

import rayflow
from rayflow.errors import ArtifactError
from rayflow.plans.stored import open_plan
from rayflow.results.unfinished_tables import UnfinishedRunWarning
from rayflow.storage import lock
from rayflow.storage.files import write_json


def interrupted(settings: dict, **missing: list[int]) -> tuple[rayflow.Run, list[dict], list[dict]]:
    """A run up to its pairs without these shards, and the candidates and pairs that it had with them."""
    run = rayflow.run(settings, until="select", quiet=True)
    whole = run.candidates().to_pylist(), run.pairs().to_pylist()
    for name, shards in missing.items():
        open_plan(run.folder).artifacts[name.replace("_", "-")].forget(shards)
    return run, *whole


def test_tables_hold_what_is_stored_so_far(settings):
    run, candidates, pairs = interrupted(settings, sample=[0], score=[0, 1], select=[0, 1], pair=[0, 1])
    with pytest.warns(UnfinishedRunWarning, match="sample has 2 of 3 shards, score has 1 of 3 shards"):
        found = run.candidates().to_pylist()
    unscored = [row | {"reward": None, "accepted": None} for row in candidates[4 * 16 : 8 * 16]]
    assert found == unscored + candidates[8 * 16 :]
    last = {row["prompt_id"] for row in candidates[8 * 16 :]}
    with pytest.warns(UnfinishedRunWarning):
        assert run.pairs().to_pylist() == [row for row in pairs if row["prompt_id"] in last] != []
    open_plan(run.folder).artifacts["sample"].forget([1, 2])
    with pytest.raises(ArtifactError, match="has stored no candidates yet"):
        run.candidates()


def test_a_further_draw_counts_once_it_is_scored(settings):
    select = {"num_accepted": 20, "shortfall": "resample", "max_resamples": 1}
    run = rayflow.run(settings | {"select": select}, until="score", quiet=True)
    with pytest.warns(UnfinishedRunWarning, match="resample-1 has 0 of 3"):
        first = run.candidates().to_pylist()
    rayflow.run(run, until="select", quiet=True)
    artifacts = open_plan(run.folder).artifacts
    artifacts["rescore-1"].forget([1, 2])
    for name in ("select", "pair"):
        artifacts[name].set_aside()
    with pytest.warns(UnfinishedRunWarning, match="rescore-1 has 1 of 3"):
        found = run.candidates().to_pylist()
    assert len(found) == 4 * 32 + 6 * 16 and found[4 * 32 :] == first[4 * 16 :]
    assert None not in [row["reward"] for row in found]


def test_the_report_of_a_running_run_says_so_and_points_to_the_viewer(settings, monkeypatch):
    run, *_ = interrupted(settings, sample=[2], score=[1, 2], select=[0, 1, 2], pair=[0, 1, 2])
    shards = open_plan(run.folder).artifacts["sample"].shards
    for index in (0, 1):  # 100 s each, of which 60 s at the same time
        marker = replace(shards.marker(index), seconds=100.0, finished=1000.0 + 40 * index)
        write_json(shards.folder / f"{index:05d}.json", asdict(marker))
    page = run.report.read_text()
    assert "resumes it" in page and "until it stopped" in page
    assert f"rayflow view {run.folder}" in page and "2/3 shards" in page
    earlier = run.summary["total_seconds"]
    assert earlier >= 140 and run.summary["running"] is False

    (run.folder / ".lock").write_text(json.dumps(lock.own_record()))
    later = time.time() + 600
    monkeypatch.setattr("rayflow.report.unfinished.time.time", lambda: later)
    page = run.report.read_text()
    assert "Still running." in page and "resumes it" not in page
    assert earlier + 590 < run.summary["total_seconds"] <= earlier + 600.1
