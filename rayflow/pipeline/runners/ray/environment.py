"""The environment of Ray's processes. Import this module before `ray`, which reads its variables on import."""

from __future__ import annotations

import contextlib
import os

from rayflow.core import events

# Ray reads these when it is first imported or started; a user's own settings win.
os.environ.setdefault("RAY_DATA_DISABLE_PROGRESS_BARS", "1")
os.environ.setdefault("RAY_TRAIN_V2_ENABLED", "1")
# That actor lands on a random node, and would keep an idle GPU node up for the whole training.
os.environ.setdefault("RAY_TRAIN_ENABLE_PREEMPTION_WATCHER", "0")
os.environ.setdefault("RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO", "0")
os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")


def warn(text: str) -> None:
    """On the driver: emit a warning, unless it has no text. `rayflow status` finds it in a job's log by its label."""
    events.warn(text, label="Warning:")


def work_in(folder: str) -> None:
    """Change to the folder of the command, where this machine has it.

    A worker of a cluster that was joined starts in the folder in which its machine's Ray was started, and Ray Train's
    in one of its own.
    """
    with contextlib.suppress(OSError):
        os.chdir(folder)
