"""The rewards and bookkeeping of the comparison with GRPO."""

import sqlite3
from contextlib import closing

import pytest

from jobs.studies.grpo import tasks
from tests.benchmarks.grpo import best_rate, points_at


def test_the_rewards():
    assert tasks.word_f1("The glacial lakes.", "lakes") == pytest.approx(2 / 3)
    assert tasks.word_f1("", "the") == 0
    assert [tasks.sorted_numbers(text, "1, 5, 9") for text in ("1 5 9", "1, 9, 5", "none")] == [1, 1 / 6, 0]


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


def test_grpo_gets_its_best_rate_within_the_drift_limit():
    def runs(*ends):
        return [
            {"learning_rate": i, "points": [{"validation": v, "drift": d}]} for i, (v, d) in enumerate(ends)
        ]

    assert best_rate(runs((0.3, 0.01), (0.4, 0.05), (0.5, 0.06))) == 1
    assert best_rate(runs((0.3, 0.07), (0.4, 0.09))) == 0


def test_only_a_finished_model_counts_at_a_time():
    points = [{"model": "a", "seconds": 300}, {"model": "b", "seconds": 401}]
    assert points_at(points, [200, 400]) == points[:1] and points_at(points, [500, 600]) == points[1:]
