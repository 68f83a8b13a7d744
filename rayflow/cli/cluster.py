"""The commands about clusters: cluster render."""

from __future__ import annotations

import math
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from rayflow.cli.jobs import Include
from rayflow.cli.options import JOBS

if TYPE_CHECKING:
    from rayflow.cluster.platform_options import Patch
    from rayflow.cluster.sizing import ClusterOptions
    from rayflow.config import JobConfig, RunConfig
    from rayflow.config.evaluate import EvaluateConfig
    from rayflow.config.generate import GenerateConfig

Gpus = int | None
_LEAST_VOLUME = 500
"""GiB; what a volume has whose model is not known, too."""
_LEAST_LOCAL = 100

cluster = typer.Typer(help="Generate manifests for a GPU cluster.", no_args_is_help=True)


def register(app: typer.Typer) -> None:
    """Add these commands."""
    app.add_typer(cluster, name="cluster", rich_help_panel=JOBS)


@cluster.callback()
def _group() -> None:
    """Generate manifests for a GPU cluster."""


@cluster.command()
def render(
    gpus_sampling: Annotated[Gpus, typer.Option(min=1, metavar="N", help="GPUs for sampling.")] = None,
    gpus_reward: Annotated[
        Gpus, typer.Option(min=0, metavar="N", help="GPUs for scoring. Default: score on CPUs.")
    ] = None,
    gpus_train: Annotated[
        Gpus, typer.Option(min=1, metavar="N", help="GPUs for training and for the reference model.")
    ] = None,
    gpus: Annotated[
        Gpus,
        typer.Option(
            min=1, metavar="N", help="GPUs that all stages share, instead of the three options above."
        ),
    ] = None,
    gpus_per_node: Annotated[
        Gpus, typer.Option(min=1, metavar="N", help="The maximum number of GPUs per node. Default: 8.")
    ] = None,
    gpu_type: Annotated[
        str | None,
        typer.Option(
            metavar="TYPE", help="B200, H200, H100, A100-80GB, A100, L40S, A10G or L4. Default: any."
        ),
    ] = None,
    image: Annotated[
        str | None,
        typer.Option(metavar="IMAGE", help="A container image with rayflow. See cluster/Dockerfile.gpu."),
    ] = None,
    config: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="The job's configuration. It sizes the worker pools, and is embedded with its code in the manifests.",
        ),
    ] = None,
    refresh_config: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="The configuration of the scheduled refresh, if --config is another job."
        ),
    ] = None,
    include: Include = None,
    namespace: Annotated[
        str | None, typer.Option(metavar="NAME", help="Kubernetes namespace of every object.")
    ] = None,
    patch: Annotated[
        list[Path] | None, typer.Option(metavar="FILE", help="Patches for the manifests. Repeatable.")
    ] = None,
    platform: Annotated[
        Literal["kubernetes", "ray-up", "slurm"] | None,
        typer.Option(
            "--for",
            metavar="PLATFORM",
            help="Write only the files for kubernetes, ray-up or slurm. Default: all.",
        ),
    ] = None,
    set_: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="A cluster setting, such as queue or tolerations, or @FILE. `rayflow settings cluster` lists them.",
        ),
    ] = None,
    output: Annotated[Path, typer.Option(metavar="DIR", help="The output directory.")] = Path(
        "cluster-manifests"
    ),
) -> None:
    """Write files for Kubernetes (KubeRay), Slurm and `ray up`, and the matching compute block."""
    from rayflow.cluster.render import PLATFORMS, write
    from rayflow.cluster.sizing import SHARED, ClusterOptions
    from rayflow.cluster.workload import sized_for
    from rayflow.config.load import load_options

    given = {
        "gpus_sampling": gpus_sampling,
        "gpus_reward": gpus_reward,
        "gpus_train": gpus_train,
        "gpus": gpus,
        "gpus_per_node": gpus_per_node,
        "gpu_type": gpu_type,
        "image": image,
        "namespace": namespace,
        "refresh_config": refresh_config and str(refresh_config),
    }
    config = config or refresh_config
    for path in (config, refresh_config):
        if path is not None and path.is_relative_to(SHARED):
            sys.path.append(str(path.parent))  # the pods import from there, too
    data = _of_job(config) if config is not None else {}
    data |= {key: value for key, value in given.items() if value is not None}
    options = load_options(data, set_, ClusterOptions, "The cluster")
    if config is not None:
        options = sized_for(options, config)
    changes: dict[str, Any] = _sizes_for_model(options, config)
    changes["patches"] = (*options.patches, *(each for path in patch or () for each in _read_patches(path)))
    options = options.model_copy(update=changes)
    platforms = (platform,) if platform else PLATFORMS
    notes: list[str] = []
    if "kubernetes" in platforms:
        options, notes = _with_job_files(options, include or ())
    written = write(options, output, platforms)
    for path in written:
        typer.echo(path)
    if "kubernetes" in platforms:
        warn_of_pods(options)
        _say_kubernetes(options, notes, written)
    needs_profile = options.instance_credentials and not (options.instance_profile or options.service_account)
    if "ray-up" in platforms and needs_profile:
        _warn("with `ray up`, workers get no credentials without --set instance_profile=NAME.")
    if output / "compute.yaml" in written:
        command = f"rayflow {options.command} {options.config} --set @{output / 'compute.yaml'} --dry-run"
        typer.echo(f"\nCheck that every stage fits the cluster: {command}")


def _read_patches(path: Path) -> tuple[Patch, ...]:
    """A file of YAML documents, each a patch or a list of them. Its values are Kubernetes', and not interpreted."""
    import yaml
    from pydantic import ValidationError

    from rayflow.cluster.platform_options import Patch
    from rayflow.errors import ConfigError
    from rayflow.storage.bounded_yaml import BoundedLoader, YamlLimitError

    try:
        documents = [each for each in yaml.load_all(path.read_bytes(), BoundedLoader) if each is not None]
        entries = [entry for each in documents for entry in (each if isinstance(each, list) else [each])]
        return tuple(map(Patch.model_validate, entries))
    except (yaml.YAMLError, YamlLimitError) as error:
        raise ConfigError(f"--patch {path} is not valid YAML: {error}") from None
    except ValidationError as error:
        first = error.errors()[0]
        raise ConfigError(
            f"--patch {path}: {'.'.join(map(str, first['loc'])) or 'a patch'}: {first['msg']}. A patch has the form "
            "{target: {kind: Pod, role: worker}, patch: {spec: {...}}}."
        ) from None


def _with_job_files(options: ClusterOptions, include: Sequence[str]) -> tuple[ClusterOptions, list[str]]:
    """The options with the user's local configurations and code, and notes on what else the pods need."""
    from rayflow.cluster.job_files import pack_jobs, pods_have
    from rayflow.cluster.submit import secret_variables
    from rayflow.errors import ConfigError

    jobs = _readable_jobs(options, Path())
    local = {path: job for path, job in jobs.items() if not (pods_have(path) or options.workdir)}
    if include and not local:
        raise ConfigError(
            "--include adds files to a configuration that goes into the manifests: give a local --config."
        )
    packed = pack_jobs(local, include)
    for text in dict.fromkeys(packed.warnings):
        _warn(text)
    notes = []
    if packed.packages:
        notes.append(
            f"Your code imports {', '.join(sorted(packed.packages))}: the image must include these packages."
        )
    if missing := sorted(
        secret_variables(*jobs.values()).keys() - options.secret_env.keys() - options.env.keys()
    ):
        notes.append(
            f"The configuration names the variables {', '.join(missing)}. Make them keys of the Secret "
            f"{options.env_secret}, or --set secret_env.{missing[0]}=SECRET/KEY."
        )
    files = packed.files.model_copy(update={"run_names": {path: job.name for path, job in jobs.items()}})
    return options.model_copy(update={"job_files": files}), notes


def _say_kubernetes(options: ClusterOptions, notes: list[str], written: list[Path]) -> None:
    from rayflow.cluster.render import has_nights, stale_manifests

    if stale := stale_manifests(written[0].parent, written):
        _warn(
            f"{', '.join(map(str, stale))}: left from an earlier command with other settings. Delete these files."
        )
    if not has_nights(options):
        notes = [
            *notes,
            f"No nightly manifests: {options.config} is not a refresh. To get them: --refresh-config FILE.",
        ]
    elif not {"config", "refresh_config"} & options.model_fields_set:
        notes = [
            *notes,
            f"The jobs are demos ({options.config}, {options.refresh_config}). For your job: --config FILE.",
        ]
    if options.job_files.files:
        notes = [f"job-files.yaml contains {', '.join(options.job_files.files)}.", *notes]
    typer.echo("".join(f"\n{note}" for note in notes))


def _of_job(path: Path) -> dict[str, Any]:
    """What a job's configuration says about its cluster: its command, its engine's GPUs, its reward."""
    from rayflow.cluster.workload import job_to_size
    from rayflow.config import RunConfig
    from rayflow.config.evaluate import EvaluateConfig
    from rayflow.config.generate import GenerateConfig
    from rayflow.config.load import kind_of_file
    from rayflow.errors import ConfigError

    kind = kind_of_file(path)
    command = kind.command
    if command == "study run":
        raise ConfigError(
            f"{path} does not determine the cluster's size: give a configuration of a run, a refresh, an evaluation or "
            "a reward; for a study, give its parts.run."
        )
    job = job_to_size(path)
    told: dict[str, Any] = {"config": str(path), "command": command}
    if command == "refresh":
        told["refresh_config"] = str(path)
    if isinstance(job, RunConfig):
        return told | _of_sampling(job, list(job.rewards))
    if isinstance(job, GenerateConfig):
        return told | _of_sampling(job, [job.reward] if job.best else [])
    return told | (_of_sampling(job, list(job.rewards.values())) if isinstance(job, EvaluateConfig) else {})


def _sizes_for_model(options: ClusterOptions, config: Path | None) -> dict[str, Any]:
    """The settings that follow from the model's size, unless they are set: disks, and the reference's GPUs."""
    from rayflow.cluster.platform_options import size_in_gib
    from rayflow.cluster.workload import job_to_size
    from rayflow.config import RunConfig
    from rayflow.models.device_map import num_gpus_for
    from rayflow.results.run_models import model_if_trained
    from rayflow.runtime.gpu_specs import GIB, gpu_called
    from rayflow.training.memory import checkpoint_bytes, model_size, saved_bytes
    from rayflow.training.options import TrainOptions

    job = None if config is None else job_to_size(config)
    model = model_if_trained(options.model) if options.model else job and job.model
    size = model_size(model) if model else None
    if size is None:
        return {}
    train = getattr(job, "train", None)
    training = train if isinstance(train, TrainOptions) else TrainOptions()
    kept = training.keep_checkpoints + 1  # one is written before the oldest goes
    # A search holds up to four trained models. With a bucket, a node has copies of those that it has measured.
    saved = max(size.stored, 4 * saved_bytes(size, training)) if training.searches else size.stored
    needed = {
        name: (checkpoints * checkpoint_bytes(size, training) + size.stored + saved) / GIB
        for name, checkpoints in (("storage", kept), ("local_storage", 1))
    }
    found: dict[str, Any] = {}
    for name, least in (("storage", _LEAST_VOLUME), ("local_storage", _LEAST_LOCAL)):
        if (wanted := math.ceil(1.25 * needed[name] / 100) * 100) > least:
            found[name] = f"{wanted}Gi"
    disk = options.ephemeral_storage
    if options.runs_dir and disk and size_in_gib(disk) < needed["local_storage"]:
        _warn(
            f"ephemeral_storage is {disk}, and the job may keep {needed['local_storage']:.0f} GiB on that disk. "
            "Kubernetes evicts a pod above its limit: raise it."
        )
    if gpu := gpu_called(options.gpu_type):
        weights = size.loaded(job.reference.precision if isinstance(job, RunConfig) else "auto")
        found["gpus_per_reference"] = num_gpus_for(weights, [gpu.memory] * options.gpus_per_node) or 1
    return {name: value for name, value in found.items() if name not in options.model_fields_set}


def _of_sampling(job: RunConfig | EvaluateConfig | GenerateConfig, given: list[Any]) -> dict[str, Any]:
    """What follows from the engine, and from the most demanding one of the rewards."""
    from rayflow.core.options import build
    from rayflow.engines.base import engine_needs
    from rayflow.rewards.base import reward_needs

    held = [reward for reward in (build("reward", each) for each in given) if reward.models]
    kind = (
        "none"
        if not held
        else "pairwise"
        if any(reward_needs(reward).pairwise for reward in held)
        else "model"
    )
    engine = job.sample.engine
    spread = engine_needs(engine).tensor_parallel_size or 1
    return {"engine": engine.kind, "reward": kind, "tensor_parallel": spread}


def _readable_jobs(options: ClusterOptions, folder: Path) -> dict[str, JobConfig]:
    """The configurations that the manifests run, by their paths, as far as this machine has them."""
    from rayflow.cluster.render import has_nights
    from rayflow.config import RunConfig, as_override, load_config, schema_of
    from rayflow.config.refresh import RefreshConfig
    from rayflow.storage.bundled import provided

    model = [] if options.model is None else [as_override("model", options.model)]
    jobs = {}
    for path in (options.config, *([options.refresh_config] if has_nights(options) else [])):
        if path not in jobs and (file := provided(folder / path)).is_file():
            schema = schema_of(file)
            is_nightly_run = path == options.refresh_config != options.config and schema is RunConfig
            jobs[path] = load_config(file, model, RefreshConfig if is_nightly_run else schema)
    return jobs


def warn_of_pods(options: ClusterOptions, folder: Path = Path()) -> None:
    """Say what the pods may not have: the configuration, and its models, where it can be read here.

    Args:
        options: the cluster's.
        folder: where relative paths of configurations start.
    """
    from rayflow.cluster.package import check_models, laptop_models
    from rayflow.cluster.render import has_nights
    from rayflow.cluster.sizing import SHARED, WORKDIR
    from rayflow.config.walk import walk
    from rayflow.errors import ConfigError

    for path, job in _readable_jobs(options, folder).items():
        for model, names in laptop_models(walk(job), [SHARED]).items():
            mend = "--set model=ORG/NAME, a Hub id" if names == ["model"] else "set a Hub id there"
            _warn(
                f"{path}: {' and '.join(names)} is '{model}', a path on this machine, and models are not uploaded. On "
                f"Kubernetes every pod must have it; if not: {mend}, or a directory under {SHARED}."
            )
        if path in options.job_files.configs:
            try:
                check_models(walk(job))
            except ConfigError as error:
                _warn(f"{path}, on Kubernetes: {error}")
    for path in dict.fromkeys((options.config, *([options.refresh_config] if has_nights(options) else []))):
        is_there = path.startswith(("jobs/", f"{SHARED}/", f"{WORKDIR}/")) or "://" in path or options.workdir
        if not is_there and path not in options.job_files.configs:
            _warn(
                f"on Kubernetes the pods start in {WORKDIR} and see {SHARED}: put {path}, its data and its code there. "
                "`rayflow cluster render --config FILE` puts a local configuration and its code into the manifests."
            )


def _warn(text: str) -> None:
    typer.echo(f"Warning: {text}", err=True)
