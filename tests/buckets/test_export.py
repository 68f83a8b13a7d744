"""A finished job in a bucket has its model at the fixed path too."""

from pathlib import Path

import pytest

import rayflow
from rayflow.models.resolve import damaged_files, fetched
from tests.buckets.conftest import command
from tests.results.test_export import settings_of


@pytest.mark.long
def test_the_model_is_copied_in_the_bucket_and_can_be_downloaded(bucket, tiny_model, tmp_path):
    run = rayflow.run(settings_of(tmp_path, tiny_model) | {"runs_dir": str(bucket)}, quiet=True)
    fixed = run.folder / "model"
    assert f"Model: {fixed}" in command("report", run.folder)
    command("export", fixed, "--format", "model", "--output", tmp_path / "mine")
    for copy in (Path(fetched(str(fixed))), tmp_path / "mine"):
        assert (copy / "model.safetensors").read_bytes() == (run.model / "model.safetensors").read_bytes()
        assert "Be brief." in (copy / "chat_template.jinja").read_text() and not damaged_files(copy)
