"""Whom the server answers, what it refuses, and the command."""

from __future__ import annotations

import queue
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from rayflow.cli.view import _opened_in_browser
from rayflow.errors import ArtifactError, ConfigError, MissingPackageError
from rayflow.viewer import query
from rayflow.viewer.server import open_server
from tests.viewer import example
from tests.viewer.conftest import Site, ids_on, text_of


def test_only_a_local_name_is_answered(site):
    for host in ("localhost:9000", "[::1]", "127.0.0.1"):
        assert site.request(site.printed.removeprefix(site.url), Host=host)[0].status == 200
    for host in ("example.org", "localhost.example.org", f"127.0.0.1.example.org:{site.port}", ""):
        response, page = site.request("/whole/", Host=host)
        assert response.status == 403 and "What is" not in page and "token=" not in page


def test_only_a_request_with_the_token_is_answered(site, runs, serve):
    name, _, token = site.cookie.partition("=")
    assert ids_on(site.request(f"/whole/?token={token}", Cookie="")[1])
    assert ids_on(site.request("/whole/", Cookie=f'other="a {{b}}"; {site.cookie}')[1])
    others = ("", f"{name}=", f"{name}=é", site.cookie[:-1], f"{name}={serve(runs).cookie.partition('=')[2]}")
    for path in ("/", "/whole/", "/whole/?token=", "/whole/?token=%ff", "/whole/?part=status", "/none/"):
        for response, page in (site.request(path, Cookie=cookie) for cookie in others):
            assert (response.status, response.headers["Set-Cookie"]) == (403, None)
            assert page == "Open the address that `rayflow view` has printed, with its token.\n"


def test_the_token_is_not_on_the_command_line_of_the_browser(site, monkeypatch):
    opened = queue.Queue()
    monkeypatch.setattr("webbrowser.open", opened.put)
    with _opened_in_browser(site.printed):
        page = Path(opened.get().removeprefix("file://"))
        assert site.printed in page.read_text() and page.stat().st_mode & 0o077 == 0
    assert not page.exists()


def test_nothing_can_be_written_and_no_inline_script_is_allowed(site):
    assert {site.request("/whole/", method)[0].status for method in ("POST", "PUT", "DELETE")} == {501}
    policy = site.request("/whole/")[0].headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy and "unsafe" not in policy


@pytest.mark.parametrize(
    ("path", "status", "message"),
    [
        ("/../", 400, "below the served directory"),
        ("/%2e%2e/", 400, "below the served directory"),
        ("/..%2Fwhole/", 400, "below the served directory"),
        ("/.static/../server.py", 400, "below the served directory"),
        ("/whole/run.json", 404, "There is no run at"),
        ("/whole/01-prompts/", 404, "There is no run at"),
        ("/whole/?part=report", 404, "no report yet"),
        ("/whole/?tab=other", 404, "Known: train"),
        ("/whole/?show=best", 400, "Unknown show 'best'"),
        ("/whole/?at=x", 400, "SHARD.ROW"),
        ("/whole/?n=0", 400, "positive integer"),
        ("/whole/?n=999999", 200, "No further prompt"),
        ("/whole/?q=%00%ff&show=new&show=better", 200, "Clear"),
    ],
)
def test_a_bad_address_gets_a_sentence(site, path, status, message):
    page = site.get(path, status)
    assert message in text_of(page) and 'problem"' not in page


def test_no_link_leads_out_of_the_directory(tmp_path, serve):
    outside, run = example.write_run(tmp_path / "outside"), example.write_run(tmp_path / "runs" / "run")
    (tmp_path / "private.txt").write_text("private")
    (tmp_path / "runs" / "linked").symlink_to(outside)
    (run / "report.html").symlink_to(tmp_path / "private.txt")
    site = serve(tmp_path / "runs")
    assert "link out of the served directory" in site.get("/linked/", 404)
    assert "private" not in site.get("/run/?part=report", 404)
    assert ids_on(serve(tmp_path / "runs" / "linked").get("/?show=truncated&at=1.0")) == [example.key(5)]


def test_what_cannot_be_served_is_said_at_once(tmp_path, runs, monkeypatch):
    with pytest.raises(ArtifactError, match="does not exist"), open_server(tmp_path / "none", 0):
        pass
    with pytest.raises(ArtifactError, match="is not a run directory"), open_server(tmp_path, 0):
        pass
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ConfigError, match=f"Port {port} cannot be used"), open_server(runs, port):
            pass
        monkeypatch.setattr("rayflow.viewer.server.DEFAULT_PORT", port)
        with open_server(runs) as server:
            assert server.server_address[0] == "127.0.0.1" and server.server_address[1] != port
    monkeypatch.setattr(query, "find_spec", lambda name: None)
    with pytest.raises(MissingPackageError, match=r"pip install .*\[view\]"), open_server(runs, 0):
        pass


def test_the_command_serves_until_ctrl_c_and_its_first_page_imports_nothing_slow(runs):
    slow = ("pandas", "duckdb", "rayflow.config", "pyarrow.dataset")
    code = (
        "import atexit, signal, sys; from rayflow.cli.app import main;"
        "signal.signal(signal.SIGINT, signal.default_int_handler);"
        f"atexit.register(lambda: print([name for name in {slow} if name in sys.modules])); main()"
    )
    command = [sys.executable, "-c", code, "view", str(runs / "compared"), "--port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            printed = re.search(r"http://127\.0\.0\.1:\S+", process.stdout.readline())[0]
            assert ids_on(Site(printed).get("/"))
        finally:
            process.send_signal(signal.SIGINT)
        assert (process.stdout.read(), process.wait()) == ("[]\n", 0)
