"""Trackio: curves in a database on this machine, or in a Hugging Face Space; `trackio show` draws them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from rayflow.core.options import KindOptions
from rayflow.errors import MissingPackageError
from rayflow.tracking.base import TrackedRun


class Trackio:
    """Metrics by step, the configuration, and the summary's numbers under `summary/`."""

    class Config(KindOptions):
        """Logs the run to Trackio, locally or in a Hugging Face Space.

        Attributes:
            project: the Trackio project that the run belongs to.
            space: a Hugging Face Space, such as "name/curves", created if needed with the token from `hf auth
                login`. If unset, TRACKIO_SPACE_ID, or else local storage in TRACKIO_DIR.
            private: whether a new Space and its storage are private. The Space receives the full configuration. An
                existing Space keeps its visibility.
        """

        kind: str = "trackio"
        project: str = "rayflow"
        space: str | None = None
        private: bool = True

    def __init__(self, options: Config) -> None:
        self.options = options
        self._run: Any = None
        self._last = 0

    def check(self) -> None:
        """Look for the package.

        Raises:
            MissingPackageError: Trackio is not installed.
        """
        try:
            import trackio  # noqa: F401
        except ImportError:
            raise MissingPackageError.of("trackio", "track: trackio", "trackio") from None

    def start(self, run: TrackedRun, known: str | None) -> str:
        """Begin a run of this name, or go on with the last one."""
        import trackio

        self._run = trackio.init(
            project=self.options.project,
            name=known or run.name,
            space_id=self.options.space,
            private=self.options.private,
            config=dict(run.settings),
            resume="never" if known is None else "allow",
            embed=False,
        )
        return self._run.name

    def log(self, step: int, metrics: Mapping[str, float]) -> None:
        """All metrics of the step."""
        self._last = step
        self._run.log(dict(metrics), step=step)

    def finish(self, summary: Mapping[str, float], files: Sequence[Path]) -> None:
        """The summary's numbers at the last step; Trackio keeps no files of a run."""
        self._run.log({f"summary/{key}": value for key, value in summary.items()}, step=self._last)
        self._run.finish()
