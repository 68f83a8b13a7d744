"""The engine's side of `fork_server`: start it, and talk to one episode's process without blocking the others."""

from __future__ import annotations

import asyncio
import json
import os
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

import psutil

from rayflow.environments.episode import Ending
from rayflow.environments.options import EnvironmentOptions
from rayflow.errors import ConfigError, StageError
from rayflow.runtime.worker_process import MAX_REPLY_BYTES, WorkerCallError, WorkerProcess, WorkerTargetError

_DESCRIBE_SECONDS = 600.0


class EnvironmentCodeError(Exception):
    """The user's code outside a tool has raised an exception."""


class ProcessLostError(Exception):
    """An episode's process has hung or ended."""

    def __init__(self, message: str, ending: Ending) -> None:
        super().__init__(message)
        self.ending = ending


@dataclass(frozen=True)
class Description:
    """See `UserTools.describe`."""

    schemas: dict[str, list[dict[str, Any]]]
    has_reward: bool


@dataclass
class EpisodeProcess:
    """The methods of `UserTools` in one episode's process."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    timeout_s: float
    is_busy: bool = False

    async def ask(self, method: str, *arguments: Any) -> Any:
        """Raises `EnvironmentCodeError` or `ProcessLostError`."""
        self.writer.write(json.dumps([method, *arguments]).encode() + b"\n")
        return await self.reply()

    async def reply(self) -> Any:
        """The value of the next message."""
        self.is_busy = True
        try:
            async with asyncio.timeout(self.timeout_s):
                reply = json.loads(await self.reader.readline())
        except TimeoutError:
            raise ProcessLostError(
                f"did not return within environment.timeout_s={self.timeout_s:g}", "timeout"
            ) from None
        except (ValueError, ConnectionError):
            raise ProcessLostError("ended its process", "crash") from None
        self.is_busy = False
        if "error" in reply:
            raise EnvironmentCodeError(reply["error"])
        return reply["value"]


class ToolHost:
    """One worker's fork server, which starts at its first use. It must be used from one event loop."""

    def __init__(self, options: EnvironmentOptions) -> None:
        self.options = options
        # A fixed hash seed gives a tool's sets the same order on every worker.
        variables = {"PYTHONHASHSEED": "0", **os.environ}
        self._worker = WorkerProcess("rayflow.environments.fork_server:start", environment=variables)
        self._directory = tempfile.TemporaryDirectory(prefix="rayflow-tools-")  # only its owner may enter
        self._path = os.path.join(self._directory.name, "socket")
        self._slots = asyncio.Semaphore(options.max_concurrent)
        self._started: asyncio.Future[Description] | None = None

    async def description(self) -> Description:
        """Start the server unless it runs.

        Raises:
            ConfigError: the tools cannot be imported or described.
        """
        self._started = self._started or asyncio.ensure_future(self._start())
        return await asyncio.shield(self._started)

    async def _start(self) -> Description:
        options, gib = self.options, self.options.max_memory_gib
        settings = options.tools, options.factory, options.max_output_chars, gib and int(gib * 2**30)
        try:
            await asyncio.to_thread(self._worker.call, self._path, *settings)
            async with self.process() as process:
                process.timeout_s = _DESCRIBE_SECONDS
                return Description(**await process.ask("describe"))
        except WorkerTargetError as error:
            raise ConfigError(error.message) from None
        except (WorkerCallError, ProcessLostError, EnvironmentCodeError) as error:
            raise ConfigError(f"The environment could not be set up: {error}") from None

    @asynccontextmanager
    async def process(self) -> AsyncIterator[EpisodeProcess]:
        """A new process, after `description`. One that is still busy at the end is killed, with what it has started."""
        async with self._slots:
            try:
                reader, writer = await asyncio.open_unix_connection(self._path, limit=MAX_REPLY_BYTES)
                process = EpisodeProcess(reader, writer, _DESCRIBE_SECONDS)
                child = psutil.Process(await process.reply())
            except (OSError, ProcessLostError, psutil.Error) as error:
                raise StageError(
                    f"No process could be started for an episode: {error}. If this machine lacks memory or open files, "
                    "lower environment.max_concurrent. Run again to resume."
                ) from None
            process.timeout_s = self.options.timeout_s
            try:
                yield process
            finally:
                if process.is_busy:
                    _kill(child)
                writer.close()

    def close(self) -> None:
        """End the server and every episode's process."""
        self._worker.close()
        self._directory.cleanup()


def _kill(process: psutil.Process) -> None:
    with suppress(psutil.Error):
        for each in (process, *process.children(recursive=True)):
            with suppress(psutil.Error):
                each.kill()
