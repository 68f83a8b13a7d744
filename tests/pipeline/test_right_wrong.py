"""Runs with rewards of right and wrong: defaults, outcomes, warnings, adaptive sampling, and selection by task."""

from __future__ import annotations

import json
import zlib
from pathlib import Path

import numpy as np
import pytest

from rayflow.config import RunConfig
from rayflow.core.options import KindOptions
from rayflow.errors import ConfigError, DataError, StageError
from rayflow.pipeline.checks.settings import check_method, loss_advice, unread_settings
from rayflow.pipeline.method import Method
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.train import training_groups
from rayflow.plans.run import build_run_plan
from rayflow.report.run_report import report
from rayflow.selection.beta import estimate
from tests.pipeline.helpers import tables, with_settings
from tests.pipeline.test_resample import finish
from tests.test_whole import finished_run

RATES = (0.0, 0.0, 0.03, 0.1, 0.25, 0.5, 0.5, 0.75, 0.9, 1.0)
"""How often an answer to prompt i is right, by i % 10."""


def draw(prompt: str, response: str) -> float:
    """Uniform in [0, 1), and the same for the same texts."""
    return zlib.crc32((prompt + response).encode()) / 2**32


def right(prompt: str, response: str) -> float:
    return float(draw(prompt, response) < RATES[int(prompt.rstrip(".")[-1])])


def hundredfold(prompt: str, response: str) -> float:
    return 100 * draw(prompt, response)


class Checker:
    """A verifier; `always` replaces its verdicts."""

    class Config(KindOptions):
        always: float | None = None

    verifier = True
    models = ()

    def __init__(self, options: Config) -> None:
        self.options = options

    def setup(self) -> None:
        pass

    def score(self, prompt, responses) -> np.ndarray:
        always = self.options.always
        return np.array([right(prompt.text, each) if always is None else always for each in responses])


class Undeclared(Checker):
    """A function of this file as a reward that declares nothing; `rule` would start a process for every run."""

    class Config(KindOptions):
        function: str

    verifier = False

    def score(self, prompt, responses) -> np.ndarray:
        return np.array([globals()[self.options.function](prompt.text, each) for each in responses])


def rule(name: str) -> dict:
    return {"kind": f"{__name__}:Undeclared", "function": name}


VERIFIER = {"kind": f"{__name__}:Checker"}
IMITATION = {"loss": "cross_entropy"}
LIKELIHOOD = {"loss": "weighted_sum"}


def verified(settings: dict, **changes: object) -> RunConfig:
    sample = {"engine": {"kind": "fake"}, "num_candidates": 32, "max_tokens": 60}
    return with_settings(settings, **{"sample": sample, "reward": VERIFIER, "select": None, **changes})


def summary_of(plan: Plan) -> dict:
    report(build_run_plan(plan.config))
    return json.loads((plan.config.root / "summary.json").read_text())


def groups_of(config: RunConfig) -> list:
    plan = build_run_plan(config)
    sources = [plan.artifacts[name] for name in plan.stages["train"].groups if name != "reference"]
    return list(training_groups(sources, plan.method.needs))


@pytest.mark.parametrize(
    ("changes", "select", "pair"),
    [
        ({}, {"kind": "all", "min_reward": None}, {"kind": "right_wrong", "min_reward": None}),
        ({"pair": {"max_pairs": 2}}, {"kind": "all"}, {"kind": "right_wrong", "max_pairs": 2}),
        ({"select": {"shortfall": "resample"}}, {"kind": "all"}, {"kind": "right_wrong"}),
        ({"select": {"beta": 0.3}}, {"kind": "rejection"}, {"kind": "right_wrong"}),
        ({"pair": "tournament"}, {"kind": "rejection"}, {"kind": "tournament"}),
        ({"train": IMITATION}, {"kind": "top_k", "min_reward": 1}, {"kind": "none"}),
        (
            {"train": IMITATION, "select": {"beta": 1}},
            {"kind": "rejection", "min_reward": 1},
            {"kind": "none"},
        ),
        ({"train": LIKELIHOOD}, {"kind": "all"}, {"kind": "right_wrong", "min_reward": 1}),
        ({"train": {"loss": "rrhf"}}, {"kind": "rejection", "min_reward": 1}, {"kind": "none"}),
        ({"reward": rule("right")}, {"kind": "rejection", "min_reward": None}, {"kind": "first_round"}),
        ({"reward": rule("right"), "pair": "right_wrong"}, {"kind": "all"}, {"kind": "right_wrong"}),
    ],
)
def test_defaults_follow_the_reward_and_the_loss(
    settings: dict, changes: dict, select: dict, pair: dict
) -> None:
    config = verified(settings, **changes)
    assert select.items() <= dict(config.select).items() and pair.items() <= dict(config.pair).items()


def test_a_verifiers_run_that_names_no_loss_is_told_of_a_better_one(settings: dict) -> None:
    config = verified(settings, train={})
    (advice,) = loss_advice(config)
    assert config.train.loss.kind == "sigmoid_norm" and "train.loss: margin_dpo_nll" in advice
    assert not loss_advice(verified(settings, train={"loss": "dpo"}))
    assert not loss_advice(verified(settings, train={}, rounds={"overrides": [{"train.loss": "sft"}]}))
    assert "margin_dpo_nll" in loss_advice(verified(settings, train={}, reward=rule("right")))[0]


def test_the_default_pairs_every_mixed_prompt_and_counts_the_others(settings: dict) -> None:
    config = verified(settings, max_failed_fraction=0, train={"loss": "simpo"})
    assert unread_settings(config) == []
    stored = tables(plan := finish(config))
    counts = [sum(row["rewards"]) for row in stored["score"]]
    for count, scores, paired in zip(counts, stored["score"], stored["pair"], strict=True):
        assert [[scores["rewards"][i] for i in pair] for pair in paired["pairs"]] == [[1, 0]] * 4 * (
            0 < count < 32
        )
    summary = summary_of(plan)
    outcomes = summary["selection"]["outcomes"]
    assert (outcomes["all_wrong"], outcomes["all_right"]) == (counts.count(0), counts.count(32))
    assert outcomes["all_wrong"] >= 2 and outcomes["all_right"] >= 1 and not outcomes["mixed_without_pair"]
    assert f"{counts.count(0)} all wrong" in (config.root / "report.html").read_text()
    assert all(len(group.response_token_ids) == len(np.unique(group.pairs)) for group in groups_of(config))
    assert build_run_plan(verified(settings)).stages["reference"].paired


@pytest.mark.parametrize(
    "select",
    [
        None,
        {"kind": "top_k", "num_accepted": 1, "min_reward": 1},
        {"kind": "threshold", "min_reward": 1},
        {"kind": "threshold", "scale": "none"},
        {"kind": "rejection", "beta": 5, "num_accepted": 2, "min_reward": 1},
        {"kind": "first_k", "num_accepted": 1, "min_reward": 1, "shortfall": "skip"},
        {"kind": "knockout", "min_reward": 1},
        {"kind": "all", "min_reward": 1},
    ],
)
def test_only_right_answers_are_imitated_and_none_is_missed(settings: dict, select: dict | None) -> None:
    config = verified(settings, train=IMITATION, select=select, max_failed_fraction=0)
    assert unread_settings(config) == []
    stored = tables(plan := finish(config))
    for scores, row in zip(stored["score"], stored["select"], strict=True):
        assert {scores["rewards"][i] for i in row["accepted"]} == set(scores["rewards"]) - {0}
    summary = summary_of(plan)
    assert len(groups_of(config)) == 10 - summary["selection"]["outcomes"]["all_wrong"] <= 8
    assert not any("wrong answers" in note for note in summary["notes"])


@pytest.mark.parametrize(
    ("changes", "before", "after"),
    [
        ({"train": IMITATION, "select": {"kind": "top_k", "num_accepted": 1}}, "min_reward", "wrong answers"),
        ({"train": IMITATION, "select": "threshold"}, "min_reward", "wrong answers"),
        ({"train": {"loss": "rrhf"}, "select": "all"}, "min_reward", "wrong answers"),
        ({"select": {"beta": 0.05}, "pair": "first_round"}, "right_wrong", "gave no pair"),
    ],
)
def test_warnings_come_before_a_run_and_in_its_report(
    settings: dict, changes: dict, before: str, after: str
) -> None:
    (warning,) = unread_settings(verified(settings, **changes))
    assert before in warning
    undeclared = verified(settings, reward=rule("right"), **changes)
    assert unread_settings(undeclared) == []
    assert sum(after in note for note in summary_of(finish(undeclared))["notes"]) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loss", "select"), [("sigmoid_norm", None), ("cross_entropy", None), ("nca", {"min_reward": 1})]
)
def test_training_passes_over_prompts_with_nothing_to_learn(
    settings: dict, tiny_model: str, loss: str, select: dict | None
) -> None:
    sample = {"engine": {"kind": "fake", "max_model_len": 256}, "num_candidates": 16, "max_tokens": 24}
    train = {"loss": loss, "batch_size": 4, "precision": "float32"}
    config = verified(
        settings,
        model=tiny_model,
        sample=sample,
        select=select,
        train=train,
        reference={"precision": "float32"},
    )
    plan = finished_run(config)
    outcomes = json.loads((config.root / "summary.json").read_text())["selection"]["outcomes"]
    learned = outcomes["mixed"] + outcomes["all_right"] * (loss != "sigmoid_norm")
    assert plan.artifacts["train"].manifest().extra["num_trained"] == learned < 10
    if loss == "sigmoid_norm":
        references, pairs = (
            plan.artifacts[name].shards.read(0).to_pylist() for name in ("reference", "pair")
        )
        for reference, row in zip(references, pairs, strict=True):
            assert (
                np.flatnonzero(np.isfinite(reference["ref_logprobs"])).tolist()
                == np.unique(row["pairs"]).tolist()
            )


def test_all_wrong_is_no_failure_of_a_threshold_on_an_undeclared_reward(settings: dict) -> None:
    select = {"kind": "threshold", "scale": "none"}
    config = verified(settings, reward=rule("right"), train=IMITATION, select=select, max_failed_fraction=0)
    assert [row["accepted"] for row in tables(finish(config))["select"]][:2] == [[], []]


def test_min_reward_limits_the_chosen_side_of_any_pairing(settings: dict) -> None:
    select = {"kind": "all", "min_reward": 90}
    stored = tables(finish(verified(settings, reward=rule("hundredfold"), select=select, pair="first_round")))
    rows = zip(stored["score"], stored["pair"], strict=True)
    rewards = np.array(
        [[scores["rewards"][i] for i in pair] for scores, row in rows for pair in row["pairs"]]
    )
    assert rewards[:, 0].min() >= 90 > rewards[:, 1].min()


@pytest.mark.parametrize(
    ("always", "train", "stage", "message"),
    [
        (0, {}, "pair", "Of 10 prompts, 10 have no right answer, 0 only right ones"),
        (1, {}, "pair", "10 only right ones and 0 both. If they are right, use harder prompts"),
        (0, IMITATION, "select", "no selected response reaches select.min_reward=1"),
    ],
)
def test_a_run_with_nothing_to_learn_says_why(
    settings: dict, always: int, train: dict, stage: str, message: str
) -> None:
    plan = finish(verified(settings, reward=VERIFIER | {"always": always}, train=train))
    with pytest.raises(StageError, match=message):
        plan.stages[stage].check_all(plan.artifacts[stage])


@pytest.mark.parametrize(
    ("train", "stage", "column"), [({}, "pair", "pairs"), (IMITATION, "select", "accepted")]
)
def test_a_prompt_is_sampled_until_it_has_enough(
    settings: dict, train: dict, stage: str, column: str
) -> None:
    sample = {"engine": {"kind": "fake"}, "num_candidates": 8, "max_tokens": 60}
    config = verified(
        settings, sample=sample, train=train, select={"shortfall": "resample", "max_resamples": 3}
    )
    assert unread_settings(config) == []
    stored = tables(plan := finish(config))
    for drawn, scores, row in zip(stored["sample"], stored["score"], stored[stage], strict=True):
        n = len(scores["rewards"])
        assert len(row[column]) == 4 or n == 32
        earlier = list(zip(drawn["responses"], scores["rewards"], strict=True))[: n - 8]
        if train:
            assert sum(reward for _, reward in earlier) < 4
        else:
            sides = [len({text for text, reward in earlier if reward == side}) for side in (0, 1)]
            assert min(sides) == 0 or max(sides) < 4
    sizes = [len(row["rewards"]) for row in stored["score"]]
    assert {8, 32} <= set(sizes)
    adaptive = summary_of(plan)["selection"]["adaptive"]
    assert adaptive["num_drawn"] == sum(sizes) and adaptive["saved"] == pytest.approx(1 - sum(sizes) / 320)


@pytest.mark.slow
def test_adaptive_sampling_keeps_the_pairs_of_the_full_draw(settings: dict) -> None:
    rows = [json.dumps({"prompt": f"Tell me of number {i}."}) + "\n" for i in range(200)]
    Path(settings["prompts"]["train"]["path"]).write_text("".join(rows))
    found = {}
    for name, n, select in (
        ("adaptive", 8, {"shortfall": "resample", "max_resamples": 7}),
        ("full", 64, None),
    ):
        sample = {"engine": {"kind": "fake"}, "num_candidates": n, "max_tokens": 60}
        compute = {"runner": "local", "shard_size": 200}
        summary = summary_of(
            finish(verified(settings, name=name, sample=sample, select=select, compute=compute))
        )
        found[name] = summary["selection"]["num_candidates"], summary["pairing"]["num_pairs"]
    print(f"(candidates, pairs): {found}")
    assert found["adaptive"][0] < 0.55 * found["full"][0] and found["adaptive"][1] > 0.95 * found["full"][1]


def by_task(settings: dict, large: dict | None = None, **changes: object) -> RunConfig:
    """Two tasks, whose rewards differ a hundredfold unless the second one's is given."""
    rows = [{"prompt": f"Tell me of number {i}.", "topic": ("small", "large")[i % 2]} for i in range(10)]
    Path(settings["prompts"]["train"]["path"]).write_text("".join(json.dumps(row) + "\n" for row in rows))
    tasks = {"small": rule("draw"), "large": large or rule("hundredfold")}
    return verified(settings, reward={"kind": "by_task", "column": "topic", "tasks": tasks}, **changes)


def test_beta_is_solved_and_applied_by_task(settings: dict) -> None:
    stored = tables(plan := finish(by_task(settings, select={"beta": {"ess": 8}, "num_accepted": 4})))
    betas = {name: task["beta"] for name, task in summary_of(plan)["selection"]["tasks"].items()}
    for name, beta in betas.items():
        rewards = np.array([row["rewards"] for row in stored["score"] if row["task"] == name])
        assert estimate(rewards, beta).ess.mean() == pytest.approx(8, abs=1e-3)
    assert betas["large"] > 50 * betas["small"]
    assert f"beta {betas['large']:g}" in (plan.config.root / "report.html").read_text()
    for name, beta in betas.items():
        plain = tables(finish(by_task(settings, name=name, select={"beta": beta, "num_accepted": 4})))
        same = [a == b for a, b in zip(plain["select"], stored["select"], strict=True)]
        assert all(
            ok for ok, row in zip(same, stored["score"], strict=True) if row["task"] == name
        ) and not all(same)
    given = finish(by_task(settings, name="given", select={"beta_by_task": betas, "num_accepted": 4}))
    assert tables(given)["select"] == stored["select"]


def test_a_task_whose_beta_cannot_be_solved_is_named_and_may_be_given(settings: dict) -> None:
    select, even = {"beta": {"ess": 8}}, VERIFIER | {"always": 1}
    with pytest.raises(DataError, match="Task 'large'.*beta_by_task"):
        finish(by_task(settings, even, select=select))
    plan = finish(by_task(settings, even, name="given", select=select | {"beta_by_task": {"large": 0.7}}))
    tasks = summary_of(plan)["selection"]["tasks"]
    assert (tasks["large"]["beta"], tasks["large"]["outcomes"]["all_right"]) == (0.7, 5)
    assert tasks["small"]["outcomes"] is None


def test_a_global_range_is_measured_by_task(settings: dict) -> None:
    stored = tables(
        finish(by_task(settings, train=IMITATION, select={"kind": "threshold", "scale": "global"}))
    )
    for scores, row in zip(stored["score"], stored["select"], strict=True):
        own = np.array([each["rewards"] for each in stored["score"] if each["task"] == scores["task"]])
        scaled = (np.array(scores["rewards"]) - own.min()) / np.ptp(own)
        assert row["accepted"] == np.flatnonzero(scaled > 0.7).tolist()


def test_settings_that_cannot_work_are_refused(settings: dict) -> None:
    for config, message in [
        (verified(settings, select={"min_reward": 2}), "highest reward is 1"),
        (verified(settings, select={"beta_by_task": {"a": 1}}), "needs a reward of kind by_task"),
        (by_task(settings, select={"beta_by_task": {"a": 1}}), "names 'a'.*small, large"),
    ]:
        with pytest.raises(ConfigError, match=message):
            check_method(config, Method(config))


def test_benchmarks_alone_are_an_evaluation(settings: dict) -> None:
    assert unread_settings(verified(settings, evaluate={"benchmarks": ["gsm8k"]})) == []
    (warning,) = unread_settings(verified(settings, evaluate={"benchmarks": ["gsm8k"], "num_samples": 2}))
    assert "not to benchmarks" in warning
