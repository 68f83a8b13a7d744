"""A webhook receiver on the loopback address, and a small job that notifies it."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
import yaml

from rayflow.cli.app import main
from rayflow.notifications import delivery
from tests.workflows.refresh.conftest import Nightly

SECRET = "T0A1B2/B3C4D5/s3cr3tPartOfTheUrl"
NOTIFY = {"webhook": {"url_env": "HOOK_URL"}}


class Receiver(ThreadingHTTPServer):
    """Answers with `statuses` in turn and then with 200; a status of 0 never finishes its answer."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/{SECRET}"
        self.statuses: list[int] = []
        self.requests: list[dict[str, Any]] = []
        self.called, self.closing = threading.Event(), threading.Event()

    @property
    def events(self) -> list[dict[str, Any]]:
        return [json.loads(each["body"]) for each in self.requests if each["method"] == "POST"]

    def told(self) -> list[tuple[str, str | None]]:
        return [(each["event"], each["cause"]) for each in self.events]


class _Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.server.requests.append(
            {"method": self.command, "path": self.path, "headers": self.headers, "body": body}
        )
        self.server.called.set()
        status = self.server.statuses.pop(0) if self.server.statuses else 200
        if status == 0:
            self.wfile.write(b"HTTP/1.1 200 OK\r\nX-Slow: ")
            while not self.server.closing.wait(0.02):
                self.wfile.write(b"x")
            return
        self.send_response(status)
        self.send_header("Location", "/elsewhere")
        self.end_headers()
        if status != 200:
            self.wfile.write(b"no_service" if status == 410 else f"Cannot POST {self.path}".encode())

    do_PUT = do_POST  # noqa: N815

    def log_message(self, *_: object) -> None: ...


@pytest.fixture
def receiver(monkeypatch: pytest.MonkeyPatch) -> Iterator[Receiver]:
    monkeypatch.setattr(delivery, "BACKOFF_S", 0.0)
    with Receiver() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("HOOK_URL", server.url)
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        yield server
        server.closing.set()
        server.shutdown()


@pytest.fixture
def nightly(tmp_path: Path, receiver: Receiver) -> Nightly:
    """A refresh of twenty prompts that notifies the receiver."""
    made = Nightly(tmp_path)
    made.path.write_text(yaml.safe_dump(yaml.safe_load(made.path.read_text()) | {"notify": NOTIFY}))
    return made


@pytest.fixture
def run_config(nightly: Nightly) -> Path:
    """The same as a plain run."""
    settings = yaml.safe_load(nightly.path.read_text())
    del settings["refresh"]
    path = nightly.folder / "run.yaml"
    path.write_text(yaml.safe_dump(settings | {"name": "mine"}))
    return path


Cli = Callable[..., tuple[int, str, str]]


@pytest.fixture
def cli(capsys: pytest.CaptureFixture[str]) -> Cli:
    """Calls the command line in this process; returns the exit code, standard output and standard error."""

    def call(*arguments: object) -> tuple[int, str, str]:
        with pytest.raises(SystemExit) as ended:
            main([str(each) for each in arguments])
        return int(ended.value.code or 0), *capsys.readouterr()

    return call
