"""Every kind of page is rendered from its stored summary and content alone."""

from __future__ import annotations

import json
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from rayflow.evaluation.human_result import Rating, human_result
from rayflow.report import evaluation_report, reward_report, run_report
from rayflow.report.charts import Axis, Chart, Figure, Guide, Point, Series
from rayflow.report.diagnose.page import write_diagnosis
from rayflow.report.diagnose.tasks_page import write_tasks
from rayflow.report.drawing import draw
from rayflow.report.human import write_human_report
from rayflow.report.page import CONTENT, SUMMARY, Section, render
from rayflow.report.rounds import write_rounds_report
from rayflow.results.diagnose.read import TaskDiagnosis
from rayflow.storage.paths import Place
from rayflow.study import page as study_page
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.history import entries
from rayflow.workflows.refresh.pages import page as refresh_page
from tests.report import evaluation_example, report_example, reward_example
from tests.results.diagnose import test_page as diagnosis
from tests.stored.conftest import unpack
from tests.study import example as study
from tests.workflows.refresh.pages import test_page as refresh


def rounds(folder: Path) -> Place:
    unpack("11a1fc11", folder)
    return write_rounds_report(folder / "runs/auto-rounds")[0]


def table(folder: Path) -> Place:
    unpack("11a1fc11", folder)
    nightly = RefreshFolder.open(folder / "runs/nightly")
    return refresh_page.write_table_page(nightly, entries(nightly))


def ratings(folder: Path) -> Place:
    given = [Rating("ann", f"t{i}", np.array([3.0, 4.0]), 1, comment="B is kinder.") for i in range(4)]
    return write_human_report(
        human_result(("sft", "dpo"), given, num_resamples=10), {"export": "e"}, given, folder
    )


PAGES: dict[str, Callable[[Path], Place]] = {
    "run": lambda folder: run_report.write_report(report_example.finished(), folder),
    "evaluation": lambda folder: evaluation_report.page(evaluation_example.finished()).write(folder),
    "reward model": lambda folder: reward_report.page(reward_example.finished()).write(folder),
    "rounds": rounds,
    "version": lambda folder: refresh_page.page(refresh.example()).write(folder),
    "table": table,
    "diagnosis": lambda folder: write_diagnosis(diagnosis.example(), diagnosis.SUBJECT, folder),
    "diagnosis by task": lambda folder: write_tasks(
        [TaskDiagnosis("sums", None, diagnosis.example())], diagnosis.SUBJECT, folder
    ),
    "ratings": ratings,
}


@pytest.mark.parametrize("kind", PAGES)
def test_a_page_needs_only_its_stored_files(kind: str, tmp_path: Path) -> None:
    path = PAGES[kind](tmp_path)
    html = path.read_bytes().decode()  # responses have carriage returns
    names = ("diagnose.json", "diagnose.page.json") if "diagnosis" in kind else (SUMMARY, CONTENT)
    stored = [json.loads(path.with_name(name).read_bytes(), parse_constant=pytest.fail) for name in names]
    shutil.rmtree(tmp_path)
    assert "<section" in html
    assert render(*stored) == html


def test_a_study_needs_only_its_study_json(tmp_path: Path) -> None:
    html = study_page.write(study.made_up(), tmp_path / "study")[0].read_text(encoding="utf-8")
    stored = (tmp_path / "study/study.json").rename(tmp_path / "study.json")
    shutil.rmtree(tmp_path / "study")
    assert study_page.page(study_page.restored(stored, [])).html() == html


def test_a_stored_chart_is_drawn_as_it_was_made() -> None:
    points = [
        Point(0, np.float32(0.5), low=0.0, high=1.0),
        Point(1, float("nan")),
        Point(np.int64(2), 2.0, "last"),
    ]
    series = [Series([*points, Point(3, float("inf"))], "after", "circle", line="solid", interval="bars")]
    chart = Chart("test", Axis.of_categories("day", "abcd"), Axis(low=0), series, guides=[Guide("y", 0)])
    section = Section("study/gains", "Gains", {"gains": Figure("title", "caption", [chart])})
    assert draw(chart) in replace(refresh_page.page(refresh.example()), sections=[section]).html()


def test_the_summary_has_no_example_response(tmp_path: Path) -> None:
    data = report_example.finished()
    run_report.write_report(data, tmp_path)
    assert data.samples is not None
    response = json.dumps(data.samples.samples[0].policy_response, ensure_ascii=False)
    assert response in (tmp_path / CONTENT).read_text(encoding="utf-8")
    assert response not in (tmp_path / SUMMARY).read_text(encoding="utf-8")
