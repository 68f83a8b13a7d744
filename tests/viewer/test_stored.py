"""Every job that an earlier version has stored, on a disk and in a bucket."""

from __future__ import annotations

import html
import re
import shutil
import sys
from dataclasses import replace

import pytest

from rayflow.storage.paths import copy
from rayflow.workflows.refresh.folder import RefreshFolder
from tests.buckets.conftest import bucket, no_credentials, proxy, s3_port, scheme  # noqa: F401
from tests.stored.bucket import environment
from tests.stored.conftest import VERSIONS, unpack
from tests.viewer import example
from tests.viewer.conftest import ids_on, text_of


@pytest.fixture(scope="module", params=VERSIONS)
def stored(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("stored")
    unpack(request.param, directory)
    return directory / "runs"


def test_every_job_and_tab_opens_without_its_plug_ins(stored, serve):
    site, waiting, seen = serve(stored), ["/"], {}
    while waiting:
        path = waiting.pop()
        seen[path] = page = site.get(path)
        assert 'problem"' not in page, text_of(page)
        tabs = "".join(re.findall(r'<nav class="tabs".*?</nav>', page, re.DOTALL))
        found = re.findall(r'<a href="(/[^"]*)">', tabs) + re.findall(
            r'<th scope="row"><a [^>]*href="([^"]*)"', page
        )
        waiting += {html.unescape(each) for each in found} - {*seen, *waiting}
    jobs = {f"/{path.parent.relative_to(stored)}/" for path in stored.rglob("run.json")}
    assert jobs <= seen.keys() and "parts" not in sys.modules
    erased = {f"/{path.parent.relative_to(stored)}/" for path in stored.rglob("erased.json")}
    assert all(ids_on(seen[job]) for job in jobs - {"/study/", *erased})
    assert "Win rate" in seen["/finished/?tab=held-out"] and "chosen over" in seen["/reward/?tab=held-out"]
    index = text_of(seen["/"])
    assert re.search(r"rounds rejection [^()]*(\([^()]*\)[^()]*?)+ rounds finished", index)
    assert "killed-sampling run killed" in index
    assert "In round-2" in site.get("/rounds/round-1/?full=1")
    assert site.ids("/finished/?q=good&scope=response") and site.ids("/finished-evaluation/?show=better")


def test_a_table_shows_any_version_and_the_rows_that_were_held_back(stored, serve):
    folder = RefreshFolder(stored / "nightly")
    failed = {"passed": False, "reason": "The reward fell."}
    folder.write_record(replace(folder.record(2), passed=False, verdicts=[failed]))
    (folder.promotions / "00000002.json").unlink()
    site = serve(folder.table)
    first, second = site.ids("/"), site.ids("/?version=2")
    assert "The newest version, 2, is held back." in site.get("/") and set(first) < set(second)
    assert set(site.ids("/?version=2&show=new")) == set(second) - set(first)
    assert re.search(
        "held back .* The reward fell. .* accepted chosen over", text_of(site.get("/?version=2"))
    )
    assert site.ids(f"/?version=2&n={len(second)}") == second[-1:] == site.ids(f"/?version=2&q={second[-1]}")
    assert "Known: 1, 2" in site.get("/?version=7", 404)
    folder.mark_removed(1)
    assert "retention removed its data" in site.get("/?version=1")


@pytest.mark.slow
def test_a_table_in_a_bucket(bucket, s3_port, tmp_path, serve, monkeypatch):  # noqa: F811
    for name, value in environment(s3_port).items():  # past the proxy, a thread that deltalake would block
        monkeypatch.setenv(name, value)
    unpack(VERSIONS[-1], tmp_path)
    shutil.rmtree(tmp_path / "runs/nightly/attempts")
    copy(tmp_path / "runs/nightly", bucket / "nightly")
    here, there = serve(tmp_path / "runs/nightly"), serve(bucket / "nightly")
    for path in ("/?version=1", "/?show=new&q=good"):
        assert there.ids(path) == here.ids(path) != []


@pytest.mark.slow
def test_a_run_in_a_bucket(bucket, runs, serve):  # noqa: F811
    copy(runs / "partial", bucket / "runs" / "partial")
    site = serve(bucket / "runs")
    assert "partial run stopped" in text_of(site.get("/"))
    assert "✓ right" in site.get("/partial/?limit=1")
    assert site.ids("/partial/?show=truncated&q=candidate") == [example.key(example.TRUNCATED)]
