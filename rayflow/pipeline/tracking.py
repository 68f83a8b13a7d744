"""Tells the configured tracker about a run, each step once, and never lets it end one.

What was told is remembered in the training stage's folder (in an evaluation, which trains nothing, in its last
stage's), so a resumed run goes on in the tracker too, and a training that is redone begins anew there.

A resumed run logs to the same tracker run. If the tracker is down, the run warns and continues. It retries every five
minutes and at the end, and then sends the missed steps.
"""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

from rayflow.core.events import Event, inform, warn
from rayflow.core.options import build
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.progress.events import OptimizerStep
from rayflow.pipeline.run_dir import run_name
from rayflow.redaction import hide
from rayflow.storage.artifact import fingerprint
from rayflow.storage.bucket.cache import cache_folder
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place, copy, local
from rayflow.tracking.base import TrackedRun, Tracker

FILE = "tracking.json"
_SECTIONS = (
    "evaluation",
    "selection",
    "pairing",
    "training",
    "reference",
    "quality",
    "benchmarks",
    "gains",
    "episodes",
    "choice",
    "second_opinions",
    "drift",
)
_FILES = ("config.yaml",)
"""The report and the summary can quote prompts, so a tracker gets only their numbers."""
RETRY_S = 300.0
"""How long a tracker that has failed is left alone: each attempt may block a training step until it times out."""
_MAX_PENDING = 10_000


class Tracking:
    """One run's tracker. `listen` is its listener."""

    def __init__(self, plan: Plan) -> None:
        self._config = plan.config
        told = plan.artifacts.get("train") or [*plan.artifacts.values()][-1]
        self._stage, self._folder = told, told.folder
        self._tracker: Tracker = build("tracker", plan.config.track)
        self._wanted = plan.config.track.kind != "none"
        self._state: dict[str, Any] = {}
        self._pending: deque[dict[str, float]] = deque(maxlen=_MAX_PENDING)
        self._retry_at: float | None = None

    def listen(self, event: Event) -> None:
        """Log the metrics of an optimizer step."""
        if isinstance(event, OptimizerStep):
            self.step(event.metrics)

    def step(self, metrics: dict[str, float]) -> None:
        """One finished optimizer step; one that was told before is not told again."""
        if not self._wanted:
            return
        self._pending.append(dict(metrics))
        if self._retry_at is None or time.monotonic() >= self._retry_at:
            self._safely(self._log_pending)

    def finish(self) -> None:
        """The summary of a run whose training is done, or of a finished evaluation."""
        if self._wanted and self._stage.committed:
            self._safely(self._finish)

    def _log_pending(self, tracker: Tracker) -> None:
        while self._pending:
            self._log(tracker, self._pending[0])
            self._pending.popleft()

    def _log(self, tracker: Tracker, metrics: dict[str, float]) -> None:
        self._start(tracker)
        step = int(metrics["step"])
        if step > self._state["last_step"]:
            known = {key: value for key, value in metrics.items() if key != "step"}
            tracker.log(step, _numbers(known))
            self._remember(last_step=step)

    def _finish(self, tracker: Tracker) -> None:
        self._log_pending(tracker)
        root = self._config.root
        summary = read_json(root / "summary.json")
        numbers = _numbers({key: summary.get(key) for key in _SECTIONS})
        told = fingerprint(numbers)
        stored = self._stored()
        if stored.get("kind") == self._config.track.kind and stored.get("summary") == told:
            return
        self._start(tracker)
        tracker.finish(numbers, [local(root / name) for name in _FILES if (root / name).exists()])
        if isinstance(root, Bucket):
            copy(_own_folder(root), root)
        self._remember(summary=told)

    def _start(self, tracker: Tracker) -> None:
        if self._state:
            return
        kind, stored = self._config.track.kind, self._stored()
        known = stored if stored.get("kind") == kind else {}
        settings = {
            key: hide(str(value)) for key, value in _flat(self._config.model_dump(mode="json")).items()
        }
        run = TrackedRun(run_name(self._config.root), _own_folder(self._config.root), settings)
        name = tracker.start(run, known.get("id"))
        self._state = {"kind": kind, "id": name, "last_step": known.get("last_step", 0)}

    def _stored(self) -> dict[str, Any]:
        path = self._folder / FILE
        return read_json(path) if path.exists() else {}

    def _remember(self, **changes: Any) -> None:
        self._state |= changes
        write_json(self._folder / FILE, self._state)

    def _safely(self, tell: Callable[[Tracker], None]) -> None:
        """A tracker that is down must not cost a training run: it is said once an outage, and the run goes on."""
        try:
            tell(self._tracker)
        except Exception as error:  # every tracker has errors of its own
            is_known = self._retry_at is not None
            self._retry_at = time.monotonic() + RETRY_S
            if is_known:
                return
            # A server's address may hold a password.
            said = hide(str(error))[:200]
            warn(
                f"{type(error).__name__}: {said}. The run continues, and the "
                f"tracker is retried every {RETRY_S / 60:g} minutes and at the end. The metrics are also in "
                f"{Path(self._folder.name, 'metrics.jsonl')} and summary.json.",
                label="Tracking stopped:",
            )
        else:
            if self._retry_at is not None:
                inform("Tracking resumed.")
            self._retry_at = None


def _own_folder(root: Place) -> Path:
    """Where a tracker writes files: those of a run in a bucket stay on this machine until it has finished."""
    if isinstance(root, Path):
        return root
    folder = cache_folder() / "tracking" / str(root).replace("://", "/")
    folder.mkdir(parents=True, exist_ok=True)
    return folder


def _flat(value: Any, path: str = "") -> dict[str, Any]:
    """Dotted keys to leaves, without those that say nothing."""
    if isinstance(value, dict):
        return {
            k: v for key, item in value.items() for k, v in _flat(item, f"{path}.{key}".lstrip(".")).items()
        }
    return {} if value is None else {path: value}


def _numbers(values: dict[str, Any]) -> dict[str, float]:
    """The finite numbers among nested values."""
    return {
        key: float(value)
        for key, value in _flat(values).items()
        if isinstance(value, int | float) and not isinstance(value, bool) and math.isfinite(value)
    }
