"""An OpenAI-compatible server on loopback, with the habits that providers document."""

from __future__ import annotations

import hashlib
import json
import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Body = dict[str, Any]
Fault = tuple[int, Mapping[str, str], str]
"""Status, headers and the error's message."""


@dataclass(frozen=True)
class Said:
    """One answer. `top` holds the probabilities of its first token."""

    text: str | None
    finish_reason: str = "stop"
    reasoning: str = ""
    tool_calls: Sequence[Body] = ()
    top: Mapping[str, float] = field(default_factory=dict)


@dataclass(frozen=True)
class Provider:
    """What a server refuses (by key, with its message), and the keys that it ignores."""

    refuses: Mapping[str, str] = field(default_factory=dict)
    ignores: Sequence[str] = ()
    max_n: int = 16384
    above_max_n: str = ""


PROVIDERS = {
    "vllm": Provider(),
    "openai": Provider(
        refuses={
            "max_tokens": "Unsupported parameter: 'max_tokens' is not supported with this model. Use "
            "'max_completion_tokens' instead.",
            "n": "Unsupported parameter: 'n' is not supported with this model.",
            "top_k": "Unrecognized request argument supplied: top_k",
        }
    ),
    "anthropic": Provider(ignores=("seed", "logprobs"), max_n=1, above_max_n="n: Input should be 1"),
    "deepseek": Provider(max_n=1, above_max_n="Invalid n value (currently only n = 1 is supported)"),
    "gemini": Provider(
        refuses={
            "seed": 'Invalid JSON payload received. Unknown name "seed": Cannot find field.',
            "logprobs": 'Invalid JSON payload received. Unknown name "logprobs": Cannot find field.',
        },
        max_n=8,
        above_max_n="candidateCount must be in the range [1, 8]",
    ),
    "openrouter": Provider(ignores=("n",)),
}


def input_of(body: Body) -> str:
    """The text of a request."""
    return (
        body["prompt"]
        if "prompt" in body
        else "\n".join(str(m.get("content") or "") for m in body["messages"])
    )


def some_words(body: Body, seed: int) -> str:
    """Three to ten words that depend on the input and the seed."""
    digest = hashlib.sha256(f"{input_of(body)}{seed}".encode()).hexdigest()
    return " ".join(digest[4 * i : 4 * i + 4] for i in range(3 + int(digest[-1], 16) // 2))


class _Server(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 256

    def handle_error(self, *_: Any) -> None:
        """Tests kill clients."""


class StandIn:
    """A context manager. A token is a word.

    Attributes:
        url: the API's root.
        requests, headers, arrivals: of every request, in order; arrivals by `time.monotonic`.
        paid: the bodies that were answered, whether or not the client was still there.
        prompt_tokens, completion_tokens: billed so far.
        before: gets each body and its number from 0, and may return a fault in the place of the answer.
    """

    def __init__(
        self,
        reply: Callable[[Body, int], str | Said] = some_words,
        provider: str = "vllm",
        latency_s: float = 0.0,
        port: int = 0,
    ) -> None:
        self._reply, self._provider, self._latency_s = reply, PROVIDERS[provider], latency_s
        self.requests: list[Body] = []
        self.headers: list[dict[str, str]] = []
        self.arrivals: list[float] = []
        self.paid: list[Body] = []
        self.prompt_tokens = self.completion_tokens = 0
        self.before: Callable[[Body, int], Fault | None] = lambda body, number: None
        self._lock = threading.Lock()
        outer = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                status, headers, content = outer._respond(body, dict(self.headers))
                data = json.dumps(content).encode()
                self.send_response(status)
                for name, value in {**headers, "Content-Length": str(len(data))}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(data)

            def log_message(self, *_: object) -> None:
                """Silent."""

        self._server = _Server(("127.0.0.1", port), Handler)
        self.url = f"http://127.0.0.1:{self._server.server_port}/v1"

    def __enter__(self) -> StandIn:
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()

    def _respond(self, body: Body, headers: dict[str, str]) -> tuple[int, Mapping[str, str], Body]:
        with self._lock:
            number = len(self.requests)
            self.requests.append(body)
            self.headers.append(headers)
            self.arrivals.append(time.monotonic())
        if fault := self.before(body, number) or self._refusal(body):
            return fault[0], fault[1], {"error": {"message": fault[2]}}
        heard = {key: value for key, value in body.items() if key not in self._provider.ignores}
        first = heard.get("seed", 1000 * number)
        replies = (self._reply(body, first + index) for index in range(heard.get("n", 1)))
        said = [Said(each) if isinstance(each, str) else each for each in replies]
        prompt = len(input_of(body).split())
        completion = sum(len(f"{each.reasoning} {each.text or ''}".split()) for each in said)
        with self._lock:
            self.paid.append(body)
            self.prompt_tokens += prompt
            self.completion_tokens += completion
        time.sleep(self._latency_s)
        usage = {
            "prompt_tokens": prompt,
            "completion_tokens": completion,
            "total_tokens": prompt + completion,
        }
        choices = [{"index": index, **_choice(heard, each)} for index, each in enumerate(said)]
        return 200, {}, {"model": f"{body['model']}-0613", "choices": choices, "usage": usage}

    def _refusal(self, body: Body) -> Fault | None:
        provider = self._provider
        messages = [message for key, message in provider.refuses.items() if key in body]
        messages += [provider.above_max_n] if body.get("n", 1) > provider.max_n else []
        return (400, {}, messages[0]) if messages else None


def _choice(body: Body, said: Said) -> Body:
    choice: Body = {"finish_reason": said.finish_reason, "logprobs": None}
    token = next(iter((said.text or "").split()), "")
    top = {text: math.log(p) for text, p in (said.top or {token: 1.0}).items() if p > 0}
    own = top.get(token, -9999.0)
    if "prompt" in body:
        if body.get("logprobs"):
            choice["logprobs"] = {"tokens": [token], "token_logprobs": [own], "top_logprobs": [top]}
        return choice | {"text": said.text}
    if body.get("logprobs"):
        listed = [{"token": text, "logprob": value} for text, value in top.items()]
        choice["logprobs"] = {"content": [{"token": token, "logprob": own, "top_logprobs": listed}]}
    message: Body = {"role": "assistant", "content": said.text}
    message |= {"reasoning_content": said.reasoning} if said.reasoning else {}
    message |= {"tool_calls": list(said.tool_calls)} if said.tool_calls else {}
    return choice | {"message": message}
