"""The client against each provider's habits, and what it stores."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from rayflow.endpoints.client import Endpoint
from rayflow.endpoints.ledger import fold, read_ledger, total
from rayflow.endpoints.meter import Claim, Decision, Meter
from rayflow.endpoints.options import Budget, EndpointOptions, Price
from rayflow.endpoints.protocol import Answer, Request, read_answers, read_usage, truncation
from rayflow.endpoints.scope import Account, charged_to
from rayflow.endpoints.usage import Usage
from rayflow.errors import BudgetError, RewardError
from rayflow.storage.paths import Place
from tests.endpoints.stand_in import PROVIDERS, Said, StandIn

PRICE = {"input": 2.0, "output": 10.0}


def request(n: int = 1, prompt: str = "Say something.", **more: Any) -> Request:
    return Request(prompt=prompt, n=n, **{"seed": 4096, "max_tokens": 16, **more})


def endpoint(server: StandIn, **options: Any) -> Endpoint:
    made = Endpoint(EndpointOptions(kind="openai", url=server.url, model="m", backoff_s=0, **options))
    made.setup()
    return made


def ask(server: StandIn, *requests: Request, **options: Any) -> Sequence[tuple[Answer, ...]]:
    client = endpoint(server, **options)

    async def all_at_once() -> Sequence[tuple[Answer, ...]]:
        return await asyncio.gather(*map(client.complete, requests))

    try:
        return asyncio.run(all_at_once())
    finally:
        client.close()


def account(root: Place, **budget: float) -> Account:
    return Account(root, Meter(Budget(**budget), total(read_ledger(root))))


@pytest.mark.parametrize("provider", PROVIDERS)
@pytest.mark.parametrize("api", ["chat", "completions"])
def test_every_provider_gives_as_many_different_answers_as_were_asked_for(provider: str, api: str) -> None:
    with StandIn(provider=provider) as server:
        (answers,) = ask(server, request(12, top_logprobs=20), api=api)
    assert len({answer.text for answer in answers}) == 12
    assert {answer.model for answer in answers} == {"m-0613"}
    assert len(server.paid) == (1 if provider == "vllm" else 12)
    assert all((answer.logprobs is None) == (provider in ("anthropic", "gemini")) for answer in answers)
    assert sum(answer.usage.prompt_tokens for answer in answers) == pytest.approx(server.prompt_tokens)
    assert ("max_completion_tokens" in answers[0].parameters) == (provider == "openai")


def test_answers_do_not_depend_on_whether_the_server_takes_n() -> None:
    texts = []
    for provider in ("vllm", "deepseek", "openrouter"):
        with StandIn(provider=provider) as server:
            texts.append([answer.text for answer in ask(server, request(5))[0]])
    assert texts[0] == texts[1] == texts[2]


def test_a_refusal_is_learned_once_and_a_mere_mention_changes_nothing() -> None:
    too_long = (400, {}, "'max_tokens' or 'max_completion_tokens' is too large for this seed")
    with StandIn(provider="deepseek") as server:
        server.before = lambda body, _: too_long if body["messages"][0]["content"] == "long" else None
        client = endpoint(server)
        with pytest.raises(RewardError, match="too large"):
            asyncio.run(client.complete(request(prompt="long")))
        del server.requests[:]
        for prompt in "ab":
            asyncio.run(client.complete(request(3, prompt)))
    assert len(server.requests) == 7
    assert all({"seed", "max_tokens"} <= body.keys() for body in server.requests)


@pytest.mark.parametrize(
    "refusal",
    [
        (400, {}, "n_cmpl cannot be greater than the number of slots"),
        (429, {}, "Request too large for this model"),
    ],
)
def test_any_refusal_of_several_answers_is_tried_one_by_one(refusal) -> None:
    with StandIn() as server:
        server.before = lambda body, _: refusal if body.get("n", 1) > 1 else None
        assert len({answer.text for answer in ask(server, request(6))[0]}) == 6
        server.before = lambda body, _: refusal
        with pytest.raises(RewardError, match=refusal[2]):
            ask(server, request(6))


def test_a_parameter_is_named_in_any_words_and_behind_a_gateways_wrapping() -> None:
    with StandIn() as server:
        server.before = lambda body, _: (400, {}, "Upstream failed. " * 30 + "`temperature` is deprecated")
        with pytest.raises(RewardError, match=r"set extra: \{temperature: null\}"):
            ask(server, request(parameters={"temperature": 0.5}))


@pytest.mark.parametrize(
    ("usage", "fingerprint", "is_cut"),
    [
        ({"prompt_tokens": 256}, None, True),
        ({"prompt_tokens": 512}, "fp_ollama", True),
        ({"prompt_tokens": 512}, None, False),
        ({"prompt_tokens": 520}, "fp_ollama", False),
        ({"prompt_tokens": 200, "cache_read_input_tokens": 300}, None, False),
        ({}, None, False),
    ],
)
def test_an_input_that_the_server_has_cut_is_noticed(usage, fingerprint, is_cut) -> None:
    body = {"messages": [{"role": "user", "content": "word " * 400}]}
    assert bool(truncation({"usage": usage, "system_fingerprint": fingerprint}, body)) == is_cut


def test_a_refused_sampling_parameter_is_not_dropped_silently() -> None:
    with StandIn(provider="openai") as server:
        with pytest.raises(RewardError, match=r"set extra: \{top_k: null\}"):
            ask(server, request(parameters={"top_k": 40}))
        assert not ask(server, request(parameters={"top_k": 40}), extra={"top_k": None})[0][0].missing


def test_filtered_and_empty_answers_are_missing_and_tool_calls_are_not() -> None:
    call = {"id": "1", "type": "function", "function": {"name": "f", "arguments": "{}"}}
    said = [
        Said("Half an ans", "content_filter"),
        Said(" "),
        Said(None, "length", reasoning="Let me think"),
        Said(None, "tool_calls", tool_calls=[call]),
        Said("Cut \ud83d", "MAX_TOKENS"),
    ]
    tools = [{"type": "function", "function": {"name": "f"}}]
    with StandIn(lambda body, seed: said[seed]) as server:
        (answers,) = ask(server, request(5, seed=0, tools=tools))
    assert [answer.missing for answer in answers] == ["filtered", "empty", "empty", "", ""]
    assert answers[2].reasoning == "Let me think" and answers[3].tool_calls == (call,)
    assert (answers[4].text, answers[4].finish_reason) == ("Cut ?", "length")
    assert server.paid[0]["tools"] == tools


def test_equal_answers_are_warned_of_once(capsys: pytest.CaptureFixture[str]) -> None:
    with StandIn(lambda body, seed: "the same " * 20, "openrouter") as server:
        ask(server, request(4), request(4, "other"))
    assert capsys.readouterr().err.count("are equal") == 1


@pytest.mark.parametrize(
    ("usage", "expected"),
    [
        ({"prompt_tokens": 100, "completion_tokens": 5, "prompt_tokens_details": {"cached_tokens": 80}}, 110),
        ({"prompt_tokens": 100, "completion_tokens": 5, "prompt_cache_hit_tokens": 80}, 110),
        ({"prompt_tokens": 100, "completion_tokens": 5, "total_tokens": 305}, 2250),
        ({"prompt_tokens": "many", "completion_tokens": None}, 24),
        (None, 24),
    ],
)
def test_usage_is_priced_with_cached_and_hidden_tokens(usage: Any, expected: float) -> None:
    body, content = {"prompt": "12345678"}, {"choices": [{"text": "abcdefgh"}], "usage": usage}
    found = read_usage(content, body, read_answers(content, body), Price(**PRICE, cached_input=0.25))
    assert found.cost == pytest.approx(expected / 1e6)
    assert found.estimated_requests == (expected == 24)


def check_stored_answers(root: Place) -> None:
    """Also run in a bucket."""
    with StandIn(provider="openrouter") as server:
        with charged_to(account(root), "sample", "0"):
            (first,) = ask(server, request(3, top_logprobs=2), price=PRICE)
        with charged_to(account(root), "sample", "0") as scope:
            again, twin = ask(server, *[request(5, top_logprobs=2)] * 2, price=PRICE)
        assert again[:3] == first and twin == again and len(server.paid) == 5
    cost = (2 * server.prompt_tokens + 10 * server.completion_tokens) / 1e6
    for step in (lambda: None, scope.journal.settle, lambda: fold(root, ()), lambda: fold(root, ["sample"])):
        step()
        ((key, usage),) = read_ledger(root).items()
        assert (key, usage.requests, usage.cost) == (("sample", "m"), 5, pytest.approx(cost))
    assert not list((root / "spend").glob("*/*.json")) and not list((root / "spend").glob("*/*/*/*"))


def test_stored_answers_are_not_paid_again_and_their_usage_outlives_them(tmp_path: Path) -> None:
    check_stored_answers(tmp_path)


def test_a_torn_line_costs_one_answer_and_a_kill_while_settling_counts_nothing_twice(tmp_path: Path) -> None:
    with StandIn(provider="deepseek") as server:
        with charged_to(account(tmp_path), "sample", "0"):
            ask(server, request(4))
        (segment,) = tmp_path.rglob("*.jsonl")
        kept = segment.read_bytes()[:-20]
        segment.write_bytes(kept)
        with charged_to(account(tmp_path), "sample", "0") as scope:
            ask(server, request(4))
    assert len(server.paid) == 5
    scope.journal.settle()
    segment.parent.mkdir()
    segment.write_bytes(kept)
    assert total(read_ledger(tmp_path)).requests == 4
    fold(tmp_path, ())
    assert total(read_ledger(tmp_path)).requests == 4 and not segment.exists()


@pytest.mark.parametrize(("unit", "limit"), [("requests", 7), ("tokens", 200), ("cost", 0.001)])
def test_a_budget_is_never_exceeded_and_a_higher_one_resumes(tmp_path: Path, unit: str, limit: float) -> None:
    requests = [request(prompt=f"Prompt {number}") for number in range(40)]
    with StandIn() as server:
        for _ in range(2):
            with (
                charged_to(account(tmp_path, **{unit: limit}), "sample", "0"),
                pytest.raises(BudgetError, match=f"--set budget.{unit}="),
            ):
                ask(server, *requests, price=PRICE)
            spent = total(read_ledger(tmp_path))
            assert spent.requests == len(server.paid)
            assert (
                limit / 2
                < {"requests": spent.requests, "tokens": spent.tokens, "cost": spent.cost}[unit]
                <= limit
            )
        with charged_to(account(tmp_path, **{unit: 100 * limit}), "sample", "0"):
            ask(server, *requests, price=PRICE)
    assert len(server.paid) == 40


def test_a_thread_without_the_context_is_charged_too(tmp_path: Path) -> None:
    with StandIn() as server, charged_to(account(tmp_path), "score", "0"), ThreadPoolExecutor(1) as pool:
        pool.submit(ask, server, request()).result()
    assert list(read_ledger(tmp_path)) == [("score", "m")]


def test_every_attempt_asks_the_meter_and_retry_after_reaches_it(tmp_path: Path) -> None:
    pauses: list[tuple[bool, float]] = []

    class Recording:
        def acquire(self, claim: Claim, queued_s: float) -> Decision:
            return Decision()

        def release(self, claim_id: str, used: Usage | None, pause_s: float = 0.0) -> None:
            pauses.append((used is not None, pause_s))

    with StandIn() as server, charged_to(Account(tmp_path, Recording()), "sample", "0"):
        server.before = lambda body, number: None if number else (429, {"Retry-After": "0.01"}, "slow down")
        ask(server, request())
    assert pauses == [(False, 0.01), (True, 0.0)]


def test_a_paid_request_is_not_repeated_as_a_probe_and_no_token_is_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ENDPOINT_TOKEN", "dummy-token-0123456789")
    with (
        StandIn(lambda body, seed: "dummy-token-0123456789") as server,
        charged_to(account(tmp_path), "s", "0"),
    ):
        server.before = lambda body, _: (403, {}, "flagged") if "bad" in str(body) else None
        client = endpoint(server, token_env="ENDPOINT_TOKEN")
        asyncio.run(client.complete(request()))
        with pytest.raises(RewardError, match="flagged"):
            asyncio.run(client.complete(request(prompt="bad")))
    assert [body["messages"][0]["content"] for body in server.paid] == ["Say something.", "Hello"]
    assert total(read_ledger(tmp_path)).requests == 2
    assert all(b"dummy-token" not in path.read_bytes() for path in tmp_path.rglob("*.jsonl"))
