"""The stamps by which earlier releases noticed that a day's files had changed.

They are compared when a night runs, and not when the table opens: only a night can reach the files.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from rayflow.storage.paths import Place


def is_stamped_by_log(record: Mapping[str, Any]) -> bool:
    """Before 0.7.0, a Delta table was stamped by the files of its directory."""
    return "by_log" in record


def has_changed_without_digest(record: Mapping[str, Any], training_files: Sequence[Place]) -> bool:
    """Before 0.6.0, a day's record had at most the size of its training data."""
    if "size" not in record:
        return False
    stats = [each.stat() for each in training_files]
    is_later = any(each.st_mtime > record["finished"] for each in stats)
    return is_later or sum(each.st_size for each in stats) != record["size"]
