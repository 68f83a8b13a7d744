"""Rated logs as they are exported: votes, wrappings, notes and named columns."""

import csv
import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import yaml

from rayflow.config import PromptSource
from rayflow.core.rows import Failure, GivenPrompt, Prompt
from rayflow.errors import DataError
from rayflow.models.chat.episode import episodes_of
from rayflow.sources import given
from rayflow.sources.logs.pairs import rated_pairs
from rayflow.sources.read import read
from rayflow.sources.survey import survey
from tests.readme import block
from tests.sources.test_given import ASK, rated, rows_of, says

HISTORY = [says("Hi", "user"), says("Hello!"), ASK]
TEXT = {"type": "text", "text": "Lima."}
TRACED = "<think>\nPeru.\n</think>\n\nLima."


def vote(response, rating, **more):
    return {"question": "Which?", "response": response, "rating": rating, **more}


def sources(tmp_path, rows, **settings):
    """The rows as JSON Lines, CSV and Parquet."""
    (tmp_path / "log.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    with open(tmp_path / "log.csv", "w", newline="") as file:
        writer = csv.DictWriter(file, list(rows[0]))
        writer.writeheader()
        for row in rows:
            writer.writerow({k: json.dumps(v) if isinstance(v, list | dict) else v for k, v in row.items()})
    pq.write_table(pa.Table.from_pylist(rows), tmp_path / "log.parquet")
    return [
        PromptSource(path=str(tmp_path / f"log.{form}"), **settings) for form in ("jsonl", "csv", "parquet")
    ]


def group_of(tmp_path, rows, **settings):
    """The only prompt, which must be the same in every format."""
    prompts = []
    for source in sources(tmp_path, rows, **settings):
        (prompt,) = read(source, GivenPrompt)
        assert isinstance(prompt, Prompt), prompt
        prompts.append(prompt)
        assert (prompt.messages, episodes_of(prompt.metadata)) == (
            prompts[0].messages,
            episodes_of(prompts[0].metadata),
        )
    return prompts[0]


def warnings_of(tmp_path, rows, record=GivenPrompt, **settings):
    source = sources(tmp_path, rows, **settings)[0]
    return " ".join(survey(lambda look: read(source, record, look)).warnings())


def test_votes_in_rows_and_cells_give_their_mean(tmp_path):
    rows = [vote("a", [4, 4, 1]), vote("b", [2, 2, 5, 2, 2]), vote("a\n", [4]), vote("a", [4])]
    assert rated(group_of(tmp_path, rows)) == [("a", 3.4), ("b", 2.6)]


def test_equal_means_are_a_tie(tmp_path):
    rows = [vote("a", 0.1), vote("a", 0.2), vote("b", 0.15)]
    assert rated(group_of(tmp_path, rows)) == [("a", 0.15), ("b", 0.15)]


def test_a_rating_may_have_a_decimal_comma_or_be_missing(tmp_path):
    rows = [vote("a", "4,5"), vote("b", "n/a"), vote("c", "NaN"), vote("d", "1,234")]
    (prompt,), failures = rows_of(tmp_path, rows)
    assert rated(prompt) == [("a", 4.5)]
    assert [each.reason for each in failures] == ["wrong type", given.UNRATED, given.UNRATED]


def test_one_column_rates_the_whole_log(tmp_path):
    rows = [
        {"messages": [ASK, says("a")], "thumbs_up": True},
        {"messages": [ASK, says("b")], "rating": 2, "thumbs_up": False},
    ]
    (prompt,), (failure,) = rows_of(tmp_path, rows)
    assert rated(prompt) == [("b", 2)] and failure.reason == given.UNRATED


def test_a_boolean_label_is_a_rating_in_every_format(tmp_path):
    rows = [{"question": "Which?", "completion": text, "label": text == "a"} for text in "ab"]
    assert rated(group_of(tmp_path, rows)) == [("a", 1), ("b", 0)]


@pytest.mark.parametrize("column", ["response", "outputs"])
@pytest.mark.parametrize(
    "cell",
    [
        says("Lima."),
        [says("Lima.")],
        [TEXT],
        says([TEXT]),
        {"type": "ai", "content": "Lima."},
        {"message": says("Lima."), "done": True},
        {"choices": [{"message": says("Lima."), "finish_reason": "stop", "stop_reason": 1}]},
        {"output": [says([{"type": "output_text", "text": "Lima."}])]},
        {"messages": [ASK, says("Lima.")]},
    ],
)
def test_the_wrapping_of_a_response_is_not_trained(cell, column, tmp_path):
    prompt = group_of(tmp_path, [{"question": "Which?", column: cell, "rating": 1}])
    assert rated(prompt) == [("Lima.", 1)] and not episodes_of(prompt.metadata)[0].truncated


@pytest.mark.parametrize(
    "text", ["[]", "{}", "[1, 2]", '{"role": "admin"}', '[{"from": "Lima", "to": "Quito"}]']
)
def test_json_that_a_model_wrote_stays_text(text, tmp_path):
    assert rated(group_of(tmp_path, [vote(text, 1)])) == [(text, 1)]


@pytest.mark.parametrize("column", ["input", "inputs", "question"])
@pytest.mark.parametrize(
    "cell", [{"messages": [ASK]}, ASK, [ASK], "<|im_start|>user\nWhich?<|im_end|>\n<|im_start|>assistant\n"]
)
def test_the_wrapping_of_a_prompt_is_not_the_users_words(cell, column, tmp_path):
    assert group_of(tmp_path, [{column: cell, "output": "a", "score": 1}]).messages == (ASK,)


def test_what_may_be_a_wrapping_is_warned_of(tmp_path):
    said = warnings_of(tmp_path, [vote('{"text": "a"}', 1, question="user\nWhich?\nassistant\n")])
    assert "second template" in said and "columns.response" in said


@pytest.mark.parametrize(
    "failed",
    [
        {},
        {"response": None},
        {"response": "", "answer": "gold"},
        {"response": {"error": {"message": "timeout"}}},
        {"messages": [*HISTORY, says(None)]},
    ],
)
def test_a_failed_call_rates_no_earlier_turn(failed, tmp_path):
    rows = [{"messages": HISTORY, "score": 0, **failed}, {"messages": HISTORY, "response": "a", "score": 1}]
    (prompt,), (failure,) = rows_of(tmp_path, rows)
    assert rated(prompt) == [("a", 1)] and failure.reason == given.FAILED_CALL


@pytest.mark.parametrize(
    ("row", "settings"),
    [
        ({"messages": HISTORY, "output_text": "a"}, {}),
        ({"messages": HISTORY, "answer": "a"}, {}),
        ({"messages": [*HISTORY, says("a")], "response": "a"}, {}),
        ({"messages": [*HISTORY, says("a")]}, {"assistant_turns": "last"}),
        ({"messages": HISTORY, "said": "a", "response": "b"}, {"columns": {"response": "said"}}),
        (
            {"past": HISTORY[:2], "now": "Which?", "context": "x", "reply": "a"},
            {"columns": {"messages": "past", "prompt": "now"}},
        ),
    ],
)
def test_the_rated_turn_is_the_response(row, settings, tmp_path):
    prompt = group_of(tmp_path, [row | {"score": 1}], **settings)
    assert (list(prompt.messages), prompt.target, rated(prompt)) == (HISTORY, None, [("a", 1)])


def test_a_column_that_may_be_the_response_is_asked_for(tmp_path):
    _, (failure,) = rows_of(tmp_path, [{"messages": HISTORY, "bot_reply": "a", "score": 1}])
    assert "If 'bot_reply' is the response, name it as columns.response" in failure.detail


def test_ratings_inside_a_conversation_belong_to_their_turns(tmp_path):
    turns = [HISTORY[0], says("Hello!") | {"stars": 5}, ASK, says("a") | {"stars": 1}]
    (first, second), _ = rows_of(tmp_path, [{"messages": turns}], reward_column="messages.stars")
    assert (rated(first), rated(second), list(second.messages)) == ([("Hello!", 5)], [("a", 1)], HISTORY)
    columns = {"messages": "chat.log", "reward": "chat.log.-1.stars"}
    assert rated(group_of(tmp_path, [{"chat": {"log": turns}}], columns=columns)) == [("a", 1)]


@pytest.mark.parametrize(
    "row",
    [
        vote(says([{"type": "thinking", "thinking": "Peru."}, TEXT]) | {"stop_reason": "max_tokens"}, 1),
        vote(
            {"choices": [{"message": says("Lima.") | {"reasoning": "Peru."}, "finish_reason": "length"}]}, 1
        ),
        vote("Lima.", 1, reasoning_content="Peru.", is_truncated=True),
        vote("Lima.", 1, thinking="Peru.", finish_reasons=["length"]),
        {
            "messages": [ASK, says("Lima.") | {"reasoning_content": "Peru.", "finish_reason": "length"}],
            "score": 1,
        },
    ],
)
def test_the_trace_and_the_finish_reason_are_kept(row, tmp_path):
    (episode,) = episodes_of(group_of(tmp_path, [row]).metadata)
    assert episode.turns == [says(TRACED)] and episode.truncated and not warnings_of(tmp_path, [row])


def test_a_named_reward_is_never_replaced(tmp_path):
    responses = [{"text": "a", "score": 0, "human": [4, 5]}, {"text": "b", "score": 9}]
    rows = [{"question": "Which?", "completions": responses}]
    (prompt,), (failure,) = rows_of(tmp_path, rows, reward_column="completions.human")
    assert rated(prompt) == [("a", 4.5)] and failure.reason == given.UNRATED
    with pytest.raises(DataError, match=r"no column 'completions.humn'.* completions.human"):
        rows_of(tmp_path, rows, reward_column="completions.humn")


def test_a_value_without_a_number_fails_its_row(tmp_path):
    rows = [vote("a", "Great"), vote("b", "good"), vote("c", 9.0), vote("d", "No")]
    values = yaml.safe_load("{great: 5, 9: null, no: 2}")
    (prompt,), (unknown, unrated) = rows_of(tmp_path, rows, reward_values=values)
    assert rated(prompt) == [("a", 5), ("d", 2)]
    assert "reward_values" in unknown.detail and unrated.reason == given.UNRATED


def annotation(stars):
    return {
        "result": [
            {"from_name": "quality", "value": {"rating": stars}},
            {"from_name": "tone", "value": {"rating": 1}},
        ]
    }


EXPORTS = [
    ({"data": {"question": "Which?", "reply": "a"}, "annotations": [annotation(4), annotation(5)]}, 4.5),
    (
        {
            "conversation_id": "c",
            "inputs": {"x": "y"},
            "query": "Which?",
            "answer": "a",
            "feedback": {"rating": "dislike"},
        },
        0,
    ),
    ({"task_id": 0, "reward": 1.0, "traj": [ASK, says("a"), says("Bye", "user")], "trial": 0}, 1),
]


@pytest.mark.parametrize("index", range(3))
def test_the_mappings_of_the_page_read_their_exports(index, tmp_path):
    shown = block("yaml", ("response: data.reply", "reward: feedback.rating", "messages: traj")[index])
    settings, (row, reward) = yaml.safe_load(shown)["prompts"]["train"], EXPORTS[index]
    del settings["path"]
    prompt = group_of(tmp_path, [row], **settings)
    assert (prompt.messages, prompt.target, rated(prompt)) == ((ASK,), None, [("a", reward)])
    (evaluated,) = read(sources(tmp_path, [row], **settings)[0], Prompt)
    assert evaluated.messages[0] == ASK and evaluated.target is None


@pytest.mark.parametrize("column", ["query", "label", "System", "context", "team"])
def test_a_named_target_has_no_other_role(column, tmp_path):
    for row in ({"question": "Which?"}, {"messages": [ASK, says("a")]}):
        rows = [row | {column: "0"}]
        (example,) = read(sources(tmp_path, rows, target_column=column)[0])
        assert (example.messages, example.target, example.columns[column]) == ((ASK,), "0", "0")
        assert not warnings_of(tmp_path, rows, Prompt, target_column=column)


def test_an_oversized_response_costs_its_row(tmp_path, monkeypatch):
    monkeypatch.setattr("rayflow.sources.limits.MAX_TEXT_CHARACTERS", 100)
    (prompt,), (failure,) = rows_of(tmp_path, [vote("a" * 101, 1), vote("b", 0)])
    assert rated(prompt) == [("b", 0)] and "row 1: a response has 101 characters" in failure.detail


LONG = " ".join(f"rule{i}" for i in range(200))


@pytest.mark.long
@pytest.mark.parametrize(
    ("shared", "settings"),
    [
        ({"system": LONG}, {}),
        ({"history": [[LONG, "Yes."]]}, {}),
        ({}, {"prompt_template": LONG + " {question}"}),
    ],
)
def test_shared_text_makes_no_near_duplicates(shared, settings, tmp_path):
    rows = [vote(text, 1, question=f"topic{i}?", **shared) for i in range(8) for text in "ab"]
    prompts, failures = rows_of(tmp_path, rows, near_duplicates={}, **settings)
    assert not failures and [len(rated(each)) for each in prompts] == [2] * 8


def test_many_responses_give_few_pairs_in_the_right_order(tmp_path):
    prompts, _ = rows_of(tmp_path, [*(vote(str(i), i) for i in range(32)), vote("a", 1, question="Alone")])
    *groups, alone = rated_pairs(prompts)
    pairs = [[int(group.responses[i]) for i in pair] for group in groups for pair in group.pairs]
    assert len(pairs) == 4 * 28 and all(chosen > rejected for chosen, rejected in pairs)
    assert isinstance(alone, Failure)
