"""Weights & Biases: one W&B run for each run, which a resumed run goes on with."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Literal

from rayflow.core.options import KindOptions
from rayflow.errors import ConfigError, MissingPackageError
from rayflow.tracking.base import TrackedRun


class Wandb:
    """Metrics by step, the configuration, the summary's numbers, and the configuration as a file."""

    class Config(KindOptions):
        """Logs the run to Weights & Biases. The API key comes from `wandb login` or WANDB_API_KEY.

        The configuration is uploaded too.

        Attributes:
            project: the W&B project that the run belongs to.
            entity: the user or team that owns the project. If unset, the API key's default entity.
            mode: "offline" writes to `wandb` in the run directory, for a later `wandb sync`. If unset, WANDB_MODE,
                or else "online".
        """

        kind: str = "wandb"
        project: str = "rayflow"
        entity: str | None = None
        mode: Literal["online", "offline"] | None = None

    def __init__(self, options: Config) -> None:
        self.options = options
        self._run: Any = None

    def check(self) -> None:
        """Look for the package, and for a key: without one W&B would ask for it hours later, when training begins.

        Raises:
            MissingPackageError: W&B is not installed.
            ConfigError: there is no key.
        """
        try:
            import wandb
        except ImportError:
            raise MissingPackageError.of("wandb", "track: wandb", "wandb") from None
        mode = self.options.mode or os.environ.get("WANDB_MODE", "online")
        if mode == "online" and not wandb.login(prompt=False, verify=False):
            raise ConfigError(
                "track: wandb has no API key: run `wandb login` or set WANDB_API_KEY; or set track.mode: "
                "offline, and upload the run later with `wandb sync`."
            )

    def start(self, run: TrackedRun, known: str | None) -> str:
        """Create the W&B run, or go on with one."""
        import wandb

        self._run = wandb.init(
            project=self.options.project,
            entity=self.options.entity,
            name=run.name,
            id=known,
            resume=None if known is None else "allow",
            config=dict(run.settings),
            dir=str(run.folder),
            mode=self.options.mode,
            reinit="create_new",  # a notebook may have a run of its own
            settings=wandb.Settings(console="off", silent=True),
        )
        return self._run.id

    def log(self, step: int, metrics: Mapping[str, float]) -> None:
        """All metrics of the step."""
        self._run.log(dict(metrics), step=step)

    def finish(self, summary: Mapping[str, float], files: Sequence[Path]) -> None:
        """The summary's numbers and the files; the W&B run is then finished."""
        self._run.summary.update({f"summary/{key}": value for key, value in summary.items()})
        for file in files:
            # In a folder of their own: W&B links to them, and writes its own config.yaml where a link of this name is.
            self._run.save(str(file), base_path=str(file.parent.parent), policy="now", glob=False)
        self._run.finish()
