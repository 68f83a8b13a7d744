"""A notebook's function and table with a runs_dir in a bucket."""

import pytest

import rayflow
from tests.cells import cell
from tests.test_api_objects import CELL, ROWS, scales
from tests.test_whole import small_settings

__all__ = ["cell"]  # a fixture


@pytest.mark.slow
def test_the_job_resumes_from_the_bucket_alone(bucket, cell, tmp_path, tiny_model):
    objects = {"runs_dir": str(bucket / "runs"), "prompts": ROWS, "reward": cell(CELL)["longer"]}
    run = rayflow.run(small_settings(tmp_path, tmp_path, tiny_model) | objects, until="sample", quiet=True)
    cell("del longer, size, SCALE")
    assert scales(rayflow.run(run, until="score", quiet=True)) == {2}
    assert scales(rayflow.run(run, {"prompts": ROWS}, until="score", quiet=True)) == {2}
