"""The part of the Hugging Face Hub that serves data sets, on this machine: what its client asks for, and no more."""

from __future__ import annotations

import hashlib
import json
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import unquote

Files = Mapping[str, bytes]


@contextmanager
def hub(data: Mapping[str, Mapping[str, Files]], token: str = "") -> Iterator[tuple[str, list[str]]]:
    """Serve data sets by "org/name" and revision; gives the address, and a list of the files that were fetched.

    With a `token` they are private.
    """
    fetched: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self._answer(with_body=True)

        def do_HEAD(self) -> None:
            self._answer(with_body=False)

        def log_message(self, *_: Any) -> None:
            """Nothing: the tests' output is not its log."""

        def _answer(self, with_body: bool) -> None:
            parts = unquote(self.path.partition("?")[0]).strip("/").split("/")
            api = parts[0] == "api"
            name = "/".join(parts[2:4] if api else parts[1:3])
            if name not in data or (token and self.headers["Authorization"] != f"Bearer {token}"):
                self._send(401, b"", {"X-Error-Code": "RepoNotFound"}, with_body)
                return
            rest = "/".join(parts[5:] if api else parts[4:])
            by_commit = {commit_of(name, revision): revision for revision in data[name]}
            known = [each for each in (*data[name], *by_commit) if f"{rest}/".startswith(f"{each}/")]
            if not known:
                self._send(404, b"", {"X-Error-Code": "RevisionNotFound"}, with_body)
                return
            revision = by_commit.get(known[0], known[0])
            files, commit = data[name][revision], commit_of(name, revision)
            if api:
                told: Any = {"id": name, "sha": commit, "siblings": [{"rfilename": file} for file in files]}
                if parts[4] == "tree":
                    told = [
                        {
                            "type": "file",
                            "path": file,
                            "size": len(content),
                            "oid": hashlib.sha1(content).hexdigest(),
                        }
                        for file, content in files.items()
                    ]
                self._send(200, json.dumps(told).encode(), {"Content-Type": "application/json"}, with_body)
                return
            file = rest[len(known[0]) + 1 :]
            if with_body:
                fetched.append(file)
            content = files[file]
            headers = {"X-Repo-Commit": commit, "ETag": f'"{hashlib.sha1(content).hexdigest()}"'}
            self._send(200, content, headers, with_body)

        def _send(self, status: int, body: bytes, headers: Mapping[str, str], with_body: bool) -> None:
            self.send_response(status)
            for key, value in {**headers, "Content-Length": str(len(body))}.items():
                self.send_header(key, value)
            self.end_headers()
            if with_body:
                self.wfile.write(body)

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
    try:
        yield f"http://127.0.0.1:{server.server_port}", fetched
    finally:
        server.shutdown()
        server.server_close()


def commit_of(name: str, revision: str) -> str:
    """40 hexadecimal digits."""
    return hashlib.sha1(f"{name}@{revision}".encode()).hexdigest()
