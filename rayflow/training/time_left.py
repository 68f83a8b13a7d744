"""A training's time left, from the tokens of its forward and backward passes.

The first worker writes it to a file. The driver shows it, and the stall watch takes a change as progress.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass

import numpy as np

from rayflow.errors import STORAGE_ERRORS
from rayflow.runtime.threads import every
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place, poll_seconds

WRITE_S = 1.0


@dataclass(frozen=True)
class Estimate:
    """Made after a pass. `steps` counts the finished optimizer steps, and the finished fraction of the current one."""

    steps: float
    seconds_left: float

    @classmethod
    def read(cls, path: Place) -> Estimate | None:
        """The latest one; None before the first pass and after the training."""
        try:
            return cls(**read_json(path))
        except (*STORAGE_ERRORS, TypeError, ValueError):
            return None


class TrainingTimer:
    """Extrapolates the time per token, which includes checkpoints. Validations are timed separately.

    Args:
        tokens: [steps], of each optimizer step.
        save_seconds: the expected time to save the model at the end.
        validate_every: steps between validations; None without any.
        clock: monotonic.
    """

    def __init__(
        self,
        tokens: np.ndarray,
        save_seconds: float = 0.0,
        validate_every: int | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._tokens, self._ends = tokens, np.cumsum(tokens)
        self._save_seconds, self._validate_every, self._clock = save_seconds, validate_every, clock
        self._validation_seconds, self._num_validations = 0.0, 0
        self._starts: list[
            tuple[float, float]
        ] = []  # time and tokens done, at the start of the first three steps
        self._step = 0
        self.estimate: Estimate | None = None

    def begin_step(self, number: int) -> None:
        """`number` is 1-based."""
        self._step = number - 1
        if len(self._starts) < 3:
            self._starts.append(self._position(0.0))

    def advance(self, fraction: float) -> None:
        """A pass has ended, and with it this fraction of the step."""
        # The first step allocates memory and compiles kernels. It is left out once there is another whole one.
        (begin, before), (now, done) = self._starts[len(self._starts) == 3], self._position(fraction)
        seconds = (now - begin) * (self._ends[-1] - done) / (done - before)
        if self._validate_every and self._num_validations:
            to_come = -(-len(self._tokens) // self._validate_every) - self._step // self._validate_every
            seconds += to_come * self._validation_seconds / self._num_validations
        else:  # a validation's time includes saving
            seconds += self._save_seconds
        self.estimate = Estimate(self._step + fraction, float(seconds))

    def add_validation(self, seconds: float) -> None:
        """A validation has taken this long."""
        self._validation_seconds += seconds
        self._num_validations += 1

    def _position(self, fraction: float) -> tuple[float, float]:
        done = self._ends[self._step] - (1 - fraction) * self._tokens[self._step]
        return self._clock() - self._validation_seconds, done

    @contextlib.contextmanager
    def published(self, path: Place) -> Iterator[None]:
        """Keep the estimate in `path` while the block runs. A thread writes it, so that no pass waits for storage."""
        written = None

        def write() -> None:
            nonlocal written
            if (estimate := self.estimate) is not None and estimate != written:
                write_json(path, asdict(estimate))
                written = estimate

        try:
            with every(poll_seconds(path, WRITE_S), write, "time-left", rest=20, forgive=STORAGE_ERRORS):
                yield
        finally:
            with contextlib.suppress(*STORAGE_ERRORS):
                path.unlink(missing_ok=True)
