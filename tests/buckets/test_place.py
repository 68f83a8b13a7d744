"""The verbs of a place, on a disk and in each cloud's protocol, also where the network fails."""

from __future__ import annotations

import os
import pickle
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from rayflow.errors import ArtifactError, BucketError, ConfigError
from rayflow.storage.bucket import cache as bucket_cache
from rayflow.storage.bucket import client as bucket_client
from rayflow.storage.bucket import path as bucket_module
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.files import replacing
from rayflow.storage.log_file import LogFile
from rayflow.storage.paths import as_place, copy, create, delete, local, move, names_in, scratch
from tests.buckets.conftest import once
from tests.buckets.servers import KEYS, request

CLOUDS = pytest.mark.parametrize("scheme", ["s3", "gs", "az"])


@pytest.fixture(params=["disk", "bucket"])
def place(request, tmp_path):
    return tmp_path / "place" if request.param == "disk" else request.getfixturevalue("bucket") / "place"


def fill(folder, *names):
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name, encoding="utf-8")


def test_a_disk_and_a_bucket_look_alike(place):
    odd = "é [1] 100%+=#.txt"
    fill(place, "a/x.json", "a/deep/y.json", "ab/x.json", f"a/{odd}")
    assert sorted(names_in(place)) == ["a", "ab"] and names_in(place / "none") == []
    assert sorted(place.glob("*/x.json")) == [place / "a" / "x.json", place / "ab" / "x.json"]
    assert (place / "a").is_dir() and not (place / "a").is_file() and not (place / "a/x.json").is_dir()
    with (place / "a/x.json").open("rb") as file:
        assert (file.seek(-4, os.SEEK_END), file.read()) == (4, b"json")
    move(place / "a", place / "b")
    copy(place / "b", place / "c")
    delete(place / "b")
    assert sorted(names_in(place)) == ["ab", "c"]
    assert (local(place / "c") / odd).read_text(encoding="utf-8") == f"a/{odd}"
    with pytest.raises(FileNotFoundError):
        (place / "b/x.json").read_bytes()


def test_a_file_whose_writing_fails_stays_as_it_was(place):
    fill(place, "x")
    with pytest.raises(ZeroDivisionError), replacing(place / "x") as pending:
        pending.write_text("half")
        raise ZeroDivisionError
    assert (place / "x").read_text() == "x" and names_in(place) == ["x"]


def test_a_log_goes_on_behind_what_is_stored(place):
    for line in ("one\n", "two\n"):
        with LogFile(place / "logs/a.log") as path, path.open("a") as file:
            file.write(line)
    assert (place / "logs/a.log").read_text() == "one\ntwo\n"


@pytest.mark.parametrize(
    "url", ["s3://", "s3://b//x", "s3://b/../x", "hdfs://b/x", "s3://me:sesame@b", "az://c?sig=sesame"]
)
def test_what_is_no_bucket_is_refused_without_its_secret(url):
    with pytest.raises(ConfigError, match="s3://BUCKET/PATH") as caught:
        as_place(url)
    assert "sesame" not in str(caught.value)


def test_a_url_is_understood_with_a_last_slash_and_as_a_path():
    assert as_place("gs://b/runs/") == as_place(Path("gs://b/runs")) == Bucket("gs://b", "runs")


@CLOUDS
def test_of_many_writers_one_wins(bucket):
    with ThreadPoolExecutor(8) as pool:
        won = list(pool.map(lambda n: create(bucket / "x", b"%d" % n), range(8)))
        content, version = (bucket / "x").read_version()
        swapped = list(pool.map(lambda n: bool((bucket / "x").swap(b"new %d" % n, version)), range(8)))
    assert sum(won) == sum(swapped) == 1 and int(content) == won.index(True)
    assert (bucket / "x").read_text() == f"new {swapped.index(True)}"


@CLOUDS
@pytest.mark.parametrize("fault", ["lose", "cut", 409, 503, 429])
def test_a_conditional_write_knows_that_it_has_won_whatever_it_is_told(bucket, proxy, fault):
    proxy.fault = once(fault)
    version = (bucket / "x").swap(b"mine", None)
    assert version and not proxy.fault.left
    proxy.fault = once(fault)
    assert (bucket / "x").swap(b"next", version)
    proxy.fault = once(fault)
    assert not create(bucket / "x", b"late") and (bucket / "x").read_text() == "next"


@pytest.mark.parametrize("fault", [("cut", "PUT", "partNumber=2"), ("lose", "POST", "uploadId")])
def test_a_large_file_travels_in_parts_and_arrives_whole(bucket, proxy, tmp_path, monkeypatch, fault):
    monkeypatch.setattr(bucket_module, "PART_BYTES", 5 << 20)
    monkeypatch.setattr(bucket_module, "LARGEST_COPY", 5 << 20)
    content = random.Random(0).randbytes(11 << 20)
    proxy.fault = once(*fault)
    with replacing(bucket / "a/large") as pending:
        pending.write_bytes(content)
    copy(bucket / "a", bucket / "b")
    assert not proxy.fault.left and local(bucket / "b/large").read_bytes() == content


def test_a_machine_fetches_each_version_once(bucket, proxy):
    fill(bucket / "m", "a", "b")
    request(proxy.behind, "PUT", f"/{bucket.name}/m/")  # a console's folder
    code = f"from rayflow.storage.paths import *; assert (local(as_place('{bucket}/m')) / 'a').read_text() == 'a'"
    assert [each.wait() for each in [subprocess.Popen([sys.executable, "-c", code]) for _ in range(4)]] == [
        0
    ] * 4
    assert proxy.counts["GET"] == 2
    (bucket / "m/a").write_text("c")
    (bucket / "m/b").unlink()
    assert {path.name: path.read_text() for path in local(bucket / "m").iterdir()} == {"a": "c"}


def test_a_full_disk_loses_old_copies_and_not_those_in_use(bucket, monkeypatch):
    fill(bucket, "old", "used", "new", "very large")
    old, used = local(bucket / "old"), local(bucket / "used")
    with bucket_cache.one_at_a_time(bucket / "old") as note:
        os.utime(note, (0, 0))
    monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(total=100, free=5))
    assert local(bucket / "new").exists() and used.exists() and not old.exists()
    with pytest.raises(ArtifactError, match="XDG_CACHE_HOME"):
        local(bucket / "very large")


def test_what_a_killed_process_was_about_to_send_is_cleared():
    code = "from rayflow.storage.paths import *\nwith scratch() as s: print(s, flush=True); os._exit(0)"
    left = Path(subprocess.check_output([sys.executable, "-c", code], text=True).strip())
    assert left.exists()
    with scratch() as own, scratch():
        assert own.exists() and not left.exists()


def test_errors_are_sentences_and_no_key_travels(bucket, proxy, monkeypatch):
    monkeypatch.setattr(bucket_client, "RETRIES", 0)
    with pytest.raises(BucketError, match="no such bucket"):
        Bucket.of("s3://mistyped/runs").exists()
    for status, said in {
        403: "rejects these credentials",
        500: "cannot be reached",
        301: "AWS_REGION",
    }.items():
        proxy.fault = lambda method, path, status=status: status
        for call in ((bucket / "x").read_bytes, (bucket / "x").is_file, bucket.is_dir):
            with pytest.raises(BucketError, match=said):
                call()
    assert KEYS["AWS_SECRET_ACCESS_KEY"].encode() not in pickle.dumps(bucket)


def test_a_node_drops_its_copy_of_a_deleted_model_when_it_fetches_another(bucket, tiny_model):
    from rayflow.models.resolve import fetched
    from rayflow.storage.paths import as_place, copy

    for name in ("loser", "best", "next"):
        copy(as_place(tiny_model), bucket / name / "model")
    loser, best = (as_place(fetched(str(bucket / name / "model"))) for name in ("loser", "best"))
    (bucket / "loser/model/model.safetensors").unlink()  # as the driver does, on another node
    fetched(str(bucket / "next/model"))
    assert best.exists() and not loser.exists()
