"""Keeps a local Ray head from querying the metadata addresses of AWS, Azure and Google Cloud.

Ray's API server does that when it starts, also with usage statistics off, unless its home has a cluster configuration.
"""

from __future__ import annotations

import os
import site
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from rayflow.pipeline.runners.ray.auth import TOKEN, token_path
from rayflow.runtime.processes import environment


def write_bootstrap_config(home: Path) -> None:
    """An empty cluster configuration."""
    home.mkdir(parents=True, exist_ok=True)
    (home / "ray_bootstrap_config.yaml").write_text("{}\n")


@contextmanager
def without_metadata_queries() -> Iterator[None]:
    """Around `ray.init`. Only the API server gets another home: the workers need the user's caches and credentials."""
    from ray._private.node import Node

    start = Node.start_api_server

    def start_in_own_home(node: Any, *args: Any, **kwargs: Any) -> Any:
        write_bootstrap_config(home := Path(node.get_session_dir_path(), "home"))
        variables = {"HOME": home, "PYTHONUSERBASE": site.getuserbase()}
        if token_path().exists() and f"{TOKEN}_PATH" not in os.environ:
            variables[f"{TOKEN}_PATH"] = token_path()
        with environment(variables):
            return start(node, *args, **kwargs)

    Node.start_api_server = start_in_own_home  # type: ignore[method-assign, assignment]
    try:
        yield
    finally:
        Node.start_api_server = start  # type: ignore[method-assign]
