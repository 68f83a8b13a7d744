"""Ends a run in which nothing is finished any more.

A reward can hang, and a lost machine can leave Ray waiting for resources that will not come back. Nobody sees that at
night, so a step that gets no token, row or training step done for `compute.stall_minutes` is ended with an error that
says so; what was finished is kept, and running again goes on.
"""

from __future__ import annotations

import contextlib
import faulthandler
import itertools
import threading
import time
import warnings
from collections.abc import Callable, Hashable, Iterator, Sequence
from pathlib import Path

from rayflow.errors import STORAGE_ERRORS, StageError
from rayflow.pipeline.progress.workers import HEARTBEATS
from rayflow.pipeline.stages.base import ShardWorker
from rayflow.runtime.activity import COUNTERS
from rayflow.runtime.signals import interrupt_main_thread
from rayflow.storage.log_file import LogFile
from rayflow.storage.paths import Place

AppendState = Callable[[Path], None]

_POLL_S = 30.0
_APPEND_S = 20.0


@contextlib.contextmanager
def stall_watch(
    minutes: float,
    progress: Callable[[], Hashable],
    state: Callable[[], str],
    logs: Place,
    append: AppendState | None = None,
) -> Iterator[None]:
    """End the block when it makes no progress.

    Args:
        minutes: without progress, after which it is ended; 0 never ends it.
        progress: changes whenever something was finished.
        state: what is being done, in a first line for the error, and how far it is, for the file.
        logs: folder for the state that is written down.
        append: adds the executor's own state to that file. It may hang.

    Raises:
        StageError: nothing was finished for so long; it names the file with the state.
    """
    stop = threading.Event()
    stalled: list[tuple[str, str]] = []

    def end() -> None:
        stalled.append(_state_of(state, minutes, logs, append))
        if not stop.is_set() and not interrupt_main_thread():
            warnings.warn(
                f"{_said(stalled[0], minutes)} It cannot be stopped automatically: stop it manually.",
                stacklevel=2,
            )

    thread = threading.Thread(
        target=_watch, args=(minutes, progress, stop, end), daemon=True, name="stall-watch"
    )
    if minutes:
        thread.start()
    try:
        yield
    except KeyboardInterrupt as error:
        if not stalled:
            raise
        raise StageError(
            f"{_said(stalled[0], minutes)} The run was stopped. Common causes are a reward that hangs, and a lost "
            "node whose workers fit on no other node. Finished shards are kept; run again to resume. If loading a "
            "model or a single reward call takes longer than that, raise compute.stall_minutes."
        ) from error
    finally:
        stop.set()


def stream_watch(
    workers: Sequence[ShardWorker], minutes: float, logs: Place, append: AppendState | None = None
) -> contextlib.AbstractContextManager[None]:
    """`stall_watch` around the shards of a stream."""
    return stall_watch(minutes, lambda: signs_of_life(workers), lambda: stream_state(workers), logs, append)


def _state_of(
    state: Callable[[], str], minutes: float, logs: Place, append: AppendState | None
) -> tuple[str, str]:
    """The first line of what is being done, and where the rest is; the run is ended, whatever cannot be written."""
    try:
        what = state()
        return what.splitlines()[0], f"is in {_write_state(what, minutes, logs, append)}"
    except STORAGE_ERRORS as error:
        return "the run", f"could not be saved ({error})"


def _watch(
    minutes: float, progress: Callable[[], Hashable], stop: threading.Event, end: Callable[[], None]
) -> None:
    """Call `end` once nothing has changed for so long."""
    seen: Hashable = None
    since = time.monotonic()
    while not stop.wait(min(_POLL_S, 60 * minutes / 4)):
        now = seen
        # Storage that does not answer has made no progress either.
        with contextlib.suppress(*STORAGE_ERRORS):
            now = progress()
        if now != seen:
            seen, since = now, time.monotonic()
        elif time.monotonic() - since > 60 * minutes:
            end()
            return


def _said(stalled: tuple[str, str], minutes: float) -> str:
    what, told = stalled
    return f"{what}: nothing was finished for {minutes:g} minutes. The state of the pending work {told}."


def signs_of_life(workers: Sequence[ShardWorker]) -> tuple[int, int]:
    """What changes as long as a stream gets anything done: its committed shards, and its workers' tokens and rows."""
    shards = sum(len(each.target.shards.committed()) for worker in workers for each in worker.all)
    here = sum(each.tokens + each.rows_finished for each in COUNTERS.snapshot().values())
    return shards, here + HEARTBEATS.signs_of_life()


def stream_state(workers: Sequence[ShardWorker]) -> str:
    """A heading, and a line for every stage: how far it is and what it asks for."""
    lines = [", ".join(worker.stage.name for worker in workers)]
    for worker in itertools.chain.from_iterable(each.all for each in workers):
        pool, pending = worker.stage.pool, worker.target.pending_shards()
        assert pool is not None  # every shard stage has one
        held = f"{pool.num_workers} workers" if worker.stage.actor else "tasks"
        lines.append(
            f"  {worker.stage.name}: {len(pending)} of {worker.target.num_shards} shards pending "
            f"{pending[:20]}; {held} of {pool.num_cpus:g} CPU and {pool.num_gpus:g} GPU each"
        )
    return "\n".join(lines)


def _write_state(what: str, minutes: float, logs: Place, append: AppendState | None) -> Place:
    """A file with all that is known.

    First what cannot hang, then what the executor says, if it answers.
    """
    path = logs / f"stall-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}.txt"
    with LogFile(path) as log:
        with open(log, "w", encoding="utf-8") as file:
            file.write(
                f"Nothing was finished for {minutes:g} minutes.\n\n{what}\n\nThreads of this process:\n"
            )
            file.flush()
            faulthandler.dump_traceback(file)
        if append is not None:
            asking = threading.Thread(target=append, args=(log,), daemon=True)
            asking.start()
            asking.join(_APPEND_S)
    return path
