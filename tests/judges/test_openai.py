"""A judge behind a real HTTP server that is scripted, in a thread."""

from __future__ import annotations

import asyncio
import json
import math
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from rayflow.core.options import build
from rayflow.errors import ConfigError, RewardError, StageError
from rayflow.judges.base import JudgeSampling
from rayflow.judges.openai import OpenAiJudge
from rayflow.judges.verdict import parse_verdict
from tests.endpoints.stand_in import Said, StandIn

Reply = tuple[int, bytes]


class Endpoint:
    """Answers with what `reply` makes of a request's body and its number, from 0."""

    def __init__(self, reply: Callable[[dict, int], Reply]) -> None:
        self.asked: list[dict] = []
        self.headers: list[dict[str, str]] = []
        self.paths: list[str] = []
        outer, lock = self, threading.Lock()

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                with lock:
                    number = len(outer.asked)
                    outer.asked.append(body)
                    outer.headers.append(dict(self.headers))
                    outer.paths.append(self.path)
                status, content = reply(body, number)
                self.send_response(status)
                self.send_header("Content-Length", str(len(content)))
                self.end_headers()
                self.wfile.write(content)

            def log_message(self, *_: object) -> None:
                """Silent."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self._server.server_port}/v1"
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


@pytest.fixture
def endpoint() -> Iterator[Callable[..., Endpoint]]:
    """Starts endpoints, and stops them after the test."""
    started: list[Endpoint] = []

    def start(reply: Callable[[dict, int], Reply]) -> Endpoint:
        started.append(Endpoint(reply))
        return started[-1]

    yield start
    for each in started:
        each.close()


def choices(*texts: str | None, chat: bool = True, **more: str) -> Reply:
    made = [{"message": {"role": "assistant", "content": t}} if chat else {"text": t} for t in texts]
    made = [each | more for each in made]
    return 200, json.dumps({"choices": made}).encode()


def asked(url: str, num: int = 4, seed: int = 7, text: str = "Which?", **options: object) -> tuple[str, ...]:
    settings = {"url": url, "model": "judge-1", "backoff_s": 0.01, "max_retries": 2, "timeout_s": 5}
    judge = build("judge", OpenAiJudge.Config(**{**settings, **options}))
    judge.setup()
    try:
        return asyncio.run(judge.answers(text, num, JudgeSampling(max_tokens=9), seed))
    finally:
        judge.close()


def test_all_answers_are_one_request_with_a_seed(endpoint):
    server = endpoint(lambda body, _: choices(*["Verdict: A"] * body["n"]))
    assert asked(server.url) == ("Verdict: A",) * 4
    assert server.paths == ["/v1/chat/completions"]
    assert server.asked[0] == {
        "model": "judge-1",
        "messages": [{"role": "user", "content": "Which?"}],
        "n": 4,
        "seed": 7,
        "temperature": 0.7,
        "max_tokens": 9,
    }


def test_a_server_that_gives_one_answer_at_a_time_is_asked_again_with_other_seeds(endpoint):
    server = endpoint(lambda body, _: choices(f"Verdict: {'BA'[body['seed'] % 2]}"))
    assert asked(server.url) == ("Verdict: A", "Verdict: B", "Verdict: A", "Verdict: B")
    assert sorted((body["seed"], body.get("n")) for body in server.asked) == [
        (7, 4),
        (8, None),
        (9, None),
        (10, None),
    ]


def test_more_answers_than_asked_for_are_not_taken_and_no_content_is_an_empty_answer(endpoint):
    server = endpoint(lambda body, _: choices("x", None, "y", "z", "too many"))
    assert asked(server.url) == ("x", "", "y", "z")


def test_a_verdict_in_thoughts_that_were_cut_is_none(endpoint):
    """Where a template opens them, the server's text does not show that they are thoughts."""
    said = (
        "I may end with Verdict: A. Let me",
        "Verdict: A? No.</think>Verdict: B, for",
        "Verdict: B\nIt",
        "Both",
    )
    server = endpoint(lambda body, _: choices(*said, finish_reason="length"))
    assert [parse_verdict(each) for each in asked(server.url)] == [None, 0.0, 0.0, None]
    whole = endpoint(lambda body, _: choices(*said, finish_reason="stop"))
    assert parse_verdict(asked(whole.url)[0]) == 1.0
    short = endpoint(lambda body, _: choices(*["A"] * 4, finish_reason="length"))
    assert asked(short.url, text="Which?\nVerdict:") == ("A",) * 4  # asked for at once, of one token


def test_completions_continue_a_text_and_keys_can_be_added_or_left_out(endpoint):
    server = endpoint(lambda body, _: choices(*["B"] * body["n"], chat=False))
    extra = {"max_tokens": None, "max_completion_tokens": 9, "stop": ["\n\n"]}
    assert asked(server.url + "/", api="completions", extra=extra, seed=2**40 + 5) == ("B",) * 4
    body = server.asked[0]
    assert server.paths == ["/v1/completions"] and body["prompt"] == "Which?" and "messages" not in body
    assert "max_tokens" not in body and body["max_completion_tokens"] == 9 and body["stop"] == ["\n\n"]
    assert body["seed"] == 5


def test_a_busy_server_is_asked_again_and_one_that_refuses_stops_the_stage(endpoint, monkeypatch):
    server = endpoint(lambda body, n: choices(*["A"] * 4) if n == 2 else (429, b"slow down"))
    assert asked(server.url) == ("A",) * 4 and len(server.asked) == 3
    busy = endpoint(lambda body, _: (503, b"loading"))
    with pytest.raises(
        StageError, match=r"The judge at .*/v1/chat/completions did not respond after 3 attempts: 503"
    ):
        asked(busy.url)
    monkeypatch.setenv("JUDGE_TOKEN", "s3cret")
    closed = endpoint(lambda body, _: (401, b"bad key s3cret"))
    with pytest.raises(StageError, match="rejects requests: 401") as caught:
        asked(closed.url, token_env="JUDGE_TOKEN")
    assert "s3cret" not in str(caught.value) and closed.headers[0]["Authorization"] == "Bearer s3cret"
    monkeypatch.delenv("JUDGE_TOKEN")
    with pytest.raises(ConfigError, match="JUDGE_TOKEN is not set"):
        asked(closed.url, token_env="JUDGE_TOKEN")


def test_a_slow_server_times_out(endpoint):
    hold = threading.Event()
    server = endpoint(lambda body, _: (hold.wait(3), choices("A"))[1])
    with pytest.raises(StageError, match="did not respond after 1 attempts: ReadTimeout.*raise timeout_s"):
        asked(server.url, timeout_s=0.1, max_retries=0)
    hold.set()


@pytest.mark.parametrize(
    ("reply", "message"),
    [
        ((400, b"context length exceeded"), "400 .*context length exceeded"),
        ((200, b"[]"), "no 'choices'"),
        ((200, b'{"choices": []}'), "no answer"),
        ((200, b'{"choices": [{"text": "A"}]}'), "no 'choices'"),
        ((200, b'{"choices": [{"message": {"content": 3}}]}'), "no answer"),
    ],
)
def test_an_answer_that_cannot_be_used_fails_the_item(endpoint, reply, message):
    server = endpoint(lambda body, _: reply)
    with pytest.raises(RewardError, match=message):
        asked(server.url)
    # A rejected request for several answers is tried once more, for one.
    assert [body.get("n") for body in server.asked] == ([4, None] if reply[0] == 400 else [4])


def test_an_endpoint_that_rejects_n_and_top_p_is_asked_one_at_a_time(endpoint):
    def claude(body: dict, _: int) -> Reply:
        if body.get("n", 1) != 1:
            return 400, b'{"error": {"message": "n: Input should be 1"}}'
        return (400, b"temperature and top_p cannot both be given") if "top_p" in body else choices("A")

    server = endpoint(claude)
    assert asked(server.url) == ("A",) * 4
    assert [body.get("n") for body in server.asked] == [4, None, None, None, None]


@pytest.mark.parametrize("tail", ["", "/", "/chat/completions"])
@pytest.mark.parametrize(
    ("token", "sent"), [("k3y", {"api-key": "k3y"}), ("eyJa.b.c", {"Authorization": "Bearer eyJa.b.c"})]
)
def test_an_azure_deployment_keeps_its_query_and_gets_its_header(endpoint, monkeypatch, tail, token, sent):
    monkeypatch.setenv("JUDGE_TOKEN", token)
    server = endpoint(lambda body, _: choices("A"))
    root = server.url.replace("/v1", "/openai/deployments/judge")
    asked(f"{root}{tail}?api-version=2024-10-21", num=1, token_env="JUDGE_TOKEN")
    assert server.paths == ["/openai/deployments/judge/chat/completions?api-version=2024-10-21"]
    assert {k: v for k, v in server.headers[0].items() if k in ("api-key", "Authorization")} == sent


def test_a_filtered_choice_is_no_verdict_and_costs_no_other(endpoint):
    parts = [{"type": "thinking", "thinking": "Verdict: A"}, {"type": "text", "text": "Verdict: B"}]
    made = [
        {"message": {"role": "assistant"}, "finish_reason": "content_filter"},
        {"finish_reason": "content_filter"},
        {"message": {"content": parts}, "finish_reason": "stop"},
        {"message": {"content": "Verdict: A"}, "finish_reason": "stop"},
    ]
    server = endpoint(lambda body, _: (200, json.dumps({"choices": made}).encode()))
    assert [parse_verdict(each) for each in asked(server.url)] == [None, None, 0.0, 1.0]


def test_a_choice_that_broke_off_is_drawn_again_and_is_never_a_verdict(endpoint):
    broken = choices("One might say Verdict: A", finish_reason="error")
    once = endpoint(lambda body, number: choices("Verdict: B") if number else broken)
    assert asked(once.url, num=1) == ("Verdict: B",)
    always = endpoint(lambda body, _: broken)
    assert [parse_verdict(each) for each in asked(always.url, num=1)] == [None]
    assert len(always.asked) == 3


@pytest.mark.parametrize(
    ("provider", "api", "num_paid"),
    [
        ("vllm", "chat", 2),
        ("vllm", "completions", 2),
        ("openai", "chat", 2),
        ("anthropic", "chat", 1),
        ("gemini", "chat", 1),
    ],
)
def test_label_probabilities_come_from_servers_that_have_them(provider, api, num_paid):
    with StandIn(lambda body, seed: Said("4", top={"4": 0.6, "5": 0.3}), provider) as server:
        judge = build("judge", OpenAiJudge.Config(url=server.url, model="m", api=api))
        judge.setup()
        found = [asyncio.run(judge.top_logprobs("Rate it.", 1, seed)) for seed in (1, 2)]
        judge.close()
    assert len(server.paid) == num_paid
    if num_paid == 1:
        assert found == [None, None]
    else:
        assert dict(found[0][0].top_logprobs) == {"4": math.log(0.6), "5": math.log(0.3)}


@pytest.mark.parametrize(
    ("key", "fault"),
    [
        ("logprobs", (403, {}, "You are not allowed to request logprobs from this model")),
        ("temperature", (400, {}, "Unsupported value: 'temperature' does not support 0 with this model.")),
    ],
)
def test_a_reasoning_model_gives_no_probabilities_and_fails_no_row(key, fault):
    with StandIn() as server:
        server.before = lambda body, _: fault if key in body else None
        judge = build("judge", OpenAiJudge.Config(url=server.url, model="m"))
        judge.setup()
        assert asyncio.run(judge.top_logprobs("Rate it.", 1, 0)) is None
        judge.close()


def test_a_judge_may_reason_for_ten_minutes():
    assert OpenAiJudge.Config(url="http://host/v1", model="m").timeout_s == 600


def test_what_the_judge_is_decides_the_fingerprint_and_how_patient_we_are_does_not():
    options = OpenAiJudge.Config(
        url="http://host/v1", model="m", token_env="T", num_concurrent=2, timeout_s=9
    )
    assert options.identity() == {
        "kind": "openai",
        "url": "http://host/v1",
        "version": "",
        "model": "m",
        "api": "chat",
        "extra": {},
    }
