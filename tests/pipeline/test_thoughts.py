"""A policy that thinks first, from its samples to the pairs: who sees what, and what becomes of thoughts alone."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

from rayflow.config import RunConfig
from rayflow.core.options import KindOptions
from rayflow.engines.base import Generation, SamplingOptions
from rayflow.engines.fake import ByteTokenizer, FakeEngine
from rayflow.errors import StageError
from rayflow.pipeline.method import Method
from rayflow.pipeline.plan import Plan, check_before
from rayflow.pipeline.stages.train import training_groups
from rayflow.plans.run import build_run_plan
from rayflow.publish.export import write_trl
from rayflow.results.tables import read_tables
from rayflow.training.global_batch import loss_inputs
from tests.conftest import build_tiny_model
from tests.pipeline.conftest import NUM_PROMPTS, cheerful
from tests.pipeline.evaluation_helpers import NUM_PROMPTS as NUM_EVALUATED
from tests.pipeline.evaluation_helpers import evaluated, evaluation_settings, summary_of
from tests.pipeline.helpers import run_data, tables

HERE = "tests.pipeline.test_thoughts"
EVEN = {"kind": "rule", "function": "tests.pipeline.conftest:even"}
THOUGHT = "<think>Is it good, great or bad?</think>\n\n"
SILENT = "number 4"


class Thinker(FakeEngine):
    """The fake engine's words behind a thought. Every third is cut in its thoughts, and all to one of the prompts.

    That of models whose path ends with `silent`. `always`: to all of them.
    """

    class Config(FakeEngine.Config):
        kind: str = f"{HERE}:Thinker"
        silent: str = ""
        always: bool = False

    async def generate(
        self, prompt_token_ids: np.ndarray, sampling: SamplingOptions, seed: int
    ) -> Generation:
        made = await super().generate(prompt_token_ids, sampling, seed)
        silent = SILENT in self.tokenizer.decode(prompt_token_ids) and self._model.endswith(
            self.options.silent
        )
        texts = [
            "<think>Is it" if silent or self.options.always or place % 3 == 1 else THOUGHT + text
            for place, text in enumerate(made.responses)
        ]
        ids = [
            self.tokenizer(text)["input_ids"] + [self.tokenizer.eos_token_id] * text.startswith(THOUGHT)
            for text in texts
        ]
        return replace(
            made,
            responses=tuple(texts),
            token_ids=tuple(np.array(each, np.int32) for each in ids),
            finish_reasons=tuple("stop" if text.startswith(THOUGHT) else "length" for text in texts),
        )


class Longest:
    """A pairwise reward that likes what is longer, and must not be asked about silence."""

    class Config(KindOptions):
        kind: str = f"{HERE}:Longest"

    models = ()
    pairwise = True

    def __init__(self, options: Config) -> None:
        self.options = options

    def setup(self) -> None:
        pass

    def compare(self, prompt, responses, pairs):
        lengths = np.array([len(text) for text in responses])[pairs]
        assert lengths.all()
        return lengths[:, 0] / lengths.sum(axis=1)

    def score(self, prompt, responses):
        assert all(responses)
        return np.array([float(len(text)) for text in responses])


@pytest.fixture
def thinking(settings: dict) -> dict:
    sample = {"engine": {"kind": f"{HERE}:Thinker"}, "num_candidates": 12, "max_tokens": 30}
    return {**settings, "sample": sample, "select": {"kind": "all"}}


def data(settings: dict, **changes: object) -> tuple[Plan, dict[str, list[dict]]]:
    plan, _ = run_data(RunConfig.model_validate({**settings, **changes}))
    return plan, tables(plan)


def test_samples_are_stored_as_thoughts_and_answers(thinking: dict) -> None:
    _, stored = data(thinking)
    for row in stored["sample"]:
        for place, ids in enumerate(row["token_ids"]):
            thoughts, answer, reason = (
                row[name][place] for name in ("thoughts", "responses", "finish_reasons")
            )
            assert ByteTokenizer().decode(ids) == thoughts + answer  # training learns from all of it
            if reason == "thinking":
                assert (thoughts, answer, row["thought_tokens"][place]) == ("<think>Is it", "", len(ids))
            else:
                assert thoughts == THOUGHT and row["thought_tokens"][place] == len(THOUGHT.rstrip())
    assert {reason for row in stored["sample"] for reason in row["finish_reasons"]} == {"stop", "thinking"}


def test_rewards_judge_answers_and_what_has_none_is_hardly_worse_than_the_worst(thinking: dict) -> None:
    plan, stored = data(thinking)
    prompts = {row["prompt_id"]: row["prompt"] for row in stored["prompts"]}
    samples = {row["prompt_id"]: row for row in stored["sample"]}
    assert {prompts[key] for key in prompts.keys() - {row["prompt_id"] for row in stored["score"]}} == {
        f"Tell me of {SILENT}."
    }
    (failure,) = plan.artifacts["score"].shards.failures()
    assert failure.reason == "no response came to an answer"
    for row in stored["score"]:
        texts = samples[row["prompt_id"]]["responses"]
        judged = [cheerful("", text) for text in texts if text]
        assert row["rewards"] == pytest.approx([cheerful("", t) if t else min(judged) for t in texts])
        assert max(r for r, t in zip(row["rewards"], texts, strict=True) if not t) < min(judged)


@pytest.mark.parametrize("loss", ["rrhf", "nca", "info_nca", "qrpo", {"kind": "apo_zero", "good_above": 0.5}])
def test_no_loss_imitates_thoughts_alone_though_all_answers_are_equally_good(
    thinking: dict, loss: str | dict
) -> None:
    """By the slope of the loss where training starts: which responses become likelier."""
    config = RunConfig.model_validate({**thinking, "reward": EVEN, "pair": "none", "train": {"loss": loss}})
    plan, _ = run_data(config)
    sources, method = [plan.artifacts[name] for name in ("sample", "score", "select", "pair")], Method(config)
    groups = list(training_groups(sources, replace(method.needs, reference=False)))
    assert len(groups) == NUM_PROMPTS - 1
    for group in groups:
        assert group.unfinished.tolist() == [1, 4, 7, 10]
        lengths = torch.tensor([len(ids) for ids in group.response_token_ids])
        logprobs = (-2.0 * lengths).requires_grad_()
        group = replace(group, ref_logprobs=logprobs.detach().numpy())
        method.loss(loss_inputs([group], logprobs, lengths)).sum().backward()
        assert (logprobs.grad >= 0).nonzero().flatten().tolist() == group.unfinished.tolist()


def test_the_best_of_equally_good_samples_has_an_answer(thinking: dict) -> None:
    raft = {
        "select": {"kind": "top_k", "num_accepted": 1},
        "pair": "none",
        "train": {"loss": "cross_entropy"},
    }
    _, stored = data({**thinking, "sample": thinking["sample"] | {"num_candidates": 2}}, reward=EVEN, **raft)
    assert [row["accepted"] for row in stored["select"]] == [[0]] * (NUM_PROMPTS - 1)


@pytest.mark.parametrize(
    "changes",
    [
        {"pair": {"kind": "first_round", "ties": "random"}},
        {"pair": {"kind": "first_round", "labels": "sample", "temperature": 5.0}},
        {"reward": {"kind": f"{HERE}:Longest"}},
        {"reward": {"kind": f"{HERE}:Longest"}, "select": {"kind": "first_k", "num_accepted": 6}},
        {"pair_limits": {"max_length_difference": 60, "distinct": True}},
    ],
    ids=["ties", "noise", "ranker", "unscored", "limits"],
)
def test_what_has_no_answer_may_be_rejected_and_is_never_chosen(thinking: dict, changes: dict) -> None:
    _, stored = data(thinking, **changes)
    reasons = {row["prompt_id"]: row["finish_reasons"] for row in stored["sample"]}
    ends = [
        tuple(reasons[row["prompt_id"]][i] for i in pair) for row in stored["pair"] for pair in row["pairs"]
    ]
    assert {chosen for chosen, _ in ends} == {"stop"}
    assert "thinking" in {rejected for _, rejected in ends}


@pytest.mark.parametrize(
    "changes",
    [
        {"select": {"kind": "all"}},
        {"select": {"kind": "first_k", "num_accepted": 6}},
        {"select": {"kind": "knockout"}, "reward": {"kind": f"{HERE}:Longest"}},
        {"train": {"loss": {"kind": "weighted_sum", "parts": [{"loss": "qrpo"}, {"loss": "cross_entropy"}]}}},
    ],
    ids=["all", "unscored", "knockout", "sum"],
)
def test_where_accepted_responses_are_imitated_none_is_without_an_answer(
    thinking: dict, changes: dict
) -> None:
    _, stored = data(thinking, **{"pair": "none", "train": {"loss": "cross_entropy"}} | changes)
    reasons = {row["prompt_id"]: row["finish_reasons"] for row in stored["sample"]}
    accepted = [reasons[row["prompt_id"]][i] for row in stored["select"] for i in row["accepted"]]
    assert len(stored["select"]) == 9 and set(accepted) == {"stop"}


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {
            "select": {"kind": "first_k", "num_accepted": 2},
            "pair": "none",
            "train": {"loss": "cross_entropy"},
        },
    ],
    ids=["scored", "unscored"],
)
def test_without_any_answer_a_run_ends_before_it_trains(thinking: dict, changes: dict) -> None:
    """Prompts without one are left out, however many they are, but not all."""
    sample = {**thinking["sample"], "engine": {"kind": f"{HERE}:Thinker", "always": True}}
    plan, _ = data({**thinking, "sample": sample}, **changes)
    with pytest.raises(StageError, match="no prompt has a response"):
        check_before(plan, build_run_plan(plan.config).stages["train"])


def test_others_are_given_whole_messages(thinking: dict, tmp_path: Path) -> None:
    plan, stored = data(thinking)
    write_trl(plan.artifacts, tmp_path / "pairs.jsonl", plan.config.chat)
    rows = [json.loads(line) for line in (tmp_path / "pairs.jsonl").read_text().splitlines()]
    assert rows and all(row["chosen"].startswith(THOUGHT) for row in rows)
    cut = [row["rejected"] for row in rows if row["finish_reason_rejected"] == "length"]
    assert set(cut) == {"<think>Is it"}
    found = [row for table in read_tables(plan, "candidates", None) for row in table.to_pylist()]
    assert {row["thoughts"] for row in found} == {THOUGHT, "<think>Is it"}
    assert not any("<think>" in row["response"] for row in found)


def test_a_further_draw_is_told_apart_too(thinking: dict) -> None:
    short = {"kind": "rejection", "num_accepted": 12, "beta": 0.1, "shortfall": "resample"}
    config = RunConfig.model_validate({**thinking, "select": short})
    plan = build_run_plan(config)
    assert plan.stages["resample-1"].writes is plan.stages["sample"].writes


def test_responses_are_taken_as_they_are_if_that_is_wished(thinking: dict) -> None:
    _, stored = data(thinking, chat={"thoughts": None})
    assert "thoughts" not in stored["sample"][0]
    assert all(text.startswith("<think>") for row in stored["sample"] for text in row["responses"])


def test_a_prompt_to_which_one_side_has_no_answer_is_lost_by_every_judge(
    tmp_path: Path, tiny_model: str
) -> None:
    build_tiny_model(policy := tmp_path / "policy", seed=1)
    settings = evaluation_settings(tmp_path, tiny_model, str(policy))
    settings["sample"] |= {"engine": {"kind": f"{HERE}:Thinker", "silent": "policy"}, "max_tokens": 60}
    plan, _ = evaluated(settings)
    stored = tables(plan)
    (silent,) = [row["prompt_id"] for row in stored["prompts"] if SILENT in row["prompt"]]
    for name in ("verdict-proxy", "verdict-gold", "side-by-side"):
        (row,) = [row for row in stored[name] if row["prompt_id"] == silent]
        won = row["win_rate"] if "win_rate" in row else np.nanmean(row["judge_verdicts"])
        # One of the baseline's four has no answer either, which is a tie; the judge sees the first of each side.
        assert won == (0 if name == "side-by-side" else 0.125)
    found = summary_of(plan)
    assert found["policy_thought_tokens"] > 0 and np.isfinite(found["rewards"]["proxy"]["gain"]["mean"])
    assert found["rewards"]["proxy"]["win_rate"]["num_prompts"] == NUM_EVALUATED
    assert "Lengths of the reasoning traces" in (plan.config.root / "report.html").read_text()
