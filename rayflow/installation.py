"""The pip command that adds an extra to this copy of rayflow. The name `rayflow` on PyPI is another project's."""

from __future__ import annotations

import json
import shlex
from pathlib import Path
from urllib.parse import unquote, urlsplit


def install_command(extra: str) -> str:
    """For the source that pip has recorded (PEP 610), or else for a clone."""
    from importlib import metadata

    records = (each.read_text("direct_url.json") for each in metadata.distributions(name="rayflow"))
    source = json.loads(next(filter(None, records), "{}"))
    url = urlsplit(source.get("url", ""))
    if vcs := source.get("vcs_info"):
        # pip's parser needs a host in a requirement's URL.
        address = source["url"].replace("file:///", "file://localhost/", 1)
        return "pip install " + shlex.quote(f"rayflow[{extra}] @ {vcs['vcs']}+{address}@{vcs['commit_id']}")
    if url.scheme in ("http", "https"):
        return "pip install " + shlex.quote(f"rayflow[{extra}] @ {source['url']}")
    if url.scheme == "file" and Path(path := unquote(url.path)).exists():
        editable = "-e " if source.get("dir_info", {}).get("editable") else ""
        return f"pip install {editable}{shlex.quote(f'{path}[{extra}]')}"
    return f"pip install '.[{extra}]' in a clone of rayflow's repository"
