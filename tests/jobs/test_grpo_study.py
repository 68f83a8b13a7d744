"""The rewards and bookkeeping of the comparison with GRPO."""

import re
import sqlite3
from contextlib import closing

import pytest

from jobs.studies.grpo import tasks
from rayflow.rounds.history import History, Result, Round, Scores
from tests.benchmarks.grpo import tested as points_to_test
from tests.benchmarks.grpo_sides import sampled_responses


def test_the_rewards():
    assert tasks.word_f1("The glacial lakes.", "lakes") == pytest.approx(2 / 3)
    assert tasks.word_f1("", "the") == 0
    assert [tasks.ends_in_gold(each, "1200") for each in ("3 x 400 = $1,200.", "1200 - 3", "")] == [1, 0, 0]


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


def test_the_bills_have_right_answers_and_share_no_numbers_between_splits():
    seen = set()
    for row in (each for rows in tasks._bills().values() for each in rows):
        a, b, c, d = map(int, re.findall(r"\d+", row["messages"][0]["content"]))
        assert int(row["gold"]) == a * b + c * d and frozenset([(a, b), (c, d)]) not in seen
        seen.add(frozenset([(a, b), (c, d)]))
    assert len(seen) == 2016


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


@pytest.mark.long
@pytest.mark.parametrize("loss_type", ["grpo", "dapo"])
def test_the_shortcut_trains_the_same_weights_as_trls_own_passes(tiny_model, tmp_path, loss_type):
    import torch
    from datasets import Dataset
    from trl import GRPOConfig

    from tests.benchmarks.grpo_shortcut import ShortcutTrainer

    def reward(prompts, completion_ids, **_):
        """One prompt has no advantages."""
        return [(prompt != "a") * (ids[0] % 3) for prompt, ids in zip(prompts, completion_ids, strict=True)]

    def update(timed_every):
        settings = GRPOConfig(
            **{"output_dir": str(tmp_path), "use_cpu": True, "bf16": False, "report_to": []},
            **{"optim": "sgd", "learning_rate": 0.1, "max_steps": 2, "save_strategy": "no"},
            **{"num_generations": 4, "per_device_train_batch_size": 4, "gradient_accumulation_steps": 3},
            **{"max_completion_length": 6, "loss_type": loss_type, "gradient_checkpointing": False},
            generation_kwargs={"top_k": 3},
        )
        prompts = Dataset.from_dict({"prompt": ["a", "the cat sat", "a dog"]})
        trainer = ShortcutTrainer(
            timed_every, model=tiny_model, reward_funcs=reward, args=settings, train_dataset=prompts
        )
        start = torch.nn.utils.parameters_to_vector(trainer.model.parameters()).detach()
        trainer.train()
        return torch.nn.utils.parameters_to_vector(trainer.model.parameters()).detach() - start

    plain, short = update(1), update(None)
    assert plain.norm() > 0.01 and (short - plain).norm() < 1e-3 * plain.norm()
