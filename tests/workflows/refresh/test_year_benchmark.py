"""The benchmark of a year of nights writes a table's records itself, so it must follow their changes."""

from argparse import Namespace

import pytest

from tests.benchmarks import nights


@pytest.mark.slow
def test_a_night_after_copied_ones_trains_as_many_rows_as_an_early_one(tmp_path, monkeypatch):
    monkeypatch.setattr(nights, "EARLY", 2)
    found = nights.run(Namespace(nights=6, prompts=16, every_night=False, directory=tmp_path))
    assert (found["ratio"]["table_rows"], found["ratio"]["trained_rows"]) == (3, 1)
