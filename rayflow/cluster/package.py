"""What a submitted job takes along: one folder with this code, the resolved configuration, its data and plug-ins.

    rayflow/          this package, so that the cluster runs what was submitted
    jobs/             its entry points
    config.yaml       the configuration: `extends` and --set resolved, every default written out
    parts/            the configurations that a study is made of, likewise
    inputs/           the local data files, named by their content
    my_reward.py ..   the user's modules that the configuration names, and the local modules they import
    words.json ..     included files, and those that the modules or the settings name
    rayflow-wheels/   local wheels among the pip requirements

Data files are put beside the runs when the job starts (see `unpack`), because the folder itself lives only as
long as the job. Models are not sent: a model is a hub id, or a folder that the cluster's machines see, and a
path that may lie on this machine alone is refused or warned of before anything is sent.
"""

from __future__ import annotations

import hashlib
import re
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import rayflow
from rayflow.cluster.extra_files import find_extra_files
from rayflow.cluster.inputs import INPUTS, Inputs, set_setting
from rayflow.cluster.plugins import find_plugins
from rayflow.cluster.requirements import WHEELS, pack_requirements
from rayflow.config import JobConfig
from rayflow.config.generate import GenerateConfig
from rayflow.config.interpret import settings_yaml
from rayflow.config.load import as_given, as_settings
from rayflow.config.walk import MODEL_KEYS, KeyedSettings, dotted, sources_of, walk
from rayflow.errors import ConfigError
from rayflow.storage.paths import as_place, is_url

PARTS = "parts"
STORE = ".inputs"
"""Folder beside the runs where the data of submitted jobs lies, under names of its content."""
MAX_INPUT_BYTES = 200 << 20
_MADE = re.compile(r"\{\w+\}")
"""What the parts of a study write for the files that the study itself makes."""
_SKIP = shutil.ignore_patterns("__pycache__", "*.pyc", ".*")
_RESERVED = ("rayflow", "config.yaml", INPUTS, WHEELS)

_RUN_KEYS = (("policy", "run"), ("baseline", "run"))


@dataclass(frozen=True)
class Package:
    """A folder that is ready to be sent.

    Attributes:
        folder: what is sent.
        config: the configuration that it holds.
        digest: 12 hexadecimal digits over everything in it: the same for the same job.
        inputs: data files that go along, by their path here.
        elsewhere: paths and packages that the cluster must have itself.
        plugins: the user's modules that go along.
        doubts: sentences on what may go wrong there, for whoever sends it.
        files: further files that go along, by their paths there.
        requirements: what pip installs there.
    """

    folder: Path
    config: JobConfig
    digest: str
    inputs: tuple[str, ...]
    elsewhere: tuple[str, ...]
    plugins: tuple[str, ...]
    doubts: tuple[str, ...]
    files: tuple[str, ...]
    requirements: tuple[str, ...]


def pack(
    config: JobConfig,
    folder: Path,
    shared: Sequence[str] = (),
    parts: Mapping[str, JobConfig] | None = None,
    *,
    include: Sequence[str] = (),
    pip: Sequence[str] = (),
    days: Sequence[str] = (),
) -> Package:
    """Fill `folder` with what a job needs.

    Args:
        config: the checked configuration.
        folder: an empty folder.
        shared: folders that the cluster's machines see under the same path; files in them are not sent.
        parts: further configurations that it is made of, a study's, by their names under its key `parts`.
        include: further files, directories and glob patterns to send.
        pip: requirements, wheels and requirements files.
        days: of a refresh: its day, then the earlier days that it may catch up on.

    Raises:
        ConfigError: the runs would be written where only one machine sees them, or a plug-in is not found.
        DataError: a data file is nowhere, or too large to send.
    """
    parts = parts or {}
    _check_runs_dir(config)
    found = [*walk(config), *(each for name, part in parts.items() for each in walk(part, (name,)))]
    check_models(found)
    runner = getattr(getattr(config, "compute", None), "runner", None)
    own = as_given(config, as_settings(config))
    dumped = {name: as_given(part, as_settings(part)) for name, part in parts.items()}
    settings = own | dumped  # no part is named like a setting of the study
    plugins = find_plugins(settings, may_be_missing=bool(pip))
    inputs = Inputs(folder, as_place(config.runs_dir) / STORE, shared, MAX_INPUT_BYTES)
    for keys, source in sources_of(found):
        if not (parts and _MADE.fullmatch(source.path)):
            own_days = days if keys[0] == "prompts" else ()
            set_setting(settings, keys, inputs.add(keys, source, own_days, config.name))
    inputs.add_templates(found, settings)
    reserved = (*_RESERVED, *([PARTS] if parts else []))
    extra = find_extra_files(settings, plugins, include, (*shared, config.runs_dir), reserved)
    copy_code(folder, plugins.sources, extra.files)
    _write_settings(own, dumped, folder)
    _take_rayflow(folder)
    requirements = pack_requirements(pip, folder)
    return Package(
        folder=folder,
        config=type(config).model_validate(own),
        digest=_digest(folder),
        inputs=tuple(inputs.sent),
        elsewhere=(*inputs.elsewhere, *(f"package {name}" for name in sorted(plugins.installed))),
        plugins=tuple(plugins.sources),
        doubts=(*inputs.warnings, *extra.warnings, *doubts(found, (*shared, config.runs_dir), runner)),
        files=tuple(extra.files),
        requirements=tuple(requirements),
    )


def _write_settings(own: dict[str, Any], parts: dict[str, dict[str, Any]], folder: Path) -> None:
    """The configuration, and those that it is made of, which it names from its own folder."""
    if parts:
        own["parts"] = {name: f"{PARTS}/{name}.yaml" for name in parts}
        (folder / PARTS).mkdir()
    files = {"config.yaml": own} | {f"{PARTS}/{name}.yaml": part for name, part in parts.items()}
    for name, settings in files.items():
        _on_cluster(settings)
        (folder / name).write_text(settings_yaml(settings), encoding="utf-8")


def _check_runs_dir(config: JobConfig) -> None:
    if (
        isinstance(config, GenerateConfig)
        and not config.output.startswith(("/", "~"))
        and not is_url(config.output)
    ):
        raise ConfigError(
            f"output '{config.output}' is relative, and a job's working directory is deleted when the job ends. "
            "Use shared storage: --set output=/shared/answers.csv, or s3://BUCKET/answers.csv"
        )
    if not config.runs_dir.startswith(("/", "~")) and not is_url(config.runs_dir):
        raise ConfigError(
            f"runs_dir '{config.runs_dir}' is relative, and a job's working directory is deleted when the job "
            "ends. Use storage that every node can access: --set runs_dir=/shared/runs, or s3://BUCKET/runs"
        )


def _on_cluster(settings: dict[str, Any]) -> None:
    """A job is on the cluster already: its own address would lead somewhere else."""
    compute = settings.get("compute")
    if compute is not None and compute.get("runner") != "local":
        compute["address"] = "auto"


def copy_code(folder: Path, modules: Mapping[str, Path], files: Mapping[str, Path]) -> None:
    """Copy modules and packages to the top of a job's directory, and other files to their relative paths in it."""
    for source in modules.values():
        if source.is_dir():
            shutil.copytree(source, folder / source.name, ignore=_SKIP, dirs_exist_ok=True)
        else:
            shutil.copy(source, folder / source.name)
    for name, source in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).unlink(missing_ok=True)  # a copy of a read-only file, inside a package
        shutil.copy(source, folder / name)


def _take_rayflow(folder: Path) -> None:
    package = Path(rayflow.__file__).parent
    copy_code(folder, {"rayflow": package}, {})
    entries = sorted((package.parent / "jobs").glob("*.py"))
    if (package.parent / "pyproject.toml").exists() and entries:  # a checkout, not an installed wheel
        (folder / "jobs").mkdir(exist_ok=True)
        for entry in entries:
            shutil.copy(entry, folder / "jobs")
        # No setting names the prompts that measure drift. They go where a wheel has them.
        ordinary = (package.parent / "jobs" / "prompts").glob("ordinary-*.jsonl")
        copy_code(folder, {}, {f"rayflow/jobs/prompts/{path.name}": path for path in ordinary})


def _digest(folder: Path) -> str:
    total = hashlib.sha256()
    for path in sorted(p for p in folder.rglob("*") if p.is_file()):
        total.update(f"{path.relative_to(folder).as_posix()}\0".encode())
        total.update(hashlib.sha256(path.read_bytes()).digest())
    return total.hexdigest()[:12]


def check_models(found: KeyedSettings) -> None:
    """Models and runs stay where they are, so a path among them must mean the same there.

    Raises:
        ConfigError: one of them is a relative path.
    """
    for keys, value in found:
        if not isinstance(value, str) or value.startswith(("/", "~")) or is_url(value):
            continue
        is_model = keys[-1] in MODEL_KEYS and (value.startswith(".") or Path(value).exists())
        if is_model or keys[-2:] in _RUN_KEYS:
            raise ConfigError(
                f"{dotted(keys)} '{value}' is a relative path, and models are not sent. Give "
                f"{'a Hub id, or ' if is_model else ''}the absolute path of a directory that the cluster's "
                "nodes can read."
            )


def laptop_models(found: KeyedSettings, shared: Sequence[str]) -> dict[str, list[str]]:
    """Models that may lie on this machine alone: in a home, or in a folder that is here.

    Args:
        found: settings with the keys that lead to them.
        shared: folders that the cluster's machines see too.

    Returns:
        By path, the settings that name it.
    """
    named: dict[str, list[str]] = {}
    for keys, value in found:
        if keys[-1] in MODEL_KEYS and isinstance(value, str) and _is_ours(value, shared):
            named.setdefault(value, []).append(dotted(keys))
    return named


def _is_ours(model: str, shared: Sequence[str]) -> bool:
    path = Path(model).expanduser()
    if not path.is_absolute() or any(path.is_relative_to(Path(each).expanduser()) for each in shared):
        return False
    return model.startswith("~") or path.exists()


def doubts(found: KeyedSettings, shared: Sequence[str], runner: str | None) -> list[str]:
    """What a person should hear before a job is sent, as sentences.

    Args:
        found, shared: see `laptop_models`.
        runner: of the job's compute block, if it has one.
    """
    told = [
        f"{', '.join(names)}: '{path}' is a local path, and models are not sent: every node must have it. Use a "
        f"Hub id (--set {names[0]}=ORG/NAME), or pass --shared DIRECTORY if the nodes mount that directory."
        for path, names in laptop_models(found, shared).items()
    ]
    if runner == "local":
        told.append(
            "compute.runner is local: the entire job would run in one process on the head node. To use all "
            "nodes: --set compute.runner=ray."
        )
    return told
