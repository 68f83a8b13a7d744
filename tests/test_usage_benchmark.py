"""The benchmark `usage` times what users call."""

import inspect

import typer.main

import rayflow
from rayflow.cli.app import app
from tests.benchmarks.usage import measure
from tests.benchmarks.usage_cases import CASES, NOT_TIMED


def test_every_command_and_function_has_a_case_or_a_reason():
    commands = {name for name, each in typer.main.get_command(app).commands.items() if not each.hidden}
    functions = {f"rayflow.{name}" for name in rayflow.__all__ if inspect.isfunction(getattr(rayflow, name))}
    timed = {name for case in CASES.values() for name in case.covers}
    assert (commands | functions) - timed <= set(NOT_TIMED)


def test_a_case_runs_at_two_sizes_with_its_floor(tmp_path):
    found = measure(CASES["read-csv"], tmp_path, scale=0.005)
    assert found["rows"] == [50, 500] and found["ratio"] is not None
    assert len(found["seconds"]) == len(found["floor"]) == 2
