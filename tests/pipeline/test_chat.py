"""The `chat` block: what policies are told besides the data, in sampling, in given answers, and in exported pairs."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from transformers import AutoTokenizer

from rayflow.config import RunConfig
from rayflow.core.options import STORED
from rayflow.core.rows import Prompt
from rayflow.engines.fake import ByteTokenizer
from rayflow.errors import ConfigError, ModelError
from rayflow.pipeline.checks.models import check_template, cut_thoughts
from rayflow.pipeline.checks.preflight import preflight
from rayflow.pipeline.run_dir import store_config
from rayflow.plans.evaluation import evaluation_of_run
from rayflow.plans.run import build_run_plan
from rayflow.publish.export import write_trl
from rayflow.sources.survey import survey
from tests.conftest import build_tiny_model
from tests.pipeline.helpers import run_data, tables

SYSTEM = {"role": "system", "content": "Be brief."}
OWN = {"role": "system", "content": "Be kind."}


@pytest.fixture
def chats(settings: dict, tmp_path: Path) -> dict:
    """Four chats, the last of which has a system's message of its own."""
    turns = [[{"role": "user", "content": f"Tell me of number {i}."}] for i in range(4)]
    turns[3].insert(0, OWN)
    path = tmp_path / "chats.jsonl"
    path.write_text(
        "".join(json.dumps({"messages": messages, "target": "Good."}) + "\n" for messages in turns)
    )
    return {**settings, "prompts": {"train": {"path": str(path)}}, "chat": {"system": SYSTEM["content"]}}


def test_a_message_from_the_system_stands_before_every_chat_without_one(chats: dict, tmp_path: Path) -> None:
    plan, _ = run_data(RunConfig.model_validate(chats))
    stored = tables(plan)
    read = [ByteTokenizer().decode(row["prompt_token_ids"]) for row in stored["sample"]]
    assert [text.partition("\n")[0] for text in read] == ["system: Be brief."] * 3 + ["system: Be kind."]
    assert all(row["messages"][0]["role"] == "user" for row in stored["prompts"][:3])  # as the data has them
    write_trl(plan.artifacts, tmp_path / "pairs.jsonl", plan.config.chat)
    rows = [json.loads(line) for line in (tmp_path / "pairs.jsonl").read_text().splitlines()]
    assert {json.dumps(row["prompt"][0]) for row in rows} == {json.dumps(SYSTEM), json.dumps(OWN)}


def test_a_run_without_the_block_is_what_it_was(chats: dict) -> None:
    stored = RunConfig.model_validate(chats).model_dump(mode="json", exclude={"chat"})
    plain = build_run_plan(RunConfig.model_validate(stored, context=STORED))
    chat = {**chats["chat"], "thoughts": None}
    told = build_run_plan(RunConfig.model_validate({**chats, "chat": chat}))
    assert "chat" not in plain.stages["sample"].identity() and not plain.config.chat.thoughts
    assert told.stages["sample"].identity() == {
        **plain.stages["sample"].identity(),
        "chat": {"system": "Be brief."},
    }


def test_given_answers_and_both_sides_of_an_evaluation_are_shown_the_same(chats: dict) -> None:
    given = {**chats, "source": "targets", "select": None, "pair": None, "reward": None}
    plan = build_run_plan(RunConfig.model_validate(given))
    assert plan.stages["encode"].identity()["chat"]["system"] == "Be brief."
    short = {"select": {"kind": "rejection", "shortfall": "resample"}}
    stages = build_run_plan(RunConfig.model_validate({**chats, **short})).stages
    assert stages["resample-1"].identity()["chat"]["system"] == "Be brief."
    held_out = {**chats, "prompts": {**chats["prompts"], "evaluation": chats["prompts"]["train"]}}
    config = RunConfig.model_validate(held_out)
    stages = build_run_plan(config).stages
    for name in ("eval-sample-sft", "eval-sample-policy"):
        assert stages[name].identity()["chat"]["system"] == "Be brief."
    config.root.mkdir(parents=True)
    store_config(config)
    assert evaluation_of_run(config.root)["chat"]["system"] == "Be brief."


def test_settings_that_have_no_place_are_refused_before_anything_starts(
    chats: dict, prompt_file: Path, tmp_path: Path
) -> None:
    def check(**changes: object) -> None:
        config = RunConfig.model_validate({**chats, **changes})
        plan = build_run_plan(config)
        check_template(plan, survey(plan.stages["prompts"].read))

    with pytest.raises(ConfigError, match="chat.system needs chat messages, and some prompts"):
        check(prompts={"train": {"path": str(prompt_file)}})
    build_tiny_model(model := tmp_path / "model")
    tokenizer = AutoTokenizer.from_pretrained(model)
    tokenizer.chat_template += "{% if enable_thinking is false %}<think>\n\n</think>\n{% endif %}"
    tokenizer.save_pretrained(model)
    thinks = {"template_kwargs": {"enable_thinking": False}}
    check(model=str(model), chat=thinks)
    told = [
        cut_thoughts(RunConfig.model_validate({**chats, "model": str(model), **changes}))
        for changes in ({"chat": {}}, {"chat": thinks}, {"chat": {}, "sample": {"max_tokens": 4000}})
    ]
    assert "max_tokens=12 truncates most responses inside the reasoning trace" in told[0][0] and told[1:] == [
        [],
        [],
    ]
    with pytest.raises(ConfigError, match="has no setting 'enable_thinkin'"):
        check(model=str(model), chat={"template_kwargs": {"enable_thinkin": False}})


@pytest.fixture
def thinker(tmp_path: Path) -> str:
    """A model behind whose prompts plain answers have no place: they end in an open thought, as OLMo 3 Think's."""
    build_tiny_model(model := tmp_path / "thinker")
    tokenizer = AutoTokenizer.from_pretrained(model)
    tokenizer.chat_template += "{% if add_generation_prompt %}<think>{% endif %}"
    tokenizer.save_pretrained(model)
    return str(model)


def test_a_target_that_is_only_compared_needs_no_place_behind_the_prompt(chats: dict, thinker: str) -> None:
    data = chats["prompts"]["train"]
    prompts = {"train": data, "validation": data, "evaluation": data}
    against = {
        "evaluate": {"baseline": "target"},
        "train": {"choose": {"every_steps": 1, "baseline": "target"}},
    }
    plan = build_run_plan(
        RunConfig.model_validate({**chats, "model": thinker, "prompts": prompts, **against})
    )
    preflight(plan)
    rows = [row for row in plan.stages["prompts"].read() if isinstance(row, Prompt)]
    for name in ("valid-encode-target", "eval-encode-target"):
        (stage := plan.stages[name]).setup()
        for found in asyncio.run(stage.process(rows)):
            (ids,) = found.token_ids
            assert found.responses == ("Good.",) and "thinking" not in found.finish_reasons
            answer = stage._tokenizer.decode(ids[found.thought_tokens[0] :])
            assert answer.strip() == "Good.<|im_end|>"


@pytest.mark.parametrize(
    "learned",
    [
        {"source": "targets", "select": None, "pair": None, "train": {"loss": "cross_entropy"}},
        {"train": {"loss": {"kind": "slic", "regularization": 0.1}}},
    ],
    ids=["targets", "beside"],
)
def test_a_target_without_a_place_is_not_learned_from_and_that_is_said_at_once(
    chats: dict, thinker: str, learned: dict
) -> None:
    settings = {**chats, "model": thinker, **learned}
    with pytest.raises(ModelError, match="a dataset response cannot follow that prompt"):
        preflight(build_run_plan(RunConfig.model_validate(settings)))
    path = Path(chats["prompts"]["train"]["path"])
    path.write_text(path.read_text().replace("Good.", "<think>Is it?</think>Good."))
    preflight(build_run_plan(RunConfig.model_validate(settings)))
