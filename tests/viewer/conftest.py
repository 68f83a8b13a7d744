"""A served directory, and requests to it."""

from __future__ import annotations

import contextlib
import html
import http.client
import re
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from rayflow.storage.paths import Place
from rayflow.viewer.server import open_server
from tests.viewer import example


class Site:
    """A viewer on a free port, for someone who has opened the address that it printed."""

    def __init__(self, printed: str) -> None:
        self.printed, self.port = printed, urlsplit(printed).port
        self.url, self.cookie = f"http://127.0.0.1:{self.port}", ""
        response, _ = self.request(printed.removeprefix(self.url) + "&part=report", "HEAD")
        self.cookie = response.headers["Set-Cookie"].partition(";")[0]

    def request(self, path: str, method: str = "GET", **headers: str) -> tuple[http.client.HTTPResponse, str]:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port)) as connection:
            connection.request(method, path, headers={"Cookie": self.cookie} | headers)
            response = connection.getresponse()
            return response, response.read().decode()

    def get(self, path: str, status: int = 200) -> str:
        response, page = self.request(path)
        assert response.status == status, text_of(page)
        return page

    def pages(self, path: str | None, direction: str = "next") -> Iterator[str]:
        """A page and those that follow it."""
        while path is not None:
            yield (page := self.get(path))
            path = link(page, direction)

    def ids(self, path: str) -> list[str]:
        """The prompts on all pages."""
        return [each for page in self.pages(path) for each in ids_on(page)]


def ids_on(page: str) -> list[str]:
    return re.findall(r'<article [^>]*data-id="([^"]*)"', page)


def link(page: str, name: str) -> str | None:
    found = re.search(rf'<a id="{name}"[^>]* href="([^"]*)"', page)
    return html.unescape(found[1]) if found else None


def text_of(page: str) -> str:
    return " ".join(html.unescape(re.sub("<[^>]*>", " ", page)).split())


@contextlib.contextmanager
def served(root: Place) -> Iterator[Site]:
    with open_server(root, 0) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield Site(server.url)
        finally:
            server.shutdown()


@pytest.fixture
def serve() -> Iterator[Callable[[Place], Site]]:
    with contextlib.ExitStack() as servers:
        yield lambda root: servers.enter_context(served(root))


@pytest.fixture(scope="session")
def runs(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Not to be changed by a test. Its name is a glob and a Hive partition, neither of which may be read as such."""
    root = tmp_path_factory.mktemp("viewer") / "runs [a]*" / "prompt=1"
    example.write_run(root / "whole")
    example.write_run(root / "partial", num_sampled=3, num_scored=2)
    example.write_evaluation(root / "compared")
    return root


@pytest.fixture(scope="session")
def site(runs: Path) -> Iterator[Site]:
    with served(runs) as found:
        yield found
