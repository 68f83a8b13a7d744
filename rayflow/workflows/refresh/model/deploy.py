"""The deploy hook: a command that runs at least once after every change of the model in service.

`deploy.json` holds the hook of the last night's configuration, so that a rollback can run it, and the last change of
the pointer for which it succeeded. The hook is due for as long as the pointer has a later change.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from typing import IO

from rayflow.config.refresh import PromoteOptions
from rayflow.core.events import inform
from rayflow.errors import ConfigError, RayflowError
from rayflow.models.downcast import default_dtype
from rayflow.redaction import hide
from rayflow.results.export.fixed_path import offered_model
from rayflow.results.rated_models import raters_objection
from rayflow.storage.files import read_json, write_json
from rayflow.storage.versions import Format
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.model.serving import Pointer

FORMAT = Format("the state of a deploy hook", 1)
_FILE = "deploy.json"
_OUTPUT_BYTES = 4000
_GRACE_SECONDS = 5


class DeployError(RayflowError):
    """The deploy hook failed. The pointer has changed, and the server may still have the model before."""


@dataclass(frozen=True)
class Deployment:
    """The content of `deploy.json`.

    Attributes:
        command: the hook's program and arguments; empty without a hook.
        directory: where the last night ran, and the hook runs.
        change, version: of the pointer when the hook last succeeded.
    """

    command: tuple[str, ...] = ()
    directory: str = ""
    timeout_seconds: float = 0.0
    change: int = 0
    version: int | None = None

    def is_due(self, pointer: Pointer) -> bool:
        """Whether the hook has yet to succeed for the model in service."""
        return bool(self.command) and self.change != pointer.change

    def configured(self, options: PromoteOptions) -> Deployment:
        """With the hook of a configuration."""
        hook = options.deploy
        command = ("/bin/sh", "-c", hook) if isinstance(hook, str) else hook or ()
        directory = os.getcwd() if command else ""
        return replace(
            self, command=command, directory=directory, timeout_seconds=options.deploy_timeout_seconds
        )


def read_deployment(folder: RefreshFolder) -> Deployment:
    """What is known of the hook; nothing before a night has run with `refresh.promote`."""
    path = folder.root / _FILE
    if not path.is_file():
        return Deployment()
    data = FORMAT.checked(read_json(path), path)
    del data["format"]
    return Deployment(**data | {"command": tuple(data["command"])})


def store_deployment(folder: RefreshFolder, deployment: Deployment) -> None:
    """Replace `deploy.json`; call under the serving lock."""
    write_json(folder.root / _FILE, asdict(deployment) | {"format": FORMAT.number})


def check_hook(options: PromoteOptions) -> None:
    """Refuse a program that cannot be run, before a night's work.

    Raises:
        ConfigError: it is not found.
    """
    if isinstance(options.deploy, tuple) and shutil.which(options.deploy[0]) is None:
        raise ConfigError(
            f"refresh.promote.deploy: '{options.deploy[0]}' is not an executable file here, nor on PATH. Correct the "
            "path, or run chmod +x on it."
        )


def deploy(folder: RefreshFolder, pointer: Pointer) -> None:
    """Run the hook for the model in service, and record its success; call under the serving lock.

    Raises:
        DeployError: it could not be started, ended with another exit code than 0, or timed out.
    """
    if objection := raters_objection(pointer.model):
        raise DeployError(f"Model {pointer.version} is not deployed. {objection}")
    hook = read_deployment(folder)
    # Until it succeeds the hook is due, also if it is run again by hand and breaks off halfway.
    store_deployment(folder, replace(hook, change=-1))
    inform(f"Deploying model {pointer.version}: {' '.join(hook.command)}")
    variables = {
        "RAYFLOW_MODEL": pointer.exported,
        "RAYFLOW_MODEL_VERSION": str(pointer.version),
        "RAYFLOW_MODEL_DTYPE": default_dtype(pointer.model),
        "RAYFLOW_BASE_MODEL": pointer.base_model or "",
        "RAYFLOW_PREVIOUS_MODEL": offered_model(pointer.previous_model) if pointer.previous_model else "",
        "RAYFLOW_CHANGED_BY": pointer.by,
        "RAYFLOW_TABLE": str(folder.root),
    }
    # A file, not a pipe: a server that the hook leaves running would keep a pipe open.
    with tempfile.TemporaryFile() as output:
        problem = _run(hook, variables, output)
        output.seek(max(0, os.fstat(output.fileno()).st_size - _OUTPUT_BYTES))
        said = hide(output.read(_OUTPUT_BYTES).decode(errors="replace")).strip()
    if said:
        inform(said)
    if problem:
        last = f" ({said.splitlines()[-1][:300]})" if said else ""
        raise DeployError(
            f"serving.json names model {pointer.version}, but the deploy hook {problem}{last}. The next refresh "
            f"runs it again, and so does `rayflow table {folder.root} --deploy`."
        )
    store_deployment(folder, replace(hook, change=pointer.change, version=pointer.version))


def _run(hook: Deployment, variables: dict[str, str], output: IO[bytes]) -> str:
    """What went wrong, as a phrase; "" if nothing did."""
    try:
        process = subprocess.Popen(
            hook.command,
            cwd=hook.directory if os.path.isdir(hook.directory) else None,
            env=os.environ | variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    except OSError as error:
        return f"could not be started: {error.strerror}"
    try:
        code = process.wait(hook.timeout_seconds)
    except subprocess.TimeoutExpired:
        _end(process)
        return f"did not finish within {hook.timeout_seconds:g} s (refresh.promote.deploy_timeout_seconds)"
    except BaseException:
        _end(process)
        raise
    return f"ended with exit code {code}" if code else ""


def _end(process: subprocess.Popen[bytes]) -> None:
    """End the hook with its children."""
    with suppress(ProcessLookupError, subprocess.TimeoutExpired):
        os.killpg(process.pid, signal.SIGTERM)
        process.wait(_GRACE_SECONDS)
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
