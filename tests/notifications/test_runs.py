"""How a run's end is announced, and `--json`."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from rayflow.config import load_config
from rayflow.errors import BudgetError
from rayflow.runtime.signals import Terminated
from rayflow.workflows import job
from tests.notifications.conftest import SECRET, Cli, Receiver
from tests.workflows.refresh.conftest import Nightly

PAIRS = ("--until", "select")


def test_success_is_told_once_and_notify_is_no_part_of_the_fingerprints(
    cli: Cli, run_config: Path, receiver: Receiver, nightly: Nightly
) -> None:
    code, out, err = cli("run", run_config, *PAIRS, "--json")
    assert code == 0 and json.loads(out) == receiver.events[0] and "Report:" in err
    assert receiver.events[0]["details"]["name"] == "mine" and Path(receiver.events[0]["report"]).exists()
    assert nightly.asked()
    root = nightly.folder / "runs" / "mine"
    assert cli("run", root, *PAIRS, "--set", "notify.webhook.events=[succeeded]")[0] == 0
    assert cli("run", run_config, *PAIRS, "--set", "notify=null")[0] == 0
    assert receiver.told() == [("succeeded", None)] and not nightly.asked()
    assert cli("run", run_config, *PAIRS, "--force-stage", "select")[0] == 0
    assert len(receiver.events) == 2
    assert not [path for path in root.rglob("*") if path.is_file() and SECRET.encode() in path.read_bytes()]
    assert cli("notify", "check", root)[0] == 0
    assert cli("notify", "check", root, "--max-age-hours", "0")[0] == 5


def test_early_failures_are_told_and_do_not_block_the_next_run(
    cli: Cli, run_config: Path, receiver: Receiver
) -> None:
    code, out, _ = cli("run", run_config, *PAIRS, "--set", "prompts.train.path=absent.jsonl", "--json")
    assert code == 1 and json.loads(out)["event"] == "failed"
    assert cli("run", run_config, "--set", "sampel.seed=1")[0] == 1
    assert cli("train-reward", run_config)[0] == 1
    assert cli("study", "run", run_config)[0] == 1
    assert cli("run", run_config, "--set", "sampel.seed=1", "--dry-run")[0] == 1
    assert [each["command"] for each in receiver.events] == ["run", "run", "train-reward", "study run"]
    assert "absent.jsonl" in receiver.events[0]["message"] and "sampel" in receiver.events[1]["message"]
    receiver.statuses = [404]
    code, _, err = cli("run", run_config, *PAIRS)
    assert code == 0 and "notify.webhook did not get 'succeeded'" in err
    assert cli("notify", "log", run_config)[1].count("webhook: delivered") == 4


def test_a_dry_run_sends_nothing_and_names_a_missing_variable(
    cli: Cli, run_config: Path, receiver: Receiver
) -> None:
    code, out, err = cli(
        "run", run_config, *PAIRS, "--dry-run", "--json", "--set", "notify.slack.url_env=NOT_SET"
    )
    assert code == 0 and json.loads(out)["event"] == "checked" and not receiver.events
    assert "notify.slack cannot be used here: the environment variable NOT_SET is not set" in err


def test_a_test_message_says_who_got_it(cli: Cli, run_config: Path, receiver: Receiver) -> None:
    assert cli("notify", "test", run_config)[:2] == (0, "notify.webhook: delivered\n")
    receiver.statuses = [403]
    assert cli("notify", "test", run_config)[:2] == (1, "notify.webhook: failed: HTTP 403\n")
    assert "names no recipient" in cli("notify", "test", run_config, "--set", "notify=null")[2]


def test_a_stop_is_told_for_what_it_is_and_an_inner_job_is_silent(
    run_config: Path, receiver: Receiver
) -> None:
    config = load_config(run_config)
    with pytest.raises(Terminated), job.announced_job(config, False):
        signal.raise_signal(signal.SIGTERM)
    with (
        pytest.raises(BudgetError),
        job.announced_job(config, False),
        job.announced_job(config, False),
    ):
        raise BudgetError("Spent.")
    with pytest.raises(KeyError), job.announced_job(config, False):
        raise KeyError("x")
    assert receiver.told() == [("stopped", "sigterm"), ("stopped", "budget"), ("failed", None)]
    assert [each["exit_code"] for each in receiver.events] == [143, 4, 1]


def test_a_job_past_its_limit_is_overdue_and_goes_on(run_config: Path, receiver: Receiver) -> None:
    config = load_config(run_config, ["notify.max_runtime_minutes=0.0001"])
    with job.announced_job(config, False):
        assert receiver.called.wait(60)
    assert receiver.told() == [("overdue", "runtime"), ("succeeded", None)]


def test_children_and_libraries_cannot_write_into_the_json() -> None:
    code = (
        "import os\nfrom rayflow.cli.options import json_stdout\n"
        "with json_stdout(True) as emit:\n print('a'); os.system('echo b'); os.write(1, b'c'); emit({'x': 1})"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, env=os.environ
    )
    assert json.loads(done.stdout) == {"x": 1} and sorted(done.stderr.split()) == ["a", "b", "c"]
