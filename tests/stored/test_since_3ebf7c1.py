"""What 3ebf7c1 was the first release to store: adapters, reasoning, buckets, mixtures; and its Python API."""

from __future__ import annotations

import json
import runpy
import shutil
from pathlib import Path

import pytest

from rayflow.storage.bucket import client as bucket_client
from tests.buckets.conftest import no_credentials  # noqa: F401
from tests.buckets.servers import s3_server
from tests.stored import bucket
from tests.stored.conftest import since
from tests.stored.test_folders import DATA, assert_all_stored, history, holds

pytestmark = pytest.mark.parametrize("user", since("008503d"), indirect=True)


@pytest.mark.parametrize("name", ["adapter", "reasoning", "mixture"])
@pytest.mark.long
def test_a_finished_run_is_whole_and_nothing_is_computed_again(user, name):
    before = user.json(f"runs/{name}/summary.json")
    user.calls("verify", f"runs/{name}")
    for config in (f"{name}.yaml", f"runs/{name}"):
        assert_all_stored(user.calls("run", config), Path("runs", name))
    user.calls("report", f"runs/{name}")
    holds(before, user.json(f"runs/{name}/summary.json"))


@pytest.mark.parametrize("name", ["reasoning", "mixture"])
@pytest.mark.long
def test_a_new_run_has_the_columns_and_rows_of_the_stored_one(user, name):
    stored = user.rows(f"runs/{name}")
    shutil.rmtree(f"runs/{name}")
    user.calls("run", f"{name}.yaml")
    new = user.rows(f"runs/{name}")
    for stage in DATA[:-1]:
        known = [{name: row[name] for name in stored[stage][0]} for row in new[stage]]
        assert json.dumps(known) == json.dumps(stored[stage]), stage


def test_the_reasoning_of_a_stored_run_is_exported(user):
    user.calls("export", "runs/reasoning", "--output", "pairs.jsonl")
    pairs = [json.loads(line) for line in Path("pairs.jsonl").read_text().splitlines()]
    assert pairs and all(pair["chosen"].startswith("<think>so dull</think>") for pair in pairs)


@pytest.mark.long
def test_a_killed_adapter_run_resumes_from_its_checkpoint(user):
    (metrics,) = Path("runs/killed-adapter").glob("[0-9][0-9]-train/metrics.jsonl")
    before = metrics.read_text().splitlines()
    assert len(before) == 5
    user.calls("run", "adapter.yaml", "--set", "name=killed-adapter")
    assert metrics.read_text().splitlines()[:4] == before[:4]
    for line, expected in zip(
        history(Path("runs/killed-adapter")), history(Path("runs/adapter")), strict=True
    ):
        assert line == pytest.approx(expected, rel=1e-3, abs=1e-5)


def test_a_stored_adapter_is_merged(user):
    from safetensors.torch import load_file

    user.calls("merge", str(*Path("runs/adapter").glob("*-train/model")), "merged", "--dtype", "float32")
    merged, base = (load_file(f"{folder}/model.safetensors") for folder in ("merged", "model"))
    changed = {name for name in base if not merged[name].equal(base[name])}
    assert changed and all(name.endswith("proj.weight") for name in changed)


@pytest.mark.long
def test_runs_in_a_bucket_are_read_and_resumed(user, monkeypatch, tmp_path_factory):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path_factory.mktemp("cache")))
    runs = f"s3://{bucket.NAME}/runs"
    with s3_server() as port:
        for name, value in bucket.environment(port).items():
            monkeypatch.setenv(name, value)
        bucket.upload(port, Path("bucket"))
        user.calls("verify", f"{runs}/finished")
        assert_all_stored(user.calls("run", f"{runs}/finished"), Path("bucket/runs/finished"))
        assert "score 6 rows, stored" in " ".join(
            user.calls("run", f"{runs}/unfinished", "--until", "select").split()
        )
        for name in ("finished", "unfinished"):
            user.calls("export", f"{runs}/{name}", "--output", f"{name}.jsonl")
    bucket_client.client.cache_clear()
    assert Path("unfinished.jsonl").read_text() == Path("finished.jsonl").read_text() != ""


@pytest.mark.parametrize("stored", [True, False])
def test_a_script_on_the_python_api_reads_what_it_read(user, stored):
    if not stored:
        for name in ("scripted", "scripted-again"):
            shutil.rmtree(f"runs/{name}")
    runpy.run_path("script.py")["main"]("today.json")
    holds(user.json("script.json"), user.json("today.json"))
