"""Nights: who is told, and what the table's page, `rayflow table` and the metrics say afterwards."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

import rayflow.notifications
from rayflow.schedule.times import Times
from rayflow.workflows.refresh import history, metrics
from rayflow.workflows.refresh.announce import night_event
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.history import BenchmarkChange, Entry, ModelResult, TableResult
from rayflow.workflows.refresh.missed_days import days_to_run
from rayflow.workflows.refresh.pages.nights import Nights
from rayflow.workflows.refresh.pages.page import table_page
from tests.notifications.conftest import Cli, Receiver
from tests.schedule.conftest import at
from tests.workflows.refresh.conftest import DAYS, Nightly

MARKUP = "<script>alert(1)</script>"
ELSEWHERE = {"host": "lost-node", "pid": 7, "started": "1", "boot": "other", "namespace": "other"}


def gauges(text: str) -> dict[str, float]:
    samples = (each for family in text_string_to_metric_families(text) for each in family.samples)
    return {
        ":".join([each.name.removeprefix("rayflow_refresh_"), *own]): each.value
        for each in samples
        for own in [[value for label, value in each.labels.items() if label != "table"]]
    }


def test_each_night_is_told_once_and_a_failed_one_shows_everywhere(
    cli: Cli, nightly: Nightly, receiver: Receiver
) -> None:
    def night(day: int, *settings: str) -> int:
        return cli(
            "refresh", nightly.path, "--date", DAYS[day], *(w for s in settings for w in ("--set", s))
        )[0]

    root = nightly.root.root
    assert [night(0), night(0), night(1)] == [0, 0, 0]
    nightly.write([*range(20), MARKUP])
    assert night(2, "refresh.gate.min_acceptance_rate=0.99") == 3
    held = (root / "report.html").read_text()
    assert "New rows with the lowest acceptance rates" in held and "about &lt;script&gt;" in held
    nightly.prompts.unlink()
    assert night(3, "notify.pushgateway.url_env=HOOK_URL") == 1
    assert night(4, "refersh.train=true") == 1
    assert [each[0] for each in receiver.told()] == ["promoted", "succeeded", "held_back", "failed", "failed"]
    assert "Selection accepted" in receiver.events[2]["message"]
    assert "prompts.jsonl" in receiver.events[3]["message"] and receiver.events[3]["date"] == DAYS[3]

    text, summary = (root / "report.html").read_text(), json.loads((root / "summary.json").read_text())
    assert f"The refresh of {DAYS[3]} failed. Readers get version 1." in text and "<script" not in text
    assert "New rows with the lowest acceptance rates" in text and "Lengths of the candidates" in text
    assert (summary["status"], summary["promoted"], summary["latest"]) == ("failed", False, 1)
    assert re.search(rf"{DAYS[3]} +failed.*\n.*prompts.jsonl", cli("table", root)[1])
    stored = (root / metrics.FILE).read_text()
    found = gauges(stored)
    assert (found["last_night_status:failed"], found["last_night_status:promoted"]) == (1, 0)
    assert found["last_success_timestamp_seconds"] == pytest.approx(
        summary["nights"][1]["finished"], abs=0.01
    )
    assert (found["table_version"], found["table_prompts"]) == (1, 20)
    pushed = [each for each in receiver.requests if each["method"] == "PUT"][-1]
    assert pushed["body"] == stored and pushed["path"].endswith("/metrics/job/rayflow/table/nightly")


def test_a_first_night_that_fails_has_a_page(cli: Cli, nightly: Nightly, receiver: Receiver) -> None:
    nightly.prompts.unlink()
    assert cli("refresh", nightly.path, "--date", DAYS[0])[0] == 1
    assert "failed. Readers have no version yet." in (nightly.root.root / "report.html").read_text()
    assert receiver.told() == [("failed", None)]


def test_nights_that_never_ran_or_were_killed_are_found_from_outside_and_told_once(
    cli: Cli, nightly: Nightly, receiver: Receiver
) -> None:
    assert cli("notify", "check", nightly.path)[0] == 5
    assert nightly.run(DAYS[0]) == 0
    folder = nightly.root
    assert cli("notify", "check", nightly.path)[0] == 0
    for _ in range(2):
        assert cli("notify", "check", folder.root, "--max-age-hours", "0")[0] == 5
    history.store(folder, Entry(date=DAYS[1], owner=ELSEWHERE))
    for _ in range(2):
        code, out, _ = cli("notify", "check", nightly.path, "--json")
        assert code == 5 and "lost-node" in json.loads(out)["events"][0]["message"]
    assert f"The refresh of {DAYS[1]} was killed" in (folder.root / "report.html").read_text()
    assert nightly.run(DAYS[1]) == 0
    assert receiver.told() == [
        *(("overdue", "no_night"), ("promoted", None), ("overdue", "no_night")),
        *(("overdue", "killed"), ("succeeded", None)),
    ]
    history.store(folder, Entry(date=DAYS[2], owner=ELSEWHERE))
    assert nightly.run(DAYS[2]) == 0
    assert receiver.told()[-2:] == [("failed", "killed"), ("succeeded", None)]
    history.store(folder, Entry(date=DAYS[3], started=1e9))  # this process, which is alive
    assert cli("notify", "check", nightly.path, "--set", "notify.max_runtime_minutes=60")[0] == 5
    assert receiver.told()[-1] == ("overdue", "runtime")


def trained_nights() -> list[Entry]:
    def night(day: int, is_better: bool) -> Entry:
        status, rate = ("promoted", 0.62) if is_better else ("held_back", 0.41)
        model = ModelResult(
            version=day,
            status=status,
            path="m",
            baseline=MARKUP,
            win_rate=rate,
            low=rate - 0.06,
            high=rate + 0.06,
            reward=rate,
            baseline_reward=0.5,
            benchmarks=(BenchmarkChange(name=MARKUP + '"', baseline=0.3, policy=0.33, low=-0.01, high=0.07),),
            reasons=() if is_better else (MARKUP,),
        )
        table = TableResult(
            version=day, status="promoted", rows=9, reward=0.5, reward_low=0.4, reward_high=0.6
        )
        return Entry(date=DAYS[day], status=status, table=table, model=model, finished=100.0 * day)

    return [night(1, True), Entry(date=DAYS[2], status="killed", reasons=(MARKUP,)), night(3, False)]


def test_models_and_benchmarks_are_drawn_told_and_measured(tmp_path: Path) -> None:
    entries, folder = trained_nights(), RefreshFolder(tmp_path)
    folder.create("t")
    text = table_page(Nights("t", tmp_path, tuple(entries), None), None).html()
    drawings = [ElementTree.fromstring(each) for each in re.findall(r"<svg.*?</svg>", text, re.DOTALL)]
    assert len(drawings) == 5 and text.count(f"<title>{DAYS[2]}: killed</title>") == 5
    assert "Why model 3 was held back" in text and "<script" not in text
    event = night_event(folder, "t", entries[-1])
    assert (
        event.title == f"refresh t {DAYS[3]}: held back (model)" and "41.0% (35.0% to 47.0%)" in event.message
    )
    found = gauges(metrics.metrics_text(folder, entries))
    assert found[f'last_model_benchmark_accuracy:{MARKUP}"'] == 0.33
    assert found["last_success_timestamp_seconds"] == 300  # a model that is held back is no outage


def test_the_alert_rules_use_metrics_that_exist() -> None:
    rules = yaml.safe_load((Path(rayflow.notifications.__file__).parent / "alerts.yaml").read_text())
    expressions = " ".join(rule["expr"] for group in rules["groups"] for rule in group["rules"])
    assert set(re.findall(r"rayflow_refresh_(\w+)", expressions)) <= metrics._HELP.keys()


def test_missed_days_are_those_after_the_last_night_that_ended(tmp_path: Path) -> None:
    folder, times, now = RefreshFolder(tmp_path), Times("0 2 * * *", "Europe/Berlin"), at("2026-11-05T12:00")
    assert days_to_run(folder, times, now) == [DAYS[4]]
    folder.create("t")
    night = Entry(date=DAYS[1], status="killed")
    history.store(folder, night)
    assert days_to_run(folder, times, now) == DAYS[1:5]
    history.store(folder, replace(night, date=DAYS[2], status="held_back"))
    assert days_to_run(folder, times, now) == DAYS[3:5]
