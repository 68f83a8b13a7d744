"""The loss study's stored results: whole, and its page and tables are what its numbers say."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from rayflow.config import load_config
from rayflow.config.study import StudyConfig
from rayflow.report.drawing import draw
from rayflow.study.drawings import plane
from rayflow.study.page import StudyResults, restored, write

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "jobs" / "studies" / "losses"


@pytest.fixture(scope="module")
def found() -> StudyResults:
    return restored(FOLDER / "study.json", [])


def test_every_row_is_measured_with_every_seed(found):
    measured = {(result.row, result.seed) for result in found.results}
    assert measured == {(row, seed) for row in found.config.all_rows for seed in found.config.seeds}
    assert len(found.config.seeds) >= 3


def test_its_configuration_is_the_shipped_one(found, monkeypatch):
    monkeypatch.chdir(ROOT)
    shipped = load_config(ROOT / "jobs" / "configs" / "study" / f"{found.config.name}.yaml", [], StudyConfig)
    assert found.config.model_dump(exclude={"runs_dir"}) == shipped.model_dump(exclude={"runs_dir"})


def test_rows_of_about_the_same_gain_all_have_their_names_in_the_drawing(found):
    rows = {
        name: replace(row, gain={"gold": 0.0 if name == "qrpo" else 1 + number / 100})
        for number, (name, row) in enumerate(found.rows.items())
    }
    drawn = plane(found.config, rows, "gold")
    svg = draw(*drawn.charts)
    for name, row in found.config.rows.items():
        assert (f">{row.title}</text>" in svg) != (name == "qrpo")
    assert f"(gain at KL): {found.config.rows['qrpo'].title} 0.00 at" in drawn.caption


def test_page_and_tables_are_made_from_its_numbers(found, tmp_path, monkeypatch):
    measured_with = json.loads((FOLDER / "study.json").read_text())["rayflow_version"]
    for module in ("study", "report"):
        monkeypatch.setattr(f"rayflow.{module}.page.__version__", measured_with)
    write(found, tmp_path)
    for name in ("tables.md", "study.html"):
        assert (tmp_path / name).read_text(encoding="utf-8") == (FOLDER / name).read_text(encoding="utf-8"), (
            name
        )
    assert json.loads((tmp_path / "study.json").read_text()) == nearly(
        json.loads((FOLDER / "study.json").read_text())
    )


def nearly(value: Any) -> Any:
    """A JSON document that equals others up to the last digits of its numbers: processors add up in other orders."""
    if isinstance(value, dict):
        return {key: nearly(each) for key, each in value.items()}
    if isinstance(value, list):
        return [nearly(each) for each in value]
    return pytest.approx(value, rel=1e-12) if isinstance(value, float) else value
