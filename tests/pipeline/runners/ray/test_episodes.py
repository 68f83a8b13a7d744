"""Episodes on Ray Data."""

import pytest

import rayflow
from rayflow.core.rows import Candidates, Episodes, Scores
from rayflow.core.schema import to_table, view
from tests.environments.conftest import tool_model  # noqa: F401
from tests.environments.scripted import call, job, prompt
from tests.environments.test_jobs import RIGHT, TOOLS, WRONG, function, stored


@pytest.mark.slow
def test_a_worker_that_is_killed_inside_an_episode_changes_no_row(tmp_path, tool_model, ray_cluster):  # noqa: F811
    killing = [call("add", a=0, b=0), call("act", how=f"kill {tmp_path}"), "3"]
    rows = [
        {"prompt": prompt(RIGHT, killing if number == 13 else WRONG, number=number)} for number in range(24)
    ]
    tables = []
    for runner, pid_file in (("local", ""), ("ray", str(tmp_path / "worker"))):
        (directory := tmp_path / runner).mkdir()
        settings = job(directory, tool_model, rows, TOOLS, reward=function("is_three"))
        settings["sample"]["engine"]["pid_file"] = pid_file
        settings["compute"] |= {"runner": runner, "shard_size": 4}
        rayflow.run(settings, until="score")
        assert (tmp_path / "killed").exists() == (runner == "ray")
        records = Candidates, Episodes, Scores
        tables.append(to_table(stored(directory, ["sample", "score"], *records), view(*records)))
    assert (tmp_path / "killed").read_text() != (tmp_path / "worker").read_text()
    assert tables[0].num_rows == 24 and tables[0].to_pylist() == tables[1].to_pylist()
