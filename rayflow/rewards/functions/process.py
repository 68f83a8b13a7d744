"""Where a rule's function runs.

A child process gives the function a main thread without an event loop, and can be killed. The child is a fresh
interpreter, unless this process has imported the function's module: a script or a notebook may have defined or changed
something there, which only a fork sees.

- From the command line or a Ray worker, the child is a new interpreter, which may load models and use CUDA.
- A fork sees the script's in-memory changes. PyTorch has one thread there.
- Instead of a fork, the function runs in this process, without a time limit, if CUDA is initialized or the module's
  globals include a thread or an executor.
- If the function's file imports `ray`, it runs in the worker's own process, so that it can reach the run's cluster.
  Its trial before sampling is skipped.

The child has the worker's environment variables and working directory. It may use signals and `asyncio.run`, and its
output goes to standard error. It restarts if the function hangs, exits, crashes or runs out of memory. A child that
has worked also restarts after three exceptions in a row. After 20 prompts in a row that time out, or fail after more
than 2 s, the worker tries its last successful prompt again. If that fails too, or if there is none, the stage stops
and can be resumed.
"""

from __future__ import annotations

import os
import re
import sys
import threading
from concurrent.futures import Executor
from types import CodeType, FunctionType
from typing import Any

from rayflow.errors import ConfigError, RewardError
from rayflow.rewards.functions import calls
from rayflow.rewards.functions.calls import SLICE_SECONDS, LoadedFunction, Request, value_of
from rayflow.rewards.functions.columns import source_file
from rayflow.runtime.forked_worker import ForkedWorker
from rayflow.runtime.worker_process import WorkerCallError, WorkerProcess, WorkerTimeoutError

MAX_ERRORS = 3
"""Errors in a row after which a process that has worked is replaced: it may have leaked GPU memory or open files."""


class FunctionTimeoutError(RewardError):
    """A call of the function exceeded `timeout_s`."""


class FunctionProcess:
    """`LoadedFunction` in a child process. A child that hangs, dies or runs out of memory is replaced."""

    def __init__(self, name: str, timeout_s: float | None, fork: bool) -> None:
        self.name, self._timeout_s, self._fork = name, timeout_s, fork
        worker = ForkedWorker if fork else WorkerProcess
        self._worker = worker(f"{calls.__name__}:serve", environment=os.environ)
        self._loaded_in: int | None = None
        self._worked_in: int | None = None
        self._num_errors = 0

    def parameters(self) -> list[tuple[str, str, bool]]:
        """Import the function, without a time limit, since its module may load a model.

        Raises:
            ConfigError: it cannot be imported.
        """
        try:
            parameters = value_of(self._worker.call(self.name, None))
        except WorkerCallError as error:
            raise ConfigError(f"reward function '{self.name}': on import its process {error}.") from None
        self._loaded_in = self._worker.pid
        return list(parameters)

    def rewards(self, request: Request) -> list[float]:
        """See `LoadedFunction.rewards`."""
        self._worker.start()
        if self._worker.pid != self._loaded_in:
            self.parameters()
        where = f"reward function '{self.name}' on prompt {request['prompt_id']}"
        seconds = None if self._timeout_s is None else self._timeout_s + SLICE_SECONDS
        try:
            reply = self._worker.call(self.name, request, wall_seconds=seconds)
        except WorkerTimeoutError:
            forked = " If it waits for threads of your script, set in_process: true." if self._fork else ""
            raise FunctionTimeoutError(
                f"{where} did not return within timeout_s={self._timeout_s:g} and was stopped.{forked}"
            ) from None
        except WorkerCallError as error:
            raise RewardError(f"{where}: its process {error}.") from None
        if "error" not in reply:
            self._worked_in, self._num_errors = self._worker.pid, 0
        elif self._worked_in == self._worker.pid:
            self._num_errors += 1
            if self._num_errors == MAX_ERRORS:
                self._worker.close()
        return list(value_of(reply))

    def close(self) -> None:
        """End the child."""
        self._worker.close()


def open_function(name: str, timeout_s: float | None, in_process: bool) -> LoadedFunction | FunctionProcess:
    """The function in the process where it will be called."""
    module_name = name.rpartition(":")[0]
    module = sys.modules.get(module_name)
    is_ours = module_name.startswith("rayflow.")
    if in_process or is_ours or uses_ray(name) or (module is not None and _breaks_in_a_fork(vars(module))):
        return LoadedFunction(name)
    return FunctionProcess(name, timeout_s, fork=module is not None)


def uses_ray(name: str) -> bool:
    """Whether a function's file imports Ray: its actors and runtime context are those of the worker's own process."""
    path = source_file(name.rpartition(":")[0])
    return path is not None and re.search(rb"(?m)^[ \t]*(import|from) ray\b", path.read_bytes()) is not None


def _breaks_in_a_fork(namespace: dict[str, Any]) -> bool:
    """A fork has neither its parent's CUDA context nor its threads."""
    torch = sys.modules.get("torch")
    if torch is not None and torch.cuda.is_initialized():
        return True
    return any(issubclass(type(each), threading.Thread | Executor) for each in list(namespace.values()))


def globals_used(name: str) -> list[object]:
    """The function and the global objects that it names, also through other functions; none if it is not imported.

    Once one of them is another object, as after a notebook's cell ran again, a fork is out of date.
    """
    module_name, _, attribute = name.partition(":")
    if (module := sys.modules.get(module_name)) is None:
        return []
    namespace, used = vars(module), {}
    waiting: list[str | CodeType] = [attribute]
    while waiting:
        each = waiting.pop()
        if isinstance(each, CodeType):
            waiting += [*each.co_names, *(inner for inner in each.co_consts if isinstance(inner, CodeType))]
        elif each in namespace and each not in used:
            used[each] = value = namespace[each]
            if isinstance(value, FunctionType) and value.__globals__ is namespace:
                waiting.append(value.__code__)
    return list(used.values())
