"""The checkpoints of trainers that earlier releases started without Ray Train.

They are named when a training resumes, because only Ray Train writes its list of checkpoints.
"""

from __future__ import annotations

from pathlib import Path


def unlisted_checkpoints(directory: Path) -> list[Path]:
    """The complete ones, oldest first. Their files are those of Ray Train's checkpoints."""
    return sorted(mark.parent for mark in directory.glob("checkpoint_resident_step-*/complete.json"))
