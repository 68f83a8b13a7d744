"""The rewards and bookkeeping of the comparison with GRPO."""

import sqlite3
from contextlib import closing

import pytest

from jobs.studies.grpo import tasks
from rayflow.pipeline.rounds.history import History, Result, Round, Scores
from tests.benchmarks.grpo import tested as points_to_test
from tests.benchmarks.grpo_sides import sampled_responses


def test_the_rewards():
    assert tasks.word_f1("The glacial lakes.", "lakes") == pytest.approx(2 / 3)
    assert tasks.word_f1("", "the") == 0


@pytest.mark.parametrize(
    ("query", "gold", "reward"),
    [
        ("SELECT avg(n) FROM t", "1.67", 1),
        ("SELECT name FROM t WHERE n = 1", "Ada", 1),
        ("SELECT n FROM t", "1", 0),
        ("SELECT n FROM missing", "1", 0),
        ("DELETE FROM t", "1", 0),
        ("WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL SELECT i FROM r) SELECT max(i) FROM r", "1", 0),
    ],
)
def test_a_query_is_right_if_its_only_value_is(tmp_path, query, gold, reward):
    with closing(sqlite3.connect(tmp_path / "db")) as connection:
        connection.executescript(
            "CREATE TABLE t(name, n); INSERT INTO t VALUES ('Ada', 1), ('Bo', 2), ('Cy', 2)"
        )
    assert tasks.executes_to_gold(query, str(tmp_path / "db"), gold) == reward


def test_only_a_model_that_was_finished_within_grpos_budget_is_tested():
    def run(*points):
        return {"points": [{"seconds": seconds, "responses": responses} for seconds, responses in points]}

    own, rivals = (
        run((300, 700), (401, 1400), (500, 2100), (900, 4000)),
        [run((1100, 2100)), run((1300, 2100))],
    )
    assert [each["seconds"] for each in points_to_test(own, rivals)] == [900, 300, 500]
    assert [each["seconds"] for each in points_to_test(own, [run((600, 600))])] == [900]
    assert [each["seconds"] for each in points_to_test(own, [])] == [900]


def test_the_validation_counts_towards_the_sampled_responses():
    result = Result(scores=Scores(num_prompts=80), sampled=Scores(num_prompts=64), num_candidates=8)
    history = History(
        start=Scores(num_prompts=80),
        rounds=[Round(number=1, result=result), Round(number=2)],
    )
    assert sampled_responses(history) == 64 * 8 + 2 * 80
