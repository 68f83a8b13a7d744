"""The nightly loop with its table, models, pointer and history in a bucket."""

from __future__ import annotations

import pytest
import yaml

from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.model.serving import model_in_service
from rayflow.workflows.refresh.operations import discard_version, rollback_model
from tests.workflows.refresh.model.test_promotion import Loop


@pytest.mark.slow
def test_models_are_promoted_removed_and_rolled_back(bucket, s3_port, tmp_path, monkeypatch):
    # Not through the proxy: it is a thread of this process, and deltalake holds the GIL while it waits.
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{s3_port}")
    loop = Loop(tmp_path, monkeypatch)
    settings = yaml.safe_load(loop.path.read_text()) | {"runs_dir": str(bucket)}
    settings["refresh"] |= {"gate": {"max_rescore_drift": None}, "retention": {"models": 1}}
    loop.path.write_text(yaml.safe_dump(settings))
    for day in range(3):
        assert loop.night(day, range(4 * day, 4 * day + 4)).status == "promoted"
    url = f"{bucket}/nightly"
    assert not list(bucket.glob("nightly/trained/version-1/*-train/model/*"))
    rollback_model(url)
    discard_version(url, 3)
    assert model_in_service(url).startswith(f"{url}/trained/version-2/") and loop.deployed() == [1, 2, 3, 2]
    assert len(loop.rows()) == 8 and len(history.entries(loop.root)) == 5
