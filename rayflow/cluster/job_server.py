"""Jobs on a Ray cluster, through its job server: submit once, list, follow, cancel.

A submission id names what is submitted, by content, and the try: `<name>-<digest>-<number>`. So the same job
submitted twice is found rather than started twice, and a finished or failed one can be submitted again.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from typing import Any

os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")

from rayflow.errors import JobError
from rayflow.runtime.cleartext import cleartext_objection
from rayflow.runtime.secrets import MODE, find_token

_LOST_AFTER_S = 300.0
_POLL_S = 2.0
_TAIL_S = 600.0
_CONNECT_S, _ANSWER_S = 10.0, 120.0
_PIP_TIMEOUT_S = 1800
"""Ray's own ten minutes are few for copying an environment with CUDA's libraries, which it does before pip runs."""
_CHATTY_LOGGERS = ("ray.dashboard.modules.dashboard_sdk", "ray._private.runtime_env.packaging")

RAY_VERSIONS = [(2, minor) for minor in range(60, 62)]
"""As in pyproject.toml."""
DEFAULT_ADDRESS = "http://127.0.0.1:8265"
ROOT = "rayflow_root"
NAME = "rayflow_name"
FINISHED = frozenset({"SUCCEEDED", "FAILED", "STOPPED"})
STOPPED_EXIT = 143
"""What --wait ends with for a job that was cancelled: the code of a process that SIGTERM ended."""


class UnknownJobError(JobError):
    """The job server answers and does not know the job. After a restart of the head it knows none."""


class JobServer:
    """The job server of one cluster.

    Args:
        address: its URL; None takes RAY_API_SERVER_ADDRESS, or the port 8265 of this machine.

    Raises:
        JobError: nothing answers there, it refuses the token, or the token would travel unencrypted.
    """

    def __init__(self, address: str | None = None) -> None:
        self.address = url_of(address)
        if find_token() is not None:
            if objection := cleartext_objection(self.address):
                raise JobError(objection)
            os.environ.setdefault(MODE, "token")  # before Ray is imported, which reads it once
        with _answers(self.address), _only_address():
            self._client = _client(self.address)

    def submit(self, request: Request) -> tuple[Job, bool]:
        """Start the job, unless it is running already.

        Returns:
            The job, and whether it was started now.

        Raises:
            JobError: another job works in the same folder, the server refuses this one, or its Ray does not fit.
        """
        jobs = self.jobs()
        if (running := running_job(jobs, request)) is not None:
            return running, False
        numbers = [number_of(job.id, request.key) for job in jobs]
        identity = f"{request.key}-{max(numbers, default=0) + 1}"
        try:
            with _answers(self.address), _without_info_lines():
                self._client.submit_job(
                    entrypoint=request.entrypoint,
                    submission_id=identity,
                    runtime_env=request.runtime_env,
                    metadata={NAME: request.name, ROOT: request.root},
                )
        except JobError:  # perhaps somebody else was first with the same job
            if (running := running_job(self.jobs(), request)) is not None:
                return running, False
            raise
        return self.job(identity), True

    def jobs(self) -> list[Job]:
        """All submitted jobs, the newest first."""
        with _answers(self.address):
            found = [job_of(each) for each in self._client.list_jobs() if each.submission_id]
        return sorted(found, key=lambda job: job.started or 0, reverse=True)

    def job(self, identity: str) -> Job:
        """One job by its submission id, or the newest by its run's name.

        Raises:
            UnknownJobError: there is none.
        """
        jobs = self.jobs()
        match = [job for job in jobs if job.id == identity] or [job for job in jobs if job.name == identity]
        if not match:
            raise UnknownJobError(
                f"No job '{identity}' at {self.address}: neither a submission id nor a run's name. List them with "
                "`rayflow jobs`. A restarted head has forgotten its jobs: submit the job again to resume it. "
                "`rayflow jobs --runs-dir DIRECTORY` lists the stored runs."
            )
        return match[0]

    def logs(self, identity: str) -> str:
        """Everything that the job has printed so far."""
        with _answers(self.address):
            return self._client.get_job_logs(identity)

    def follow(self, identity: str, write: Callable[[str], None]) -> Job:
        """Hand on what the job prints, until it is finished; the connection may be lost meanwhile.

        Raises:
            JobError: the server did not answer for five minutes.
        """
        from aiohttp import ClientError

        shown = 0

        async def tail() -> None:
            nonlocal shown
            seen = 0
            async for text in self._client.tail_job_logs(identity):
                new = text[max(0, shown - seen) :]  # a new connection begins with the log's beginning
                seen += len(text)
                if new:
                    write(new)
                    shown = max(shown, seen)

        for _ in self._until_finished(identity):
            # A connection whose other end is gone says nothing for ever: a new one goes on where it ended.
            with contextlib.suppress(OSError, RuntimeError, ClientError):
                asyncio.run(asyncio.wait_for(tail(), _TAIL_S))
        write(self.logs(identity)[shown:])
        return self.job(identity)

    def wait(self, identity: str, timeout: float | None = None) -> Job:
        """Return when the job is finished.

        Raises:
            JobError: the server did not answer for five minutes, or no longer knows the job.
            TimeoutError: `timeout` seconds have passed; the job goes on.
        """
        began = time.monotonic()
        for _ in self._until_finished(identity):
            if timeout is not None and time.monotonic() - began >= timeout:
                raise TimeoutError(f"Job {identity} has not finished after {timeout:g} s. It keeps running.")
        return self.job(identity)

    def cancel(self, identity: str) -> Job:
        """Ask the job to end, and wait until it has: it gets SIGTERM, and later SIGKILL."""
        with _answers(self.address):
            self._client.stop_job(identity)
        return self.wait(identity)

    def link(self, identity: str) -> str:
        """The job's page on the dashboard."""
        return f"{self.address}/#/jobs/{identity}"

    def _until_finished(self, identity: str) -> Iterator[None]:
        heard = time.monotonic()
        while True:
            try:
                if self.job(identity).finished:
                    return
                heard = time.monotonic()
            except UnknownJobError:
                raise
            except JobError:
                if time.monotonic() - heard > _LOST_AFTER_S:
                    raise
            yield
            time.sleep(_POLL_S)


def _client(address: str) -> Any:
    """Ray's client, which would wait for ever for a server that takes a request and never answers."""
    from ray.job_submission import JobSubmissionClient

    class Client(JobSubmissionClient):
        def _do_request(self, *args: Any, **kwargs: Any) -> Any:
            return super()._do_request(*args, **{"timeout": (_CONNECT_S, _ANSWER_S), **kwargs})

        def submit_job(self, **arguments: Any) -> str:
            response = self._do_request("GET", "/api/version")
            response.raise_for_status()
            check_ray_version(str(response.json().get("ray_version", "")), address)
            return super().submit_job(**arguments)

    return Client(address)


def check_ray_version(version: str, address: str) -> None:
    """A job runs on the cluster's Ray, whatever its environment installs. An old one would fail only at training.

    Raises:
        JobError: the version is outside `RAY_VERSIONS`.
    """
    release = re.match(r"(\d+)\.(\d+)", version)
    if release is None or "dev" in version:  # nightly builds are all called 3.0.0.dev0
        return
    if (int(release[1]), int(release[2])) not in RAY_VERSIONS:
        first, last = ("{}.{}".format(*each) for each in (RAY_VERSIONS[0], RAY_VERSIONS[-1]))
        raise JobError(
            f"The cluster at {address} runs Ray {version}, and rayflow needs {first} to {last}. Start the cluster "
            "from an image with one of these versions."
        )


@contextlib.contextmanager
def _answers(address: str) -> Iterator[None]:
    """What can go wrong with a request, as a sentence.

    Raises:
        JobError: with what to do.
    """
    import requests
    from ray.exceptions import AuthenticationError

    try:
        yield
    except AuthenticationError:
        told = "did not accept the token of this machine" if find_token() else "requires a token"
        raise JobError(
            f"The job server at {address} {told}. Set RAY_AUTH_TOKEN to the cluster's token, or put it into "
            "~/.ray/auth_token with mode 0600 (`ray get-auth-token` prints it on a cluster node)."
        ) from None
    except (ConnectionError, requests.ConnectionError, requests.Timeout):
        raise JobError(
            f"No job server responds at {address}. Is the cluster running, with ray[default] installed, and is "
            "this the address of its dashboard? From outside, forward the port: ssh -L 8265:127.0.0.1:8265 "
            "HEAD, or kubectl port-forward."
        ) from None
    except (RuntimeError, requests.RequestException) as error:
        raise JobError(
            f"The job server at {address} rejected the request: {_last_line(str(error))}"
        ) from None


@contextlib.contextmanager
def _without_info_lines() -> Iterator[None]:
    """Ray's client logs every step of an upload to the terminal."""
    with contextlib.ExitStack() as restore:
        for logger in map(logging.getLogger, _CHATTY_LOGGERS):
            restore.callback(logger.setLevel, logger.level)
            logger.setLevel(logging.WARNING)
        yield


def _last_line(text: str) -> str:
    lines = [line for line in text.strip().splitlines() if line.strip()]
    return lines[-1][:500] if lines else "no reason given"


@contextlib.contextmanager
def _only_address() -> Iterator[None]:
    """Ray lets these variables win over an address that was asked for; here the person's word counts."""
    hidden = {
        name: os.environ.pop(name) for name in ("RAY_API_SERVER_ADDRESS", "RAY_ADDRESS") if name in os.environ
    }
    try:
        yield
    finally:
        os.environ.update(hidden)


@dataclass(frozen=True)
class Job:
    """A job as its server tells of it, without its environment.

    Attributes:
        id: submission id.
        state: PENDING, RUNNING, SUCCEEDED, FAILED or STOPPED.
        name, root: the run's name and folder; empty for a job that is not rayflow's.
        message: the server's own words, with the end of the log if it failed.
        started, ended: Unix times, or None.
        exit_code: of the entry point, or None.
        lost: it failed because the process that Ray runs it in has died, as with a lost head.
    """

    id: str
    state: str
    name: str
    root: str
    message: str
    started: float | None
    ended: float | None
    exit_code: int | None
    lost: bool = False

    def as_dict(self) -> dict[str, object]:
        """What `--json` prints."""
        names = ("id", "state", "name", "root", "started", "ended", "exit_code")
        return {name: value for name, value in asdict(self).items() if name in names}

    @property
    def finished(self) -> bool:
        """Whether nothing will change any more."""
        return self.state in FINISHED

    @property
    def exit_status(self) -> int:
        """What a command that waits for it ends with: 0, the job's own code, or 143 if it was stopped."""
        if self.state == "SUCCEEDED":
            return 0
        return STOPPED_EXIT if self.state == "STOPPED" else self.exit_code or 1


@dataclass(frozen=True)
class Request:
    """What is submitted.

    Attributes:
        key: names the content; the submission id begins with it.
        entrypoint: the command.
        working_dir: folder to send.
        env: plain variables of the job. They are kept and shown by the job server, so no secret is among them.
        name, root: of the run.
        pip: the lines of a requirements file.
        sealed: the names of the secrets that travel encrypted in `env`.
    """

    key: str
    entrypoint: str
    working_dir: str
    env: dict[str, str]
    name: str
    root: str
    pip: tuple[str, ...] = ()
    sealed: tuple[str, ...] = ()

    @property
    def runtime_env(self) -> dict[str, Any]:
        """In Ray's form."""
        packages = {"pip": list(self.pip), "config": {"setup_timeout_seconds": _PIP_TIMEOUT_S}}
        return {"working_dir": self.working_dir, "env_vars": self.env, **(packages if self.pip else {})}


def running_job(jobs: list[Job], request: Request) -> Job | None:
    """The same job if it is under way.

    Raises:
        JobError: another job works in the same folder.
    """
    for job in jobs:
        if job.finished:
            continue
        if number_of(job.id, request.key):
            return job
        if job.root and job.root == request.root:
            raise JobError(
                f"Job {job.id} is running in {job.root} with a different configuration or code. Wait for it, "
                f"cancel it (rayflow cancel {job.id}), or give this run another name (--name)."
            )
    return None


def number_of(identity: str, key: str) -> int:
    """Which try of the job `key` this id is; 0 if it is another job's."""
    match = re.fullmatch(re.escape(key) + r"-(\d+)", identity)
    return int(match[1]) if match else 0


def job_of(details: Any) -> Job:
    metadata = details.metadata or {}
    return Job(
        id=details.submission_id,
        state=details.status.value,
        name=metadata.get(NAME, ""),
        root=metadata.get(ROOT, ""),
        message=details.message or "",
        started=details.start_time / 1000 if details.start_time else None,
        ended=details.end_time / 1000 if details.end_time else None,
        exit_code=details.driver_exit_code,
        lost=details.error_type == "JOB_SUPERVISOR_ACTOR_DIED",
    )


def url_of(address: str | None) -> str:
    """The job server's URL, from what a person gave or the environment says.

    Raises:
        JobError: it is not an http address.
    """
    given = address or os.environ.get("RAY_API_SERVER_ADDRESS") or DEFAULT_ADDRESS
    url = given if "://" in given else f"http://{given}"
    if not re.match(r"https?://[^/\s]+", url):
        raise JobError(
            f"'{given}' is not the address of a job server. Use the address of the Ray dashboard, such as "
            f"{DEFAULT_ADDRESS}."
        )
    return url.rstrip("/")
