"""Truncation, loops and echoes break the limits under every reward, and right answers that resemble them do not."""

from __future__ import annotations

import gzip
import json
import random
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from pydantic import TypeAdapter

from rayflow.core.options import MemberOptions, build
from rayflow.core.rows import Answered, Responses
from rayflow.evaluation.limits import check_limits
from rayflow.training.options import LimitOptions
from tests.public_data import public_file

OWN = {"kind": "rule", "function": "tests.pipeline.conftest:even"}
REWARDS = [
    OWN,
    "exact",
    "chrf",
    "math",
    "code",
    "json_schema",
    {"kind": "classifier", "model": "org/reward"},
    {"kind": "by_task", "column": "task", "tasks": {"a": "exact", "b": OWN}},
]
WORDS = [a + b + c for a in "bdfgklmnprst" for b in "aeiou" for c in "bdgkmnpt"]
FAULTS = {"truncation", "loops", "echo"}


def words(seed, number: int) -> str:
    return " ".join(random.Random(str(seed)).sample(WORDS, number))


def subject(i: int) -> str:
    return words(i, 8)


def ticket(i: int) -> str:
    return f"Reply to this ticket: {subject(i)}."


def reply(i: int) -> str:
    return f"{subject(i).split()[0]} ok {words(-i - 1, 10)}"


def chinese(i: int) -> str:
    return "".join(chr(0x4E00 + 20 * i + j) for j in range(14))


def rows(respond, prompt=ticket, columns=lambda i: {}, number=20) -> list[Responses]:
    """A response that ends with "..." is truncated, and None has not left its reasoning trace."""
    texts = [respond(i) for i in range(number)]
    return [
        Responses(
            prompt_id=str(i),
            prompt=prompt(i),
            messages=(),
            target=None,
            metadata=json.dumps({"task": "ab"[i % 2]} | columns(i)),
            responses=(text or "",),
            finish_reasons=("thinking" if text is None else "length" if text.endswith("...") else "stop",),
        )
        for i, text in enumerate(texts)
    ]


def result(policy, baseline, reward=OWN, **limits):
    rewards = [build("reward", TypeAdapter(MemberOptions).validate_python(reward))]
    pairs = list(zip(policy, baseline, strict=True))
    return check_limits(LimitOptions(**limits), pairs, None, rewards, is_confirmed=True)


def faults(after, before=reply, reward=OWN, gold=None, column="answer", **settings) -> set[str]:
    settings |= {"columns": lambda i: {column: gold(i)}} if gold else {}
    found = result(rows(after, **settings), rows(before, **settings), reward)
    return {each.fault for each in found.excesses} & FAULTS


BAD = {
    "endless": ("truncation", lambda i: reply(i) + "..."),
    "endless trace": ("truncation", lambda i: None),
    "echo": ("echo", ticket),
    "echo in capitals": ("echo", lambda i: ticket(i).upper()),
    "echo with an answer": ("echo", lambda i: f"Sure! {ticket(i)} The answer is {i}."),
    "doubled word": ("loops", lambda i: f"The the {reply(i)}"),
    "loop of words": ("loops", lambda i: f"{reply(i)} " + "and so on " * 4),
    "loop of lines": ("loops", lambda i: f"{words(i, 120)}\n" * 3),
    "loop at the end": ("loops", lambda i: f"{words(i, 300)}\n" + f"{reply(i)}\n" * 4),
    "said twice": ("loops", lambda i: f"{reply(i)}. {reply(i)}."),
    "loop of characters": ("loops", lambda i: reply(i) + "!" * 30),
    "loop in a word": ("loops", lambda i: reply(i) + "ha" * 15),
    "loop in Chinese": ("loops", lambda i: chinese(i) + "非常好，" * 4),
    "doubled word in Chinese": ("loops", lambda i: "我们我们" + chinese(i)),
}


@pytest.mark.parametrize("name", BAD)
@pytest.mark.parametrize("reward", REWARDS)
def test_a_fault_breaks_a_limit_under_every_reward(name, reward) -> None:
    fault, respond = BAD[name]
    assert faults(respond, reward=reward) == faults(respond, reward=reward, gold=reply) == {fault}


@pytest.mark.parametrize("name", ["endless", "echo", "doubled word"])
def test_only_allow_lifts_a_fault(name) -> None:
    fault, respond = BAD[name]
    found = result(rows(respond), rows(reply), "exact", allow=[fault])
    assert len(found.warnings) == 1 and not found.broken
    without_limit = result(rows(respond), rows(reply), "exact", max_fault_rise=None)
    assert without_limit.faults == {"max_fault_rise": [fault]}


@pytest.mark.parametrize("prompt", [lambda i: f"ticket {i}", chinese, lambda i: words(i, 200)])
def test_prompts_of_any_length_and_script_can_be_echoed(prompt) -> None:
    assert faults(lambda i: f"Sure: {prompt(i)}", prompt=prompt) == {"echo"}
    assert faults(lambda i: f"{prompt(i)} {words(-i - 1, 150)}", prompt=prompt) == set()


@pytest.mark.parametrize("echo", [ticket, lambda i: f"{words('system', 30)}\n{ticket(i)}"])
def test_a_chat_is_echoed_with_or_without_its_system_message(echo) -> None:
    def chats(respond):
        system = {"role": "system", "content": words("system", 30)}
        return [
            replace(row, prompt=None, messages=(system, {"role": "user", "content": row.prompt}))
            for row in rows(respond)
        ]

    assert result(chats(echo), chats(reply), "exact").faults == {"max_fault_rise": ["echo"]}


def test_only_gold_answers_tell_whether_the_input_may_be_returned() -> None:
    assert faults(lambda i: f"Re: {subject(i)}", reward="chrf", gold=reply) == {"echo"}
    assert faults(subject, reward="chrf", gold=subject) == faults(subject) == set()


@pytest.mark.parametrize("prompt", [subject, ticket])
@pytest.mark.parametrize("column", ["answer", "corrected", None])
def test_a_careful_corrector_may_leave_inputs_unchanged(prompt, column) -> None:
    def corrected(i):
        return subject(i) + "s"

    task = {"prompt": prompt, "gold": column and corrected, "column": column}
    assert faults(lambda i: corrected(i) if i % 3 else subject(i), **task) == set()
    if column == "answer":
        assert faults(subject, **task) == {"echo"}


def test_a_task_that_keeps_the_input_does_not_excuse_an_echo_of_the_instruction() -> None:
    assert faults(lambda i: ticket(i) if i % 2 else subject(i), gold=subject) == {"echo"}


def query(i: int) -> str:
    join = f"SELECT T1.name FROM singer{i} AS T1 JOIN concert AS T2 ON T1.singer_id = T2.singer_id WHERE T2.year ="
    return f"{join} {2000 + i} INTERSECT {join} {2001 + i}"


def code(i: int) -> str:
    return f'def size{i}(text):\n    """The length of the text."""\n'


GOOD = {
    "short quote": (ticket, lambda i: " ".join(subject(i).split()[2:5])),
    "SQL": (ticket, query),
    "equal numbers": (ticket, lambda i: f"{i} {i} {i + 7} 40 40"),
    "a name of the prompt": (lambda i: f"Where is Bora Bora {i}?", lambda i: f"Bora Bora {reply(i)}"),
    "Markdown table": (ticket, lambda i: f"| a | b |\n|{'-' * 30}|{'-' * 30}|\n| {i} | x |"),
    "completed sum": (lambda i: f"{i} * 29 =", lambda i: f"{i} * 29 = {i * 29}"),
    "completed code": (code, lambda i: f"{code(i)}    return len(text)"),
    "Chinese": (ticket, lambda i: "谢谢，我看看" + chinese(i)),
}


@pytest.mark.parametrize("name", GOOD)
def test_a_right_answer_that_resembles_a_fault_passes_without_gold_answers(name) -> None:
    prompt, respond = GOOD[name]
    assert faults(respond, reward="code", prompt=prompt) == set()


@pytest.mark.parametrize("column", ["answer", "wanted"])
@pytest.mark.parametrize(
    "gold", [query, lambda i: ticket(i).upper(), lambda i: f"DET NOUN NOUN {words(i, 3)}"]
)
def test_gold_answers_under_any_name_excuse_what_they_do(gold, column) -> None:
    def side(respond):
        return rows(respond, columns=lambda i: {column: gold(i)})

    assert result(side(gold), side(reply)).broken == {}


def test_a_column_that_is_the_prompt_excuses_no_echo() -> None:
    assert faults(ticket, gold=ticket, column="question") == {"echo"}


def test_gold_answers_that_repeat_names_excuse_no_loop() -> None:
    assert faults(lambda i: query(i) + " AND year > 1" * 12, gold=query) == {"loops"}


def test_the_gold_answers_are_those_of_the_verifiers_column() -> None:
    assert faults(ticket, reward={"kind": "chrf", "column": "Reply"}, gold=ticket, column="Reply") == set()


@pytest.mark.parametrize("name", ["endless", "echo", "loop of words"])
def test_a_bad_start_excuses_only_a_model_that_improves_on_it(name) -> None:
    fault, bad = BAD[name]
    assert faults(lambda i: bad(i) if i % 4 else reply(i), bad, gold=reply) == set()
    assert faults(bad, bad, gold=reply) == {fault}
    assert faults(bad, bad) == set()


def test_a_continuation_that_is_longer_than_max_tokens_may_be_truncated() -> None:
    _, endless = BAD["endless"]
    assert faults(endless, endless, gold=lambda i: words(i, 100)) == set()
    assert faults(endless, gold=lambda i: words(i, 100)) == {"truncation"}


def test_two_models_that_never_score_are_not_compared_by_their_common_fault() -> None:
    both = [
        Answered(**vars(row), token_ids=(np.arange(3),), rewards=np.zeros(1))
        for row in rows(BAD["endless"][1], columns=lambda i: {"answer": "yes"})
    ]
    assert result(both, both, "exact").broken == {}


def test_tasks_that_are_too_small_by_themselves_are_checked_together() -> None:
    reward = {"kind": "by_task", "column": "task", "tasks": {f"t{i}": "exact" for i in range(10)}}
    assert faults(ticket, reward=reward, columns=lambda i: {"task": f"t{i % 10}"}) == {"echo"}


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "reward", "prompt", "respond"),
    [
        ("gsm8k-test", "math", "question", "{answer}"),
        ("gsm8k-test", "math", "question", "{question} {answer}"),
        ("math500", "math", "problem", "{solution}"),
        ("humaneval", "code", "prompt", "{prompt}{canonical_solution}"),
        ("mbpp", "code", "text", "{code}"),
    ],
)
def test_published_solutions_have_no_fault(name, reward, prompt, respond) -> None:
    with gzip.open(public_file(name)) as lines:
        data = [json.loads(line) for line in lines]
    task = {"reward": reward, "prompt": lambda i: data[i][prompt], "number": 160}
    assert faults(lambda i: respond.format(**data[i]), **task) == set()


@pytest.mark.long
@pytest.mark.parametrize(("method", "expected"), [("recipe", set()), ("rs-dpo-weak", {"loops"})])
def test_the_studys_ruined_model_loops_and_its_good_model_does_not(method, expected) -> None:
    with gzip.open(Path(__file__).parents[2] / "jobs/studies/paper/responses.jsonl.gz") as lines:
        stored = {each["method"]: list(each["responses"].values()) for each in map(json.loads, lines)}
    assert faults(stored[method].__getitem__, stored["sft"].__getitem__, number=384) == expected
