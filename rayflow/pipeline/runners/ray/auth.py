"""Who may talk to Ray: the token of a Ray that a run starts stays its owner's, and an open cluster is named.

A Ray that a run starts for itself has no dashboard and asks for a token; whoever reaches its ports without
one could run any code. A cluster that was there already may be open, and its job server runs whatever it is
sent: then the run, or the command that submits a job, says so.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import socket
from pathlib import Path
from urllib.parse import urlsplit

from rayflow.runtime.cleartext import is_loopback

MODE, TOKEN = "RAY_AUTH_MODE", "RAY_AUTH_TOKEN"
"""Ray's own variables: "token" or "disabled", and the token itself."""

_TIMEOUT_S = 3.0


def token_path() -> Path:
    """Where Ray looks for a token that no variable names."""
    return Path.home() / ".ray" / "auth_token"


def make_private_token() -> None:
    """Give Ray a token that only its owner can read, where it would write one for everyone on the machine."""
    if os.environ.get(MODE, "token").lower() != "token" or {TOKEN, f"{TOKEN}_PATH"} & set(os.environ):
        return
    path = token_path()
    with contextlib.suppress(OSError):  # it is there, or home is read-only, of which Ray says more
        path.parent.mkdir(parents=True, exist_ok=True)
        pending = path.with_name(f".auth_token-{secrets.token_hex(4)}")
        with contextlib.ExitStack() as undo:
            undo.callback(pending.unlink, missing_ok=True)
            with open(
                os.open(pending, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="ascii"
            ) as file:
                file.write(secrets.token_hex(32))
            os.link(pending, path)  # whole, and only where there is none: another run may be starting too


def keep_token_private() -> None:
    """Take the reading of a token that Ray wrote from everyone but its owner."""
    path = token_path()
    if path.exists() and path.stat().st_mode & 0o077:
        with contextlib.suppress(PermissionError):  # another user's, who shares it
            path.chmod(0o600)


def open_to_others(dashboard: str | None) -> str:
    """What to say of a cluster whose dashboard, and so its job server, other machines reach without a token.

    Args:
        dashboard: its host and port, or URL; None or "" without one.
    """
    if not dashboard or is_loopback(dashboard):
        return ""
    # Asked, for this process cannot know.
    if not is_open(dashboard if "://" in dashboard else f"http://{dashboard}"):
        return ""
    return (
        f"Ray's dashboard at {dashboard} is open to other machines and requires no token: anyone who reaches it "
        "can run any code as you. Start the cluster with RAY_AUTH_MODE=token (ray get-auth-token --generate), "
        "or with --dashboard-host 127.0.0.1 behind a firewall."
    )


def warnings_for(url: str) -> list[str]:
    """What to tell a person about the job server at `url`, in sentences; nothing if all is well."""
    parts = urlsplit(url)
    host, port = parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)
    beyond = not is_loopback(host) or listens_beyond_loopback(port)
    if not (beyond and is_open(url)):
        return []
    return [
        f"The job server at {url} takes jobs from everyone who can reach it, without a token, and can be reached "
        "beyond this machine. Start the cluster with RAY_AUTH_MODE=token (`ray get-auth-token --generate`), and "
        "`ray start` with --dashboard-host=127.0.0.1."
    ]


def is_open(url: str) -> bool:
    """Whether the server lists jobs to somebody without a token."""
    import requests

    try:
        # an empty Authorization: requests would otherwise send what ~/.netrc holds for the host
        answer = requests.get(f"{url}/api/jobs/", timeout=_TIMEOUT_S, auth=lambda request: request)
    except requests.RequestException:
        return False
    return answer.status_code == 200


def listens_beyond_loopback(port: int) -> bool:
    """Whether this machine's own address in the network takes connections at a port of it.

    A port that is only forwarded to this machine does not.
    """
    for address in _own_addresses():
        with contextlib.suppress(OSError), socket.create_connection((address, port), timeout=_TIMEOUT_S):
            return True
    return False


def _own_addresses() -> set[str]:
    """Addresses of this machine that are not loopback."""
    found: set[str] = set()
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect(("192.0.2.1", 9))  # sends nothing: it only asks which address would be used
        found.add(probe.getsockname()[0])
    with contextlib.suppress(OSError):
        found.update(info[4][0] for info in socket.getaddrinfo(socket.gethostname(), None, socket.AF_INET))
    return {address for address in found if not is_loopback(address) and address != "0.0.0.0"}
