"""The files that a job's pods get with the manifests: the user's configurations, their code, and small data."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from rayflow.cluster.extra_files import find_extra_files
from rayflow.cluster.inputs import INPUTS, Inputs, set_setting
from rayflow.cluster.job_volume import JOB_DIR
from rayflow.cluster.package import copy_code
from rayflow.cluster.platform_options import JobFiles
from rayflow.cluster.plugins import find_plugins
from rayflow.cluster.sizing import SHARED, WORKDIR
from rayflow.config import JobConfig, PromptSource
from rayflow.config.interpret import settings_yaml
from rayflow.config.load import as_given, as_settings
from rayflow.config.refresh import RefreshConfig
from rayflow.config.walk import Keys, dotted, sources_of, walk
from rayflow.errors import DataError
from rayflow.sources.files.hub import is_on_hub
from rayflow.storage.bundled import provided
from rayflow.storage.paths import is_url

MAX_BYTES = 1000 << 10
"""A ConfigMap holds 1 MiB."""
_MAX_DATA_BYTES = 700 << 10
_BUNDLED = Path(__file__).parents[2]


@dataclass
class PackedJobs:
    """The result of packing.

    Attributes:
        files: for `ClusterOptions.job_files`.
        packages: installed packages that the user's code imports, which the image must have.
        warnings: about what the pods will not have.
    """

    files: JobFiles = field(default_factory=JobFiles)
    packages: set[str] = field(default_factory=set)
    warnings: list[str] = field(default_factory=list)


def pods_have(path: str) -> bool:
    """Whether the pods read a path by themselves: in a bucket, on the shared volume, or in the image."""
    if is_url(path) or path.startswith((f"{SHARED}/", f"{WORKDIR}/")):
        return True
    local = provided(Path(path)).resolve()
    return path.startswith("jobs/") and any(
        local.is_relative_to(_BUNDLED / each) for each in ("jobs", "rayflow")
    )


def pack_jobs(configs: Mapping[str, JobConfig], include: Sequence[str]) -> PackedJobs:
    """Collect the files of local configurations.

    Args:
        configs: by the paths that the user gave.
        include: further files, directories and glob patterns.

    Raises:
        ConfigError, DataError: see `find_extra_files`.
    """
    packed, names = PackedJobs(), dict[str, str]()
    with tempfile.TemporaryDirectory(prefix="rayflow-render-") as temporary:
        directory = Path(temporary)
        inputs = Inputs(directory, Path(JOB_DIR, INPUTS), (SHARED, WORKDIR), _MAX_DATA_BYTES)
        for given in configs:
            name = Path(given).name
            names[given] = f"refresh-{name}" if name in names.values() else name
        for given, config in configs.items():
            settings = _with_data(config, inputs, packed.warnings)
            plugins = find_plugins(settings, may_be_missing=True)
            reserved = (INPUTS, *names.values())
            extra = find_extra_files(settings, plugins, include, (SHARED, WORKDIR), reserved)
            copy_code(directory, plugins.sources, extra.files)
            (directory / names[given]).write_text(settings_yaml(settings), encoding="utf-8")
            packed.packages |= plugins.installed | plugins.missing
            packed.warnings += extra.warnings
        paths = {
            each.relative_to(directory).as_posix(): each for each in directory.rglob("*") if each.is_file()
        }
        if (size := sum(each.stat().st_size for each in paths.values())) > MAX_BYTES:
            largest = max(paths, key=lambda name: paths[name].stat().st_size)
            packed.warnings.append(
                f"The job's files take {size >> 10} KiB ({largest} is the largest), and a ConfigMap holds 1 MiB, so "
                "none of them is in the manifests. Build an image with your code (rayflow/docs/set-up-a-cluster.md)."
            )
            return packed
        packed.files = JobFiles(
            files={name: paths[name].read_bytes() for name in sorted(paths)},
            executable=tuple(name for name in sorted(paths) if os.access(paths[name], os.X_OK)),
            configs=names,
        )
    return packed


def _with_data(config: JobConfig, inputs: Inputs, warnings: list[str]) -> dict[str, Any]:
    settings, found = as_given(config, as_settings(config)), list(walk(config))
    for keys, source in sources_of(found):
        if pods_have(source.path) or is_on_hub(source.path.replace("{date}", "2000-01-01")):
            continue
        path, why = _packed_data(config, keys, source, inputs)
        set_setting(settings, keys, path)
        if why:
            warnings.append(
                f"{dotted(keys)}: '{source.path}' is not in the manifests, since {why}. The pods will look for "
                f"{path}: put the data under {SHARED} or into a bucket, and set that path in the configuration."
            )
    inputs.add_templates(found, settings)
    return settings


def _packed_data(config: JobConfig, keys: Keys, source: PromptSource, inputs: Inputs) -> tuple[str, str]:
    """The data's path in the pods, and why it is not packed, if it is not."""
    in_image = source.path if source.path.startswith("~") else str(Path(WORKDIR, source.path))
    if isinstance(config, RefreshConfig) and keys[:2] == ("prompts", "train"):
        return in_image, "a refresh reads new prompts on every run"
    if keys[:2] == ("refresh", "feedback"):
        return in_image, "a refresh reads new ratings on every run"
    try:
        return inputs.add(keys, source), ""
    except DataError:
        is_there = Path(source.path).expanduser().exists()
        return (
            in_image,
            f"it is larger than {_MAX_DATA_BYTES >> 10} KiB or unreadable" if is_there else "it is not here",
        )
