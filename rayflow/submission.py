"""`rayflow.submit`: send a job to a Ray cluster, and get a handle to it. `rayflow submit` is made of the same calls.

Everything heavy is imported where it is used, because `import rayflow` loads this module.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rayflow.errors import ConfigError, JobError

if TYPE_CHECKING:
    from rayflow.api import Overrides
    from rayflow.cluster.job_server import Job, JobServer, Request
    from rayflow.cluster.package import Package
    from rayflow.cluster.submit import SubmitOptions
    from rayflow.config import JobConfig

Configuration = str | os.PathLike[str] | Mapping[str, Any]
Several = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]


def submit(
    config: Configuration,
    overrides: Overrides = (),
    *,
    address: str | None = None,
    name: str | None = None,
    job: str | None = None,
    include: Several = (),
    pip: Several = (),
    env: Several = (),
    cluster_env: Several = (),
    shared: Several = (),
    force: Several = (),
    retry_failed: bool = False,
    recompute: bool = False,
    until: str | None = None,
    date: str | None = None,
    stop_wait: int = 60,
    python: str = "python",
) -> SubmittedJob:
    """Send a run, a refresh, an evaluation, a reward model's training or a study to a Ray cluster, and return at once.

    The same job is not started twice: while it is under way, this returns its handle. A job that has ended resumes from
    what is stored. Warnings about what stays behind go to standard error.

    Args:
        config: a YAML file, or its settings as a dictionary (not for a study).
        overrides: settings to change, by their dotted paths.
        address: the cluster's dashboard; None takes RAY_API_SERVER_ADDRESS, or port 8265 of this machine.
        name: of the run, in place of the configuration's.
        job: one part of a run, such as "score"; None is the whole job.
        include: further files, directories and glob patterns to send.
        pip: requirements, wheels and requirements files to install on the cluster.
        env: names of this process's environment variables to send, encrypted with the cluster's token.
        cluster_env: names of variables that the cluster's machines must have.
        shared: directories that the cluster sees under the same path; data in them is not sent.
        force, retry_failed, until: as in `rayflow.run`.
        date, recompute: the day of a refresh (None: today in UTC), and whether a finished day is computed again.
        stop_wait: seconds that a cancelled job gets to end by itself.
        python: the interpreter on the cluster.

    Raises:
        ConfigError, DataError: the configuration or a file cannot be used or sent.
        JobError: the job server does not answer or refuses, the token would travel unencrypted, or another job works
            in the run's directory.
    """
    from rayflow.cluster.submit import SubmitOptions

    options = SubmitOptions(
        job=job,
        include=_texts(include),
        pip=_texts(pip),
        env=_texts(env),
        cluster_env=_texts(cluster_env),
        shared=_texts(shared),
        force=_texts(force),
        retry_failed=retry_failed,
        recompute=recompute,
        until=until,
        date=None if date is None else str(date),
        stop_wait_s=stop_wait,
        python=python,
    )
    return Submission.load(config, overrides, name, options).send(address)


def _texts(given: Several) -> tuple[str, ...]:
    if isinstance(given, Mapping):
        raise ConfigError(
            "Give a list of names, not a dictionary: the values of variables are read from os.environ."
        )
    return tuple(os.fspath(each) for each in ([given] if isinstance(given, str | os.PathLike) else given))


@dataclass
class SubmittedJob:
    """A job on a cluster. Every method asks the cluster's job server, and raises `JobError` if it does not answer.

    Attributes:
        id: the submission id, as `rayflow status`, `logs` and `cancel` take it.
        root: the run's directory on the cluster's storage, for `rayflow.open`.
        is_new: False if the same job was under way already.
        not_sent: data and packages that the cluster must have itself.
    """

    id: str
    root: str
    is_new: bool
    not_sent: tuple[str, ...] = field(repr=False)
    _server: JobServer = field(repr=False)
    _submission: Submission | None = field(repr=False, default=None)

    @property
    def address(self) -> str:
        """The URL of the cluster's dashboard."""
        return self._server.address

    @property
    def link(self) -> str:
        """The job's page on the dashboard."""
        return self._server.link(self.id)

    def status(self) -> Job:
        """The job now: `state` (PENDING, RUNNING, SUCCEEDED, FAILED, STOPPED), `finished`, `exit_code`, `message`."""
        return self._server.job(self.id)

    def logs(self) -> str:
        """Everything that the job has printed so far."""
        return self._server.logs(self.id)

    def cancel(self) -> Job:
        """End the job, and return when it has ended. What it has finished stays."""
        job = self.status()
        return job if job.finished else self._server.cancel(self.id)

    def wait(self, timeout: float | None = None, *, follow: bool = False, max_resubmits: int = 0) -> Job:
        """Return the job when it has ended, well or not; its `exit_status` is the command's exit code.

        Args:
            timeout: seconds; not with `follow`.
            follow: print the job's output meanwhile.
            max_resubmits: how often the job is submitted again when a restarted head has lost it. `id` may change.

        Raises:
            TimeoutError: the job has not ended in time, and keeps running.
            JobError: the server did not answer for five minutes, or has lost the job.
        """
        from rayflow.cluster.job_server import UnknownJobError
        from rayflow.runtime.threads import event_loop_hidden

        if follow and timeout is not None:
            raise ConfigError("wait takes a timeout or follow, not both.")
        while True:
            try:
                with event_loop_hidden():  # a notebook's
                    job = (
                        self._server.follow(self.id, _echo) if follow else self._server.wait(self.id, timeout)
                    )
                if not job.lost or max_resubmits <= 0:
                    return job
            except UnknownJobError:
                if max_resubmits <= 0:
                    raise JobError(
                        f"The cluster at {self.address} has lost job {self.id}: its head was restarted. Submit "
                        "the job again to resume it; --max-resubmits does that automatically."
                    ) from None
            max_resubmits -= 1
            self._resubmit()

    def _resubmit(self) -> None:
        assert self._submission is not None
        print(f"The cluster has lost job {self.id}; submitting it again.", file=sys.stderr)
        with self._submission.packed() as (_, request):
            if not self.id.startswith(f"{request.key}-"):
                raise JobError(
                    f"The code or the data of job {self.id} has changed since. Submit it yourself."
                )
            self.id = self._server.submit(request)[0].id


def _echo(text: str) -> None:
    print(text, end="", flush=True)


@dataclass(frozen=True)
class Submission:
    """A checked job that can be packed and sent.

    Attributes:
        config, options: what is run, and how.
        parts: the configurations that a study is made of.
    """

    config: JobConfig
    parts: Mapping[str, JobConfig]
    options: SubmitOptions

    @classmethod
    def load(
        cls, config: Configuration, overrides: Overrides, name: str | None, options: SubmitOptions
    ) -> Submission:
        """Read and check a configuration of any kind of job.

        Raises:
            ConfigError: it cannot be used, or does not fit the options.
        """
        from rayflow.config import as_override
        from rayflow.config.load import as_overrides
        from rayflow.config.refresh import RefreshConfig, checked_date
        from rayflow.core.registry import look_in_current_folder

        look_in_current_folder()
        checked, parts = _load(
            config, [*as_overrides(overrides), *([as_override("name", name)] if name else [])]
        )
        _check_part(checked, options)
        if isinstance(checked, RefreshConfig):  # a job that is submitted again after midnight keeps its day
            options = replace(options, date=checked_date(options.date))
        return cls(checked, parts, options)

    @contextmanager
    def packed(self) -> Iterator[tuple[Package, Request]]:
        """The job in a temporary directory, and the request for it. No cluster is asked."""
        from rayflow.cluster.submit import prepare

        with tempfile.TemporaryDirectory(prefix="rayflow-submit-") as directory:
            yield prepare(self.config, Path(directory), self.options, self.parts)

    def send(self, address: str | None) -> SubmittedJob:
        """Start the job, unless it is under way."""
        from rayflow.cluster.job_server import JobServer
        from rayflow.pipeline.runners.ray.auth import warnings_for

        with self.packed() as (package, request):
            warn(package.doubts)
            server = JobServer(address)
            warn(warnings_for(server.address))
            job, is_new = server.submit(request)
        return SubmittedJob(job.id, job.root, is_new, package.elsewhere, server, self)


def warn(texts: Sequence[str]) -> None:
    """Print warnings to standard error."""
    for text in texts:
        print(f"Warning: {text}", file=sys.stderr)


def _load(config: Configuration, overrides: list[str]) -> tuple[JobConfig, dict[str, JobConfig]]:
    from rayflow.config import load_config, schema_of
    from rayflow.config.job_kinds import kind_in
    from rayflow.config.load import load_options, plain
    from rayflow.config.study import StudyConfig
    from rayflow.study.configs import load_study

    if isinstance(config, Mapping):
        if (schema := kind_in(config).schema) is StudyConfig:
            raise ConfigError("A study names other files, so it is submitted as a file: give its path.")
        return load_options(plain(config), overrides, schema, "The configuration"), {}
    path = os.fspath(config)
    if (schema := schema_of(path)) is not StudyConfig:
        return load_config(path, overrides, schema), {}
    study = load_study(Path(path), overrides)
    return study.config, study.parts()


def _check_part(config: JobConfig, options: SubmitOptions) -> None:
    """Refuse here what `rayflow run` would refuse on the cluster, as far as it shows without the model and the data."""
    from rayflow.config import RunConfig
    from rayflow.pipeline.plan import PARTS

    part = options.until or (options.job if options.job in PARTS else None)
    if part is None or type(config) is not RunConfig:
        return
    if part not in PARTS:
        inside = [name for name, stages in PARTS.items() if part in stages]
        hint = f" The stage '{part}' belongs to the part '{inside[0]}'." if inside else ""
        raise ConfigError(f"Unknown part '{part}'. The parts of a run: {', '.join(PARTS)}.{hint}")
    samples = config.selects
    evaluates = config.prompts.evaluation or config.evaluate.benchmarks or config.rounds.num != 1
    if (part in ("sample", "score") and not samples) or (part == "evaluate" and not evaluates):
        why = f"its source is '{config.source}'" if part != "evaluate" else "it has no prompts.evaluation"
        raise ConfigError(f"This run has no part '{part}': {why}.")
