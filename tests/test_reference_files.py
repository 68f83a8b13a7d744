"""The reference's part on files and exit codes agrees with the code, and `rayflow settings` finds it."""

from __future__ import annotations

import inspect
import json
import re
from dataclasses import fields
from typing import get_args

from rayflow import errors
from rayflow.config.reference.markdown import matching_formats
from rayflow.notifications.event import Event, Subject
from rayflow.notifications.options import EventName
from rayflow.results.status import Status
from rayflow.workflows import watchdog
from rayflow.workflows.refresh import history, metrics
from rayflow.workflows.refresh.model import deploy
from rayflow.workflows.refresh.model.serving import Pointer
from tests.test_settings_reference import settings


def section(title: str) -> str:
    (text,) = matching_formats(title, in_text=False)
    return text


def keys(title: str) -> set[str]:
    """The names in the first column of a section's tables."""
    cells = re.findall(r"^\| ([^|]*) \|.*\n(?!\|-)", section(title) + "\n", re.MULTILINE)
    return {name for cell in cells for name in re.findall(r"`(\w+)", cell) or re.findall(r"\d+", cell)}


def test_the_listed_keys_exist():
    assert {"model", "version"} < keys("serving.json") <= {each.name for each in fields(Pointer)}
    assert {"health", "table"} < keys("History entries") <= set(history.Entry().to_dict())
    assert {"state"} < keys("Status") <= {*Status("runs/a", "running").as_dict(), "last_night"}


def test_every_exit_code_variable_event_and_metric_is_listed():
    codes = {each.exit_code for each in vars(errors).values() if hasattr(each, "exit_code")}
    assert {str(code) for code in (*codes, watchdog.OVERDUE)} <= keys("Exit codes")
    assert keys("deploy hook") == set(re.findall(r'"(RAYFLOW_\w+)"', inspect.getsource(deploy)))
    assert set(get_args(EventName)) <= keys("Events")
    assert keys("Prometheus") == set(metrics._HELP)


def test_the_example_event_has_the_keys_of_a_real_one():
    (example,) = re.findall(r"```json\n(.*?)```", section("Events"), re.DOTALL)
    assert list(json.loads(example)) == list(Event(Subject("run", "a", None), "failed", "").to_json())


def test_a_format_is_found_by_its_title_or_by_a_word_that_no_setting_has():
    assert "| 75 | busy" in settings("exit code")
    assert settings("rayflow_model_dtype").strip() == section("deploy hook")
    assert "###" not in settings("learning_rate")
