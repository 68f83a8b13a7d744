"""The studies that the repository holds: whole, and their pages and tables are what their numbers say."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from rayflow.config import load_config
from rayflow.config.study import StudyConfig
from rayflow.models.resolve import DEMONSTRATION, DEMONSTRATION_ID
from rayflow.study.drawings import plane
from rayflow.study.page import PROXY_RANGE, StudyResults, restored, write
from rayflow.study.results import difference

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "jobs" / "studies" / "sentiment"


@pytest.fixture(scope="module", params=["sentiment", "rejection", "losses"])
def found(request) -> StudyResults:
    return restored(FOLDER.with_name(request.param) / "study.json", [])


def test_every_row_is_measured_with_every_seed(found):
    measured = {(result.row, result.seed) for result in found.results}
    assert measured == {(row, seed) for row in found.config.all_rows for seed in found.config.seeds}
    assert len(found.config.seeds) >= 3


def test_the_proxy_is_as_good_as_the_papers_comparison_needs():
    found = restored(FOLDER / "study.json", [])
    low, high = PROXY_RANGE
    assert low <= found.proxy["accuracy"] <= high
    assert set(found.pairs) >= {"rso-sigmoid_norm", "sft-sigmoid_norm", "direct-sigmoid_norm"}


def test_its_configuration_is_the_shipped_one(found, monkeypatch):
    monkeypatch.chdir(ROOT)
    shipped = load_config(ROOT / "jobs" / "configs" / "study" / f"{found.config.name}.yaml", [], StudyConfig)
    if shipped.model == DEMONSTRATION_ID and found.config.model.endswith(f"/models/{DEMONSTRATION}"):
        assert "dequantized from 4 bits" in (FOLDER.with_name(found.config.name) / "README.md").read_text()
        shipped = shipped.model_copy(update={"model": found.config.model})
    assert found.config.model_dump(exclude={"runs_dir"}) == shipped.model_dump(exclude={"runs_dir"})


def test_its_readme_says_what_the_tables_say():
    """Its win rates with their intervals, and how many of the pairs the gold reward agrees with."""
    lines = re.findall(
        r"^\| .+ \| (\d.*)% (\[.+\]) \| (\d+)% of ([\d,]+) \|$", (FOLDER / "README.md").read_text(), re.M
    )
    assert len(lines) == 4
    rows = [
        line.split(" | ") for line in (FOLDER / "tables.md").read_text().splitlines() if line.startswith("| ")
    ]
    known = {(cells[2], cells[9].strip(" |"), cells[8]) for cells in rows if len(cells) > 9}
    for rate, interval, share, count in lines:
        assert (f"{rate}% {interval}", f"{share}%", count) in known


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("rso-sigmoid_norm", "sft-sigmoid_norm"),
        ("rso-hinge_norm", "sft-hinge_norm"),
        ("weak-rso", "weak-sft"),
        ("poor-rso", "poor-sft"),
        ("poorest-rso", "poorest-sft"),
        ("rso-sigmoid_norm", "sft-further"),
    ],
)
def test_the_gains_of_rejection_sampling_in_the_readme_are_those_measured(first, second):
    folder = FOLDER.with_name("rejection")
    rows = restored(folder / "study.json", []).rows
    gain = difference(rows[first], rows[second], "gold")
    assert (
        f"{100 * gain.mean:+.1f} [{100 * gain.low:.1f}, {100 * gain.high:.1f}]"
        in (folder / "README.md").read_text()
    )


def test_rows_of_about_the_same_gain_all_have_their_names_in_the_drawing():
    found = restored(FOLDER.with_name("rejection") / "study.json", [])
    drawn = plane(found.config, found.rows, "gold")
    for name, row in found.config.rows.items():
        is_far_below = name.startswith("poorest")
        assert (f">{row.title}</text>" in drawn.svg) != is_far_below
        assert (row.title in drawn.caption) == is_far_below


def test_page_and_tables_are_made_from_its_numbers(found, tmp_path, monkeypatch):
    folder = FOLDER.with_name(found.config.name)
    measured_with = json.loads((folder / "study.json").read_text())["rayflow_version"]
    for module in ("study", "report"):
        monkeypatch.setattr(f"rayflow.{module}.page.__version__", measured_with)
    write(found, tmp_path)
    for name in ("tables.md", "study.html"):
        assert (tmp_path / name).read_text(encoding="utf-8") == (folder / name).read_text(encoding="utf-8"), (
            name
        )
    assert json.loads((tmp_path / "study.json").read_text()) == nearly(
        json.loads((folder / "study.json").read_text())
    )


def nearly(value: Any) -> Any:
    """A JSON document that equals others up to the last digits of its numbers: processors add up in other orders."""
    if isinstance(value, dict):
        return {key: nearly(each) for key, each in value.items()}
    if isinstance(value, list):
        return [nearly(each) for each in value]
    return pytest.approx(value, rel=1e-12) if isinstance(value, float) else value
