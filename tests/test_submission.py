"""`rayflow.submit` and the commands on it, against a stand-in for Ray's client; a real head is in tests/cluster."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml
from typer.testing import CliRunner

import rayflow
from rayflow.cli.app import app
from rayflow.cluster import job_server
from rayflow.errors import ConfigError, JobError
from rayflow.runtime.secrets import SEALED
from tests.pipeline.conftest import prompt_file, settings  # noqa: F401

HOOK = "https://hooks.example.com/planted-5d1e77"


class Client:
    """Keeps the jobs; each listing of an unfinished job takes the next of `events`."""

    def __init__(self) -> None:
        self.jobs: list[SimpleNamespace] = []
        self.submitted: list[dict[str, Any]] = []
        self.events: list[Callable[[], object]] = []

    def submit_job(self, **request: Any) -> None:
        self.submitted.append(request)
        details = dict.fromkeys(("message", "start_time", "end_time", "driver_exit_code", "error_type"))
        self.jobs.append(SimpleNamespace(**request, **details, status=SimpleNamespace(value="RUNNING")))

    def list_jobs(self) -> list[SimpleNamespace]:
        if self.jobs and self.events:
            self.events.pop(0)()
        return self.jobs

    def end(self, state: str, code: int | None = None) -> None:
        self.jobs[-1].status.value, self.jobs[-1].driver_exit_code = state, code

    def stop_job(self, _: str) -> None:
        self.end("STOPPED")

    def get_job_logs(self, identity: str) -> str:
        return f"log of {identity}\n"


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Client:
    made = Client()
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RAY_AUTH_MODE", "disabled")
    monkeypatch.setattr(job_server, "_client", lambda _: made)
    monkeypatch.setattr(job_server, "_POLL_S", 0)
    monkeypatch.setattr("rayflow.pipeline.runners.ray.auth.warnings_for", lambda _: [])
    monkeypatch.setattr(
        "rayflow.cluster.package._take_rayflow", lambda _: None
    )  # most of a submission's time
    return made


@pytest.fixture
def job(settings: dict) -> dict:  # noqa: F811
    reward = {"kind": "rule", "function": "rayflow.rewards.sentiment:compound"}
    return settings | {"reward": reward, "compute": {"runner": "ray"}}


def command(*words: object) -> Any:
    return CliRunner().invoke(app, list(map(str, words)), catch_exceptions=False)


def test_the_handle_reports_waits_and_cancels(client: Client, job: dict) -> None:
    handle = rayflow.submit(job, {"seed": 3}, name="mine", pip="regex")
    assert handle.is_new and handle.id.startswith("mine-") and handle.root == f"{job['runs_dir']}/mine"
    assert client.submitted[0]["runtime_env"]["pip"] == ["regex"]
    assert handle.status().state == "RUNNING" and handle.id in handle.logs()
    again = rayflow.submit(job, {"seed": 3}, name="mine", pip=["regex"])
    assert (again.id, again.is_new) == (handle.id, False)
    with pytest.raises(JobError, match="a different configuration or code"):
        rayflow.submit(job, {"seed": 3}, name="mine", pip="regex==2")
    with pytest.raises(TimeoutError, match="keeps running"):
        handle.wait(timeout=0)
    assert handle.cancel().state == "STOPPED" and handle.wait().exit_status == 143


@pytest.mark.parametrize(("code", "said"), [(3, "held back"), (75, "busy"), (1, "rayflow logs")])
def test_waiting_passes_the_exit_code_on(
    client: Client, job: dict, tmp_path: Path, code: int, said: str
) -> None:
    (tmp_path / "night.yaml").write_text(yaml.safe_dump(job | {"refresh": {}}))
    client.events = [lambda: client.end("FAILED", code)]
    done = command("submit", tmp_path / "night.yaml", "--date", "2026-11-20", "--wait", "--json")
    assert done.exit_code == json.loads(done.stdout)["exit_code"] == code and said in done.stderr
    assert json.loads(command("cancel", job["name"], "--json").stdout)["state"] == "FAILED"


def test_a_job_that_a_restarted_head_has_lost_is_submitted_again(client: Client, job: dict) -> None:
    handle = rayflow.submit(job)
    client.events = [client.jobs.clear, lambda: client.end("SUCCEEDED", 0)]
    assert handle.wait(max_resubmits=1).exit_status == 0 and len(client.submitted) == 2
    client.jobs.clear()
    with pytest.raises(JobError, match="has lost job"):
        handle.wait()
    with open(job["prompts"]["train"]["path"], "a") as file:
        file.write('{"prompt": "One more."}\n')
    with pytest.raises(JobError, match="has changed since"):
        handle.wait(max_resubmits=1)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"until": "pair"}, "'pair' belongs to the part 'select'"),
        ({"job": "evaluate"}, "no part 'evaluate'"),
        ({"env": {"A": "b"}}, "list of names"),
    ],
)
def test_what_the_cluster_would_refuse_is_refused_here(
    client: Client, job: dict, options: dict, said: str
) -> None:
    with pytest.raises(ConfigError, match=said):
        rayflow.submit(job, **options)
    assert not client.submitted


def test_a_webhook_travels_sealed_or_is_warned_of(
    client: Client, job: dict, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "run.yaml").write_text(yaml.safe_dump(job | {"notify": {"slack": {"url_env": "MY_HOOK"}}}))
    monkeypatch.setenv("MY_HOOK", HOOK)

    def planned(*more: str) -> dict:
        done = command("submit", tmp_path / "run.yaml", "--dry-run", "--json", *more)
        assert HOOK not in done.output
        return json.loads(done.stdout)

    assert "MY_HOOK, which is not sent" in planned()["warnings"][-1]
    assert "MY_HOOK" not in "".join(planned("--cluster-env", "MY_HOOK")["warnings"])
    monkeypatch.setenv("RAY_AUTH_MODE", "token")
    monkeypatch.setenv("RAY_AUTH_TOKEN", "a-token-for-tests")
    assert planned()["secrets"] == ["MY_HOOK"]
    rayflow.submit(tmp_path / "run.yaml")
    assert SEALED in client.submitted[0]["runtime_env"]["env_vars"] and HOOK not in repr(client.submitted)
