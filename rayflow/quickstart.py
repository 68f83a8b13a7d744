"""The demonstration jobs, from any directory."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from rayflow.config import RunConfig, load_config
from rayflow.results.stored_config import stored_config
from rayflow.runtime.native_libs import is_installed

CONFIG = Path("jobs/configs/demo-rounds.yaml")
VERIFIER_CONFIG = Path("jobs/configs/instructions.yaml")
ON_ONE_GPU = tuple(f"compute.{pool}.num_gpus=1" for pool in ("sample", "reference", "train"))


def quickstart_config(overrides: Sequence[str], verifier: bool = False) -> RunConfig:
    """The demonstration's configuration; of a run that is there already, the stored one.

    Args:
        overrides: "a.b=value" settings, as in `load_config`.
        verifier: the demonstration with a verifier, which has a directory of its own.

    Raises:
        ConfigError: see `load_config`.
    """
    path = VERIFIER_CONFIG if verifier else CONFIG
    if verifier:
        overrides = ["name=quickstart-verifier", *overrides]
    # Only the run's place counts here: the other settings may be for a stored run of another job.
    place = [each for each in overrides if each.startswith(("name=", "runs_dir=", "@"))]
    root = load_config(path, place).root
    if is_installed("vllm"):  # the build for GPUs
        overrides = [*ON_ONE_GPU, *overrides]
    if (root / "config.yaml").exists():
        return stored_config(root, RunConfig, overrides)
    return load_config(path, list(overrides))
