"""Trackio: curves in a database on this machine, or in a Hugging Face Space; `trackio show` draws them."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from rayflow.core.options import KindOptions
from rayflow.errors import ConfigError, MissingPackageError
from rayflow.tracking.base import TrackedRun

_EXPOSED = (
    "track: the Trackio Space is public, and would show the full configuration. Make it private on the Hub, name "
    "another Space, or set track.private: false."
)


class Trackio:
    """Metrics by step, the configuration, and the summary's numbers under `summary/`."""

    class Config(KindOptions):
        """Logs the run to Trackio, locally or in a Hugging Face Space.

        Attributes:
            project: the Trackio project that the run belongs to.
            space: a Hugging Face Space, such as "name/curves", created if needed with the token from `hf auth
                login`. If unset, TRACKIO_SPACE_ID, or else local storage in TRACKIO_DIR.
            private: whether the Space, which receives the full configuration, must be private. A new Space and its
                storage are then private, and an existing public Space is an error.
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
        """Look for the package, and at the Space.

        Raises:
            MissingPackageError: Trackio is not installed.
            ConfigError: the Space is public.
        """
        try:
            import trackio  # noqa: F401
        except ImportError:
            raise MissingPackageError.of("trackio", "track: trackio", "trackio") from None
        try:
            is_exposed = self._is_exposed()
        except (
            Exception
        ):  # a Hub that is down costs no run, and `start` sends nothing before it has an answer
            return
        if is_exposed:
            raise ConfigError(_EXPOSED)

    def _is_exposed(self) -> bool:
        from huggingface_hub import HfApi
        from huggingface_hub.errors import RepositoryNotFoundError

        space = self.options.space or os.environ.get("TRACKIO_SPACE_ID")
        if not space or not self.options.private:
            return False
        api = HfApi()
        with suppress(RepositoryNotFoundError):
            return not api.space_info(space if "/" in space else f"{api.whoami()['name']}/{space}").private
        return False

    def start(self, run: TrackedRun, known: str | None) -> str:
        """Begin a run of this name, or go on with the last one."""
        import trackio

        if self._is_exposed():
            raise ConfigError(_EXPOSED)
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
