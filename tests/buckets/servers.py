"""Stores on the loopback address: moto's S3, and a proxy before it that counts requests and spoils some."""

from __future__ import annotations

import contextlib
import http.client
import os
import socket
import subprocess
import sys
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

KEYS = {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "dummy-secret-of-the-tests"}
"""Without keys, clients would ask the machine's metadata address."""
# One request at a time: with threads, moto's check of a condition and its write are two steps.
_MOTO = """
import logging, os, sys, threading
from moto.server import create_backend_app
from werkzeug.serving import make_server
logging.disable(logging.INFO)
server = make_server("127.0.0.1", 0, create_backend_app("s3"), threaded=False)
print(server.port, flush=True)
threading.Thread(target=lambda: (sys.stdin.read(), os._exit(0))).start()
server.serve_forever()
"""


@contextlib.contextmanager
def s3_server():
    """Its port. It ends with this process."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", _MOTO], env=os.environ | KEYS, **pipes) as server:
        try:
            yield int(server.stdout.readline())
        finally:
            server.kill()  # a fork of this process may still hold its standard input open


def request(port, method, path, body=b"", headers=None):
    """Status, headers and body of one answer."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request(method, path, body, headers or {})
        answer = connection.getresponse()
        return answer.status, {key.lower(): value for key, value in answer.getheaders()}, answer.read()


class Proxy(ThreadingHTTPServer):
    """Passes requests on to the server at a port, while its block runs.

    Attributes:
        counts: of requests, by their verb.
        fault: called with each request's method and path. Returns None; a status to answer with instead; "lose", for
            a request that arrives and whose answer does not; "cut", for one of which only a part arrives; or the name
            of a header to leave out.
    """

    request_queue_size = 256

    def __init__(self, behind):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.behind, self.counts, self.fault = behind, Counter(), lambda method, path: None
        self.url, self.turn = f"http://127.0.0.1:{self.server_port}", threading.Lock()

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def handle_error(self, *arguments):
        if not isinstance(sys.exception(), ConnectionError):  # of clients that were killed
            super().handle_error(*arguments)

    def answer(self, method, path, body, headers):
        return request(self.behind, method, path, body, headers)


class Google(Proxy):
    """Google's XML API, which is S3's but for these headers. It heeds no condition of S3's on a write."""

    def answer(self, method, path, body, headers):
        headers["authorization"] = "dummy"
        if method == "PUT":
            headers = {key: value for key, value in headers.items() if not key.startswith("if-")}
        if generation := headers.get("x-goog-if-generation-match"):
            headers |= (
                {"if-none-match": "*"} if generation == "0" else {"if-match": f'"{int(generation):032x}"'}
            )
        if source := headers.get("x-goog-copy-source"):
            headers["x-amz-copy-source"] = unquote(source)
        status, told, content = super().answer(method, path.replace("%2F", "/"), body, headers)
        if "etag" in told:
            told["x-goog-generation"] = str(int(told["etag"].strip('"')[:32], 16))
        return status, told, content


class Azure(Proxy):
    """Azure's reading and conditional writing of single blobs, and no more: it says 409 where one exists."""

    def answer(self, method, path, body, headers):
        status, told, content = super().answer(method, path, body, headers)
        return 409 if status == 412 and "if-none-match" in headers else status, told, content


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def do_GET(self):
        with self.server.turn:
            self.server.counts["LIST" if "list-type=" in self.path else self.command] += 1
            fault = self.server.fault(self.command, self.path)
        length = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length // 2 if fault == "cut" else length)
        if fault == "cut" or len(body) < length:
            self._hang_up()
        elif isinstance(fault, int):
            self._send(fault, {}, b"")
        else:
            headers = {key.lower(): value for key, value in self.headers.items() if key.lower() != fault}
            answer = self.server.answer(self.command, self.path, body, headers)
            self._hang_up() if fault == "lose" else self._send(*answer)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815

    def _hang_up(self):
        self.close_connection = True
        with contextlib.suppress(OSError):
            self.connection.shutdown(socket.SHUT_RDWR)

    def _send(self, status, headers, body):
        self.send_response_only(status)
        for key, value in ({"content-length": str(len(body))} | headers).items():
            if key not in ("connection", "transfer-encoding"):
                self.send_header(key, value)
        self.end_headers()
        self.wfile.write(body)
