"""The viewer's HTTP server: on the loopback address, read-only, and closed to other users and web pages."""

from __future__ import annotations

import contextlib
import errno
import re
import secrets
import socketserver
import sys
import traceback
from collections.abc import Iterator
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

from rayflow.errors import ConfigError, RayflowError
from rayflow.redaction import hide
from rayflow.storage.paths import Place
from rayflow.viewer.address import Address, BadAddressError
from rayflow.viewer.pages import NotFoundError, Viewer
from rayflow.viewer.query import require_duckdb

HOST, DEFAULT_PORT = "127.0.0.1", 8642
_LOCAL_HOST = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(?::(\d+))?", re.IGNORECASE)
"""A site whose name is made to resolve to 127.0.0.1 still sends its own name. Any port: `ssh -L` may change it."""
_CLOSED = "default-src 'none'; img-src data:; base-uri 'none'; frame-ancestors 'none'"
_PAGE_POLICY = f"{_CLOSED}; style-src 'self'; script-src 'self'; connect-src 'self'; form-action 'self'"
_REPORT_POLICY = f"{_CLOSED}; style-src 'unsafe-inline'; sandbox allow-scripts"
"""Without that flag, the report of a running job cannot reload itself. `default-src` still allows no script."""
_STATIC = {"/.static/view.css": "text/css", "/.static/view.js": "text/javascript"}


class ViewServer(socketserver.ThreadingTCPServer):
    """Serves one viewer. `HTTPServer` would look up the host's name, which can take seconds."""

    allow_reuse_address = daemon_threads = True
    request_queue_size = 64

    def __init__(self, viewer: Viewer, port: int) -> None:
        self.viewer = viewer
        self.token = secrets.token_hex(24)
        super().__init__((HOST, port), _Handler)

    @property
    def url(self) -> str:
        """With the token, so it is for the owner alone."""
        return f"http://{HOST}:{self.server_address[1]}/?token={self.token}"

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exception(), ConnectionError):  # a browser that leaves a page hangs up
            super().handle_error(request, client_address)


@contextlib.contextmanager
def open_server(root: Place, port: int | None = None) -> Iterator[ViewServer]:
    """A listening server for a directory. Without a `port` it takes the default one, or else any that is free.

    Raises:
        MissingPackageError: DuckDB is not installed.
        ArtifactError: the directory holds nothing to show.
        ConfigError: the port cannot be used.
    """
    require_duckdb()
    viewer = Viewer(root)
    viewer.check()
    try:
        server = ViewServer(viewer, DEFAULT_PORT if port is None else port)
    except OSError as error:
        if port is not None or error.errno != errno.EADDRINUSE:
            raise ConfigError(
                f"Port {port or DEFAULT_PORT} cannot be used ({error.strerror}). Give another --port."
            ) from None
        server = ViewServer(viewer, 0)
    with server, contextlib.closing(viewer.engine):
        yield server


class _Handler(BaseHTTPRequestHandler):
    server: ViewServer
    timeout = 60
    _cookie = ""

    def do_GET(self) -> None:
        if not (host := _LOCAL_HOST.fullmatch(self.headers.get("Host", ""))):
            self._refuse(f"The viewer accepts requests only at {HOST} and at localhost.")
        elif not self._log_in(host[2] or ""):
            self._refuse("Open the address that `rayflow view` has printed, with its token.")
        elif self.path in _STATIC:
            file = Path(__file__).with_name("static") / self.path.rpartition("/")[2]
            self._send(HTTPStatus.OK, file.read_bytes(), _STATIC[self.path])
        else:
            self._answer()

    do_HEAD = do_GET

    def _log_in(self, port: str) -> bool:
        """Whether the request has the token, in its URL or in the cookie that an earlier response has set."""
        name = f"rayflow-view-{port}"  # a browser keeps one set of cookies for all ports of a host
        cookies = (each.strip().partition("=") for each in self.headers.get("Cookie", "").split(";"))
        offered = [value for key, _, value in cookies if key == name]
        offered += parse_qs(self.path.partition("?")[2]).get("token", [])
        if not any(secrets.compare_digest(each.encode(), self.server.token.encode()) for each in offered):
            return False
        # Not Strict: a sandboxed report counts as another site, and its links need the cookie.
        self._cookie = f"{name}={self.server.token}; Path=/; HttpOnly; SameSite=Lax"
        return True

    def _refuse(self, reason: str) -> None:
        self._send(HTTPStatus.FORBIDDEN, f"{reason}\n".encode(), "text/plain")

    def _answer(self) -> None:
        viewer = self.server.viewer
        try:
            address = Address.parse(self.path)
            if address.part == "report":
                self._send(HTTPStatus.OK, viewer.report(address), policy=_REPORT_POLICY)
                return
            status, page = HTTPStatus.OK, viewer.page(address)
        except ConnectionError:
            raise
        except Exception as error:
            status = _status_of(error)
            page = viewer.render("error", status=status, message=hide(str(error)))
        self._send(status, page.encode(errors="replace"))

    def _send(
        self, status: HTTPStatus, body: bytes, kind: str = "text/html", policy: str = _PAGE_POLICY
    ) -> None:
        self.send_response(status)
        self.send_header("Content-Type", f"{kind}; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Content-Security-Policy", policy)
        self.send_header("Cross-Origin-Resource-Policy", "same-origin")
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Referrer-Policy", "no-referrer")
        self.send_header("Cache-Control", "no-cache")
        if self._cookie:
            self.send_header("Set-Cookie", self._cookie)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        """Requests are not logged: they hold the token, and what the user searches for."""


def _status_of(error: Exception) -> HTTPStatus:
    if isinstance(error, BadAddressError):
        return HTTPStatus.BAD_REQUEST
    if isinstance(error, NotFoundError):
        return HTTPStatus.NOT_FOUND
    if not isinstance(error, RayflowError | OSError):
        print(hide("".join(traceback.format_exception(error))), file=sys.stderr)
    return HTTPStatus.INTERNAL_SERVER_ERROR
