"""A token leaves this machine only over TLS, unless the user trusts the network to its host."""

from __future__ import annotations

import ipaddress
import os
from urllib.parse import urlsplit

TRUSTED_HOSTS = "RAYFLOW_TRUSTED_HOSTS"
"""The variable that lists, with commas, the hosts that may get a token over plain HTTP."""


def cleartext_objection(url: str) -> str:
    """Why no token may be sent to a URL, with what to do; "" if it may. Nothing is sent or looked up."""
    from requests.utils import get_environ_proxies, select_proxy

    if urlsplit(url).scheme != "http":
        return ""
    trusted = {host.strip() for host in os.environ.get(TRUSTED_HOSTS, "").lower().split(",")}
    # A proxy reads a plain request, also one for this machine.
    for reader in filter(None, (url, select_proxy(url, get_environ_proxies(url)))):
        host = urlsplit(reader if "://" in reader else f"//{reader}").hostname or ""
        if not is_loopback(host) and host not in trusted:
            return (
                f"The token would reach {host} unencrypted, so nothing was sent. Use https, or forward the port "
                f"(ssh -L, kubectl port-forward). If you trust the network to that host, set {TRUSTED_HOSTS}={host}."
            )
    return ""


def is_loopback(address: str) -> bool:
    """Whether a host, "host:port" or URL means this machine alone."""
    host = address.split("://")[-1].split("/")[0].split("@")[-1]
    if host.startswith("["):
        host = host[1 : host.index("]")]
    elif host.count(":") == 1:
        host = host.partition(":")[0]
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
