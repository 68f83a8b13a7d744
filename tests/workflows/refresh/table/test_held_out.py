"""The gate's memory of earlier days."""

import pytest

from tests.sources.test_holdout import usable
from tests.workflows.refresh.conftest import DAYS
from tests.workflows.refresh.model.test_promotion import Loop
from tests.workflows.refresh.test_corrections import names

pytestmark = pytest.mark.long


def evaluated(loop):
    return {row.prompt.split()[-1].rstrip(".") for row in usable(loop.plans[-1].config.prompts.evaluation)}


def test_earlier_held_out_rows_count_up_to_a_bound_and_never_train(tmp_path, monkeypatch):
    loop, daily = Loop(tmp_path, monkeypatch), f"prompts.evaluation.path={tmp_path}/test-{{date}}.jsonl"

    def night(day, trained, held_out, *settings):
        loop.write(held_out)
        path = loop.prompts.rename(tmp_path / f"test-{DAYS[day]}.jsonl")
        loop.night(day, trained, daily, *settings)
        path.unlink()
        return evaluated(loop)

    assert night(0, "abc", "123456") == set("123456")
    assert night(1, "de1", "78a") == set("12345678") and names(loop) == set("abcde")
    last = night(2, "f", "9", "refresh.promote.max_held_out=4")
    assert len(last) == 5 and last >= set("789")


def test_too_few_evaluation_prompts_get_a_warning(tmp_path, monkeypatch):
    entry = Loop(tmp_path, monkeypatch).night(0, "abc", "prompts.evaluation.limit=2")
    assert "has 2 prompts, and no model can be promoted on fewer than 6" in entry.warnings[0]
