"""From a configuration to what is sent to a job server. Nothing here talks to a cluster."""

from __future__ import annotations

import hashlib
import os
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import date, timedelta
from pathlib import Path

from rayflow.cluster.job_log import LOG_DIR, log_dir
from rayflow.cluster.job_server import Request
from rayflow.cluster.package import Package, pack
from rayflow.cluster.unpack import REQUIRED, SUBMITTED
from rayflow.config import JobConfig
from rayflow.config.job_kinds import JOB_KINDS, kind_of
from rayflow.config.refresh import RefreshConfig, checked_date
from rayflow.config.walk import dotted, walk
from rayflow.errors import ConfigError
from rayflow.runtime.cleartext import TRUSTED_HOSTS
from rayflow.runtime.secrets import SEALED, find_token, seal
from rayflow.storage.paths import as_place

JOBS = (
    {"pipeline": ("run",)}
    | {part: ("run", "--only", part) for part in ("sample", "score", "select", "train")}
    | {kind.script: tuple(kind.command.split()) for kind in JOB_KINDS}
)
"""The entry points in `jobs/`, and the command that each of them is."""


@dataclass(frozen=True)
class SubmitOptions:
    """How a job is submitted.

    Attributes:
        job: which entry point; None is the one that the configuration is for.
        env: variables of this shell to send, sealed.
        cluster_env: variables that the cluster's machines must have.
        shared: folders that are the same here and there.
        force: stages to redo.
        until: the last part of a run to compute; None is the whole job.
        date: the day of a refresh, ISO; None is today in UTC.
        stop_wait_s: seconds that a cancelled job gets to end by itself.
        python: the interpreter there.
        retry_failed: try the failed rows again.
        recompute: compute a refresh's day again.
        include: further files, directories and glob patterns to send.
        pip: requirements, wheels and requirements files to install there.
    """

    job: str | None = None
    env: Sequence[str] = ()
    cluster_env: Sequence[str] = ()
    shared: Sequence[str] = ()
    force: Sequence[str] = ()
    until: str | None = None
    date: str | None = None
    stop_wait_s: int = 60
    python: str = "python"
    retry_failed: bool = False
    recompute: bool = False
    include: Sequence[str] = ()
    pip: Sequence[str] = ()


def prepare(
    config: JobConfig, folder: Path, options: SubmitOptions, parts: Mapping[str, JobConfig] | None = None
) -> tuple[Package, Request]:
    """Pack a job, with the configurations that a study is made of, into an empty folder.

    Raises:
        ConfigError, DataError: see `pack`; an unknown job, or an option that it lacks; a variable that cannot be
            sent.
    """
    own = kind_of(config).script
    options = replace(options, job=options.job or own)
    days: list[str] = []
    if isinstance(config, RefreshConfig) and options.job == "refresh":
        # The day is settled here: its data is sent, and a job that starts after midnight is still for it.
        options = replace(options, date=checked_date(options.date))
        earlier = config.refresh.catch_up_days if config.refresh.missing == "keep" else 0
        days = [str(date.fromisoformat(str(options.date)) - timedelta(back)) for back in range(earlier + 1)]
    passed_on = _passed_on(options, own)
    options, unsent = _with_variables(config, parts or {}, options)
    env = _environment(options) | {LOG_DIR: log_dir(config.runs_dir, config.name)}
    package = pack(config, folder, options.shared, parts, include=options.include, pip=options.pip, days=days)
    package = replace(package, doubts=(*package.doubts, *unsent))
    command = shlex.join([*_command(options, package), *passed_on])
    digest = hashlib.sha256(" ".join([package.digest, command, *package.requirements]).encode()).hexdigest()[
        :12
    ]
    request = Request(
        key=f"{config.name}-{digest}",
        entrypoint=command,
        working_dir=str(folder),
        env=env,
        name=config.name,
        root=str(as_place(package.config.runs_dir) / config.name),
        pip=package.requirements,
        sealed=tuple(options.env),
    )
    return package, request


def secret_variables(*configs: JobConfig) -> dict[str, str]:
    """The environment variables that settings such as `token_env` name, each with its setting."""
    found = (each for config in configs for each in walk(config))
    return {
        value: dotted(keys)
        for keys, value in found
        if str(keys[-1]).endswith("_env") and isinstance(value, str)
    }


def _with_variables(
    config: JobConfig, parts: Mapping[str, JobConfig], options: SubmitOptions
) -> tuple[SubmitOptions, list[str]]:
    """Adds the variables of `notify` to the sealed ones: a job that lacks them could not report that it does.

    Returns:
        The options, and warnings about variables that stay behind.
    """
    sealed, warnings = list(options.env), []
    notifying = config.notify.variables if config.notify else ()
    for name, setting in secret_variables(config, *parts.values()).items():
        if name in (*options.env, *options.cluster_env):
            continue
        if name in notifying and os.environ.get(name) and find_token():
            sealed.append(name)
        elif name in notifying or os.environ.get(name):
            how = f"To send it: --env {name}" if os.environ.get(name) else "It is not set in this shell"
            warnings.append(
                f"{setting} names the variable {name}, which is not sent. {how}. If the cluster's nodes have "
                f"it: --cluster-env {name}."
            )
    return replace(options, env=sealed), warnings


def _command(options: SubmitOptions, package: Package) -> list[str]:
    script = f"jobs/{options.job}.py"
    # Ray installs requirements into a copy of its own environment, and puts that copy first on the PATH.
    python = "python" if package.requirements else options.python
    if (package.folder / script).exists():
        return [python, script, "config.yaml"]
    # rayflow was installed from a wheel, which has no `jobs`
    return [python, "-m", "rayflow", *JOBS[options.job or ""], "config.yaml"]


def _fits(job: str, own: str) -> bool:
    """Whether a job takes the configurations that the job `own` is for; a run's evaluation is a part of the run."""
    return JOBS[job][0] == JOBS[own][0] or (job == "evaluate" and own == "pipeline")


def _passed_on(options: SubmitOptions, own: str) -> list[str]:
    """Options of the job's own command.

    Raises:
        ConfigError: there is no such job, it is for another kind of configuration than the job `own`, or its command
            has no such option.
    """
    if options.job not in JOBS:
        raise ConfigError(f"Unknown job '{options.job}'. Known: {', '.join(JOBS)}.")
    if not _fits(options.job, own):
        fitting = ", ".join(job for job in JOBS if _fits(job, own))
        raise ConfigError(
            f"The job '{options.job}' is for another kind of configuration; for this one: {fitting}."
        )
    if options.until and "--only" in JOBS[options.job]:
        raise ConfigError(
            f"--until: the job '{options.job}' runs a single part. Omit --until, or submit the job pipeline."
        )
    given = {"--force-stage": options.force, "--until": (options.until,), "--date": (options.date,)}
    words: list[tuple[str, ...]] = [(name, each) for name, values in given.items() for each in values if each]
    words += [("--retry-failed",)] if options.retry_failed else []
    words += [("--recompute",)] if options.recompute else []
    command = JOBS[options.job][0]
    takes = next(kind.takes for kind in JOB_KINDS if kind.command.startswith(command))
    for name, *_ in words:
        if name not in takes:
            raise ConfigError(
                f"{name}: the job '{options.job}' is `rayflow {command}`, which has no such option (forwarded "
                f"options that it takes: {', '.join(takes) or 'none'}). Omit it."
            )
    return [word for pair in words for word in pair]


def _environment(options: SubmitOptions) -> dict[str, str]:
    """The job's variables. The job server keeps and shows them, so secrets are sealed."""
    for name in (*options.env, *options.cluster_env):
        if not re.fullmatch(r"[A-Za-z_]\w*", name):
            raise ConfigError(
                f"'{name.partition('=')[0]}...' is not the name of an environment variable. Give the name "
                "alone; its value is taken from this shell (--env) or from the cluster's nodes (--cluster-env)."
            )
    env = {SUBMITTED: "1", "RAY_JOB_STOP_WAIT_TIME_S": str(options.stop_wait_s)}
    if hosts := os.environ.get(TRUSTED_HOSTS):  # for the job's own requests, such as to a judge
        env[TRUSTED_HOSTS] = hosts
    if options.cluster_env:
        env[REQUIRED] = ",".join(options.cluster_env)
    if options.env:
        token = find_token()
        if token is None:
            raise ConfigError(
                f"--env {options.env[0]}: a cluster without a token would keep and show the value to everyone "
                "who can reach it. Turn token authentication on (RAY_AUTH_MODE=token), or set the variable on "
                f"its nodes and use --cluster-env {options.env[0]}."
            )
        env[SEALED] = seal(options.env, token)
    return env
