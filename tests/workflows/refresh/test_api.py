"""`rayflow.refresh` in Python, which is a function and a package."""

from __future__ import annotations

import pickle
from datetime import date

import pytest
import yaml

import rayflow
from rayflow.errors import ConfigError
from tests.workflows.refresh.conftest import DAYS, Nightly


def test_a_night_returns_its_entry(nightly: Nightly, capsys: pytest.CaptureFixture[str]) -> None:
    night = rayflow.refresh(nightly.path, date=date.fromisoformat(DAYS[0]), quiet=True)
    assert (night.status, night.date, night.exit_code, night.table.rows) == ("promoted", DAYS[0], 0, 20)
    assert capsys.readouterr().out == ""

    settings = yaml.safe_load(nightly.path.read_text())
    assert rayflow.refresh(settings, date=DAYS[0]).repeated
    nightly.write(range(21))
    night = rayflow.refresh(settings, {"refresh.gate.min_rows": 100}, date=DAYS[1])
    assert (night.status, night.exit_code, night.table_in_service) == ("held_back", 3, 1)
    with pytest.raises(ConfigError, match="must be a date"):
        rayflow.refresh(settings, date="tomorrow")


def test_the_function_can_be_pickled() -> None:
    assert pickle.loads(pickle.dumps(rayflow.refresh)) is rayflow.refresh
