"""The plans of consecutive nights, and what an operator is told. The trainings' results are scripted."""

import re

import pytest

from rayflow.workflows.refresh.operations import promote_model, rollback_model, rollback_table
from rayflow.workflows.refresh.text import message
from tests.workflows.refresh.model.test_promotion import loop  # noqa: F401

pytestmark = pytest.mark.long


def night(loop, number, *settings):  # noqa: F811
    return loop.night(number, range(100 * number, 100 * number + 6), *settings)


def test_held_back_and_rolled_back_rows_are_trained_again(loop):  # noqa: F811
    for number, loop.win_rate in enumerate((0.5, 0.8, 0.8), start=1):
        night(loop, number, "refresh.continual.accumulate=false")
    assert [each.rows.versions for each in loop.plans] == [(1,), (2,), (2, 3), (4,)]
    assert loop.plans[-1].rows.num_replayed == loop.plans[-1].rows.num_new > 0
    rollback_model(loop.root.root)
    promote_model(loop.root.root, 3)
    assert night(loop, 4).model.training.versions == [4, 5]


def starts(loop):  # noqa: F811
    """The numbers of the model that each night after the first began with, and of its baseline."""
    return [tuple(int(re.search(r"version-(\d+)", each)[1]) for each in pair) for pair in loop.trained[1:]]


def test_a_harmless_model_goes_on_training_until_its_gains_add_up(loop):  # noqa: F811
    for number, loop.win_rate in enumerate((0.52, 0.48, 0.1, 0.8, 0.8), start=1):
        night(loop, number)
    # Model 4 did harm, so model 5 continues model 3 and takes the rows of model 4 again.
    assert starts(loop) == [(1, 1), (2, 1), (3, 1), (3, 1), (5, 5)]
    assert [each.rows.versions for each in loop.plans[1:]] == [(2,), (3,), (4,), (4, 5), (6,)]
    assert loop.deployed() == [1, 5, 6]


def test_a_model_is_not_continued_after_two_harmful_nights_or_new_settings(loop):  # noqa: F811
    for number, loop.win_rate in enumerate((0.52, 0.1, 0.1, 0.52), start=1):
        night(loop, number)
    night(loop, 5, "train.batch_size=3")
    assert [start for start, _ in starts(loop)] == [1, 2, 2, 1, 1]


def test_a_model_is_not_continued_after_its_rows_were_withdrawn(loop):  # noqa: F811
    loop.win_rate = 0.52
    night(loop, 1)
    rollback_table(loop.root.root)
    night(loop, 2)
    assert starts(loop) == [(1, 1), (1, 1)]


def test_a_stored_table_goes_on_without_accumulating(loop):  # noqa: F811
    loop.win_rate = 0.52
    for path in loop.root.attempts.glob("*/config.yaml"):
        assert "    accumulate: true\n" in path.read_text()
        path.write_text(path.read_text().replace("    accumulate: true\n", ""))
    night(loop, 1)
    night(loop, 2)
    assert starts(loop) == [(1, 1), (1, 1)]


def test_users_can_train_on_everything_or_on_the_last_days(loop):  # noqa: F811
    night(loop, 1, "refresh.continual.rows=all")
    assert loop.plans[-1].rows.ids is None and loop.plans[-1].config.train.stay_close == 1
    night(loop, 2, "refresh.continual={rows: all, days: 2}")
    assert loop.plans[-1].rows.versions == (2, 3)
    night(loop, 3, "refresh.continual=null")
    assert loop.plans[-1].rows.ids is None and loop.plans[-1].config.train == loop.config().train


def test_only_new_settings_and_a_stall_bring_a_search_and_the_health_says_which_nights_matter(loop):  # noqa: F811
    validation = f"prompts.validation={{path: {loop.folder / 'held-out.jsonl'}}}"
    settings, entries = ("train.learning_rate=auto", "refresh.promote.stalled_after=3", validation), []
    for number, loop.win_rate in enumerate((0.8, 0.52, 0.1, 0.5, 0.5, 0.8), start=1):
        entries.append(night(loop, number, *settings))
        gauge = f'health="{entries[-1].health}",table="{loop.root.name}"}} 1'
        assert gauge in (loop.root.root / "metrics.prom").read_text()
    assert [each.config.train.validates for each in loop.plans[1:]] == [
        True,
        False,
        False,
        False,
        True,
        False,
    ]
    assert [each.health for each in entries] == [
        "ok",
        "nothing_better",
        "problem",
        "stalled",
        "stalled",
        "ok",
    ]
    assert [each.exit_code for each in entries] == [0, 3, 3, 3, 3, 0]
    for entry, text in zip(
        entries[1:], ("Nothing better", "Something is wrong", "Stalled: 3 models"), strict=False
    ):
        assert text in message(entry)
    assert entries[3].model.training.learning_rate < 0.6 * entries[2].model.training.learning_rate


def test_a_harder_topic_is_a_warning_unless_the_user_has_set_the_limit(loop):  # noqa: F811
    junk = [f"junk {i}" for i in range(20)]
    assert loop.night(1, junk, "refresh.gate.max_reward_shift=0.4").table.status == "held_back"
    entry = loop.night(1, junk)
    assert entry.status == "promoted" and "new prompts differ" in entry.warnings[0]


def test_only_the_checks_that_hold_a_model_back_change_the_next_rate(loop):  # noqa: F811
    loop.broken = {"min_length_ratio": "responses shrank"}
    assert night(loop, 1, "refresh.promote.check_collapse=false").model.training.failed == []
    entry = night(loop, 2)
    assert (entry.health, entry.model.training.failed) == ("problem", ["min_length_ratio"])
