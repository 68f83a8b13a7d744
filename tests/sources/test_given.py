"""Rows of `source: given`."""

import json
import tracemalloc

import pytest

from rayflow.config import PromptSource
from rayflow.core.rows import Failure, GivenPrompt, Prompt
from rayflow.models.chat.episode import episodes_of
from rayflow.models.chat.tool_use import tool_use_of
from rayflow.sources import given
from rayflow.sources.read import read

ASK = {"role": "user", "content": "Which?"}


def says(text, role="assistant"):
    return {"role": role, "content": text}


def rows_of(tmp_path, rows, **settings):
    (path := tmp_path / "log.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    found = list(read(PromptSource(path=str(path), **settings), GivenPrompt))
    return [r for r in found if isinstance(r, Prompt)], [r for r in found if isinstance(r, Failure)]


def rated(prompt):
    return [(each.text, each.reward) for each in episodes_of(prompt.metadata)]


@pytest.mark.parametrize(
    "rows",
    [
        [{"messages": [ASK, says("a")], "reward": 1}, {"messages": [ASK, says("b")], "reward": 0}],
        [
            {"question": "Which?", "response": "a", "Rating": "1"},
            {"question": "Which?", "response": "b", "Rating": 0},
        ],
        [
            {"question": "Which?", "answer": "a", "thumbs_up": True},
            {"question": "Which?", "answer": "b", "thumbs_up": "no"},
        ],
        [{"prompt": [ASK], "completion": [says(text)], "label": text == "a"} for text in "ab"],
        [{"messages": [ASK], "responses": ["a", "b"], "rewards": [1, 0]}],
        [{"messages": [ASK], "completions": [{"response": "a", "score": 1}, {"response": "b", "score": 0}]}],
        [
            {
                "conversations": [{"from": "human", "value": "Which?"}, {"from": "gpt", "value": t}],
                "score": t == "a",
            }
            for t in "ab"
        ],
    ],
)
def test_the_usual_forms_give_the_same_group(rows, tmp_path):
    (prompt,), failures = rows_of(tmp_path, rows)
    assert not failures and prompt.messages == (ASK,) and prompt.target is None
    assert rated(prompt) == [("a", 1), ("b", 0)]


def test_a_sheet_with_a_template_keeps_its_gold_answer(tmp_path):
    (path := tmp_path / "log.csv").write_text("Subject;Response;Answer;Stars\nx;{};7;4\ny;b;8;\nx;c;7;2\n")
    source = PromptSource(path=str(path), prompt_template="Do {Subject}", reward_column="stars")
    found = list(read(source, GivenPrompt))
    (prompt,) = (row for row in found if isinstance(row, Prompt))
    assert (prompt.question, prompt.target, rated(prompt)) == ("Do x", "7", [("{}", 4), ("c", 2)])
    assert [row.reason for row in found if isinstance(row, Failure)] == [given.UNRATED]


def test_the_reward_column_can_be_nested_or_switched_off(tmp_path):
    rows = [{"prompt": "p", "response": "a", "reward": 9, "outcome": {"passed": True}}]
    assert rated(rows_of(tmp_path, rows, reward_column="outcome.passed")[0][0]) == [("a", 1)]
    (prompt,), _ = rows_of(tmp_path, rows, reward_column=False)
    assert rated(prompt) == [("a", None)] and prompt.prompt == "p"


def test_an_episode_runs_from_the_first_answer_to_the_last(tmp_path):
    turns = [says("Hello"), ASK, says("a"), says("More?", "user"), says("b"), says("Thanks", "user")]
    (prompt,), _ = rows_of(tmp_path, [{"messages": turns, "reward": 1}])
    assert prompt.messages == tuple(turns[:2]) and episodes_of(prompt.metadata)[0].turns == turns[2:5]


def rollout(second_prompt):
    call = {"type": "function_call", "name": "look", "arguments": '{"at": 1}', "call_id": "x"}
    answer = {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": "Red."}]}
    output = [
        {"type": "reasoning", "summary": [{"text": "Look first."}]},
        call | {"prompt_token_ids": [1, 2], "generation_token_ids": [3]},
        {"type": "function_call_output", "call_id": "x", "output": "red"},
        answer | {"prompt_token_ids": second_prompt, "generation_token_ids": [5, 6]},
    ]
    request = {"input": [ASK], "tools": [{"type": "function", "name": "look", "parameters": {}}]}
    return {
        "responses_create_params": request,
        "response": {"output": output},
        "reward": 1.0,
        "expected_answer": "Red",
    }


def test_a_rollout_of_nemo_gym_keeps_its_token_ids(tmp_path):
    masked = rollout([1, 2, 3, 9]) | {"mask_sample": True}
    (prompt,), failures = rows_of(tmp_path, [rollout([1, 2, 3, 4]), rollout([1, 2, 7, 4]), masked])
    (episode,) = episodes_of(prompt.metadata)
    assert (episode.prompt_token_ids, episode.token_ids) == ([1, 2], [3, ~4, 5, 6])
    assert [turn["role"] for turn in episode.turns] == ["assistant", "tool", "assistant"]
    assert "Look first." in episode.turns[0]["content"] and tool_use_of(prompt.metadata).names == ["look"]
    assert [each.reason for each in failures] == [given.NOT_CONTINUED, given.UNRATED]
    assert "row 2" in failures[0].detail


@pytest.mark.parametrize(
    ("row", "said"),
    [
        ({"messages": [ASK], "reward": 1}, "has no response"),
        ({"question": "", "response": "a", "reward": 1}, "'question' holds no text"),
        ({"prompt": "p", "response": "a", "reward": "great!"}, "must be a finite number"),
        ({"prompt": "p", "responses": ["a", "b"], "rewards": [1]}, "2 responses and 1 rewards"),
    ],
)
def test_a_bad_row_is_a_failure_with_its_place(row, said, tmp_path):
    prompts, (failure,) = rows_of(tmp_path, [row])
    assert not prompts and said in failure.detail and "log.jsonl, row 1" in failure.detail


def test_scattered_rows_are_grouped_in_bounded_memory(tmp_path, monkeypatch):
    monkeypatch.setattr("rayflow.sources.row_reader.FIRST_ROWS", 10)
    rows = ({"prompt": f"p{i % 100}", "response": f"{i} " + "word " * 4000, "reward": i} for i in range(1000))
    (path := tmp_path / "log.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    tracemalloc.start()
    groups = [[each[1] for each in rated(row)] for row in read(PromptSource(path=str(path)), GivenPrompt)]
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert groups == [list(range(i, 1000, 100)) for i in range(100)] and peak < path.stat().st_size / 3


@pytest.mark.parametrize("broken", ['<tool_call>\n{"name": "get", "argu', "<tool_call>get it</tool_call>"])
def test_a_broken_call_is_a_failed_episode_and_no_unreadable_row(broken, tmp_path):
    tools = [{"type": "function", "function": {"name": "get", "parameters": {"type": "object"}}}]
    rows = [{"messages": [ASK, says(text)], "tools": tools, "reward": text == "a"} for text in (broken, "a")]
    (prompt,), failures = rows_of(tmp_path, rows)
    assert not failures and rated(prompt) == [(broken, 0), ("a", 1)]
