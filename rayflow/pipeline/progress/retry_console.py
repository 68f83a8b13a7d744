"""What `pipeline.retry` takes in place of a console."""

from __future__ import annotations

from typing import Any

from rayflow.core.events import inform, warn


class _RetryConsole:
    def print(self, text: str, **_: object) -> None:
        if text.startswith("[yellow]"):
            warn(text.removeprefix("[yellow]").removesuffix("[/]"))
        else:
            inform(text)


RETRY_CONSOLE: Any = _RetryConsole()
"""Emits what the retry prints."""
