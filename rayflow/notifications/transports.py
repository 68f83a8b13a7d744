"""One attempt to deliver something: an HTTP request, or a command."""

from __future__ import annotations

import contextlib
import json
import logging
import os
import re
import signal
import subprocess
import tempfile
import threading
from collections.abc import Mapping, Sequence
from typing import IO, Any
from urllib.parse import urlsplit

from rayflow.notifications.options import ServerOptions
from rayflow.redaction import declare_secret, hide
from rayflow.runtime.cleartext import cleartext_objection

THREAD_PREFIX = "notify-"
_TRY_AGAIN = 75  # EX_TEMPFAIL
_MAX_SILENCE_S = 10.0
_ERROR_CODE = re.compile(rb"[a-z_]{1,40}")
"""Such as Slack's "channel_not_found". Any other body may repeat the URL."""
_VARIABLES = {
    "RAYFLOW_EVENT": "event",
    "RAYFLOW_EVENT_CAUSE": "cause",
    "RAYFLOW_EVENT_NAME": "name",
    "RAYFLOW_EVENT_DATE": "date",
    "RAYFLOW_EVENT_TITLE": "title",
    "RAYFLOW_EVENT_MESSAGE": "message",
    "RAYFLOW_EVENT_DIRECTORY": "directory",
    "RAYFLOW_EVENT_REPORT": "report",
}


class DeliveryError(Exception):
    """An attempt failed. The text holds no secret.

    Attributes:
        retry_after: the seconds that the receiver asks to wait; None if a retry cannot help.
    """

    def __init__(self, text: str, retry_after: float | None = None) -> None:
        super().__init__(text)
        self.retry_after = retry_after


def url_of(server: ServerOptions) -> str:
    """The URL in the environment.

    Raises:
        DeliveryError: a variable is not set or holds no URL, or a token or password would travel unencrypted.
    """
    for name in filter(None, (server.url_env, server.token_env)):
        if not os.environ.get(name, "").strip():
            raise DeliveryError(f"the environment variable {name} is not set")
    url = os.environ[server.url_env].strip()
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname:
            if (server.token_env or parts.username) and (objection := cleartext_objection(url)):
                raise DeliveryError(objection.removesuffix("."))
            return url
    raise DeliveryError(f"the environment variable {server.url_env} holds no http:// or https:// URL")


def request(
    server: ServerOptions, method: str, path: str, body: bytes, content_type: str, seconds: float
) -> None:
    """Send one request to the server's URL, with `path` appended.

    Raises:
        DeliveryError: no answer with a status of 2xx.
    """
    import requests

    url = url_of(server).rstrip("/") + path if path else url_of(server)
    for name in ("urllib3.connectionpool", "urllib3.connection"):
        logging.getLogger(name).addFilter(_is_of_another_thread)

    def bearer(prepared: Any) -> Any:
        declare_secret(str(server.token_env))
        prepared.headers["Authorization"] = f"Bearer {os.environ[str(server.token_env)].strip()}"
        return prepared

    # The library's own messages quote the URL, so none of them is passed on.
    try:
        with requests.request(
            method,
            url,
            data=body,
            headers={"Content-Type": content_type, "User-Agent": "rayflow"},
            auth=bearer if server.token_env else None,
            timeout=min(seconds, _MAX_SILENCE_S),
            allow_redirects=False,  # a redirected POST arrives as a GET without its body, and seems to succeed
            stream=True,
        ) as reply:
            status, wait = reply.status_code, reply.headers.get("Retry-After", "")
            if 200 <= status < 300:
                return
            said = next(reply.iter_content(64), b"").strip()
    except requests.exceptions.SSLError:
        raise DeliveryError("the TLS handshake failed; for a private CA, set REQUESTS_CA_BUNDLE") from None
    except requests.Timeout:
        raise DeliveryError("the server did not respond in time", 0.0) from None
    except (requests.ConnectionError, requests.exceptions.ChunkedEncodingError):
        raise DeliveryError("the connection failed", 0.0) from None
    except (requests.RequestException, ValueError) as error:
        raise DeliveryError(f"the request could not be made ({type(error).__name__})") from None
    text = f"HTTP {status}" + (f" ({said.decode()})" if _ERROR_CODE.fullmatch(said) else "")
    is_temporary = status in (408, 429) or status >= 500
    raise DeliveryError(text, (float(wait) if wait.isdecimal() else 0.0) if is_temporary else None)


def _is_of_another_thread(record: logging.LogRecord) -> bool:
    """urllib3 logs the path of a request, which is the secret part of a webhook's URL."""
    return not threading.current_thread().name.startswith(THREAD_PREFIX)


def run_command(
    argv: Sequence[str], event: Mapping[str, Any], seconds: float, secrets: Sequence[str]
) -> None:
    """Run a command for an event's JSON. `secrets` names variables whose values its output may hold.

    Raises:
        DeliveryError: it did not start, did not exit with 0, or was killed after `seconds`.
    """
    environment = os.environ | {name: event[key] or "" for name, key in _VARIABLES.items()}
    # Files, not pipes: a command need not read its input, and may leave a child that keeps its output open.
    with tempfile.TemporaryFile() as stdin, tempfile.TemporaryFile() as output:
        stdin.write(json.dumps(event).encode() + b"\n")
        stdin.seek(0)
        try:
            child = subprocess.Popen(
                argv, stdin=stdin, stdout=output, stderr=output, env=environment, start_new_session=True
            )
        except OSError as error:
            raise DeliveryError(f"{argv[0]} cannot be started ({error.strerror})") from None
        try:
            code = child.wait(seconds)
        except subprocess.TimeoutExpired:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)
            child.wait()
            raise DeliveryError("the command did not end in time and was killed") from None
        if code:
            said = _last_line(output, secrets)
            raise DeliveryError(
                f"exit code {code}" + (f": {said}" if said else ""), 0.0 if code == _TRY_AGAIN else None
            )


def _last_line(output: IO[bytes], secrets: Sequence[str]) -> str:
    output.seek(max(0, output.seek(0, os.SEEK_END) - 8192))
    lines = output.read(8192).decode(errors="replace").strip().splitlines() or [""]
    values = [os.environ.get(name, "") for name in secrets]
    paths = ["/" + value.split("/", 3)[3] for value in values if value.count("/") >= 3]
    return hide(lines[-1], *values, *(path for path in paths if len(path) > 1))[:300]
