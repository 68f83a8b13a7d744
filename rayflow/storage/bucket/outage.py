"""Waiting for an object store that is temporarily unavailable."""

from __future__ import annotations

import math
import os
import random
import re
from time import monotonic

from rayflow.errors import BucketError, ConfigError
from rayflow.redaction import hide
from rayflow.runtime.waiting import notify, pause

WAIT_VARIABLE = "RAYFLOW_BUCKET_WAIT_S"
DEFAULT_WAIT_S = 900.0
_MIN_ATTEMPTS = 3
"""Made without a pause: the client gives up at once where a connection is cut in a request that it must not repeat."""
_LONGEST_PAUSE_S = 15.0
_STATUS = re.compile(r"status code: (\d{3})")
_COLOUR = re.compile(r"\x1b\[[0-9;]*m")

ANSWERED: set[str] = set()
"""Buckets whose server has answered. Any other gets no long wait: its address is more likely mistyped than down."""
_DOWN_SINCE: dict[str, float] = {}
"""By bucket. All threads share one deadline, so that cleaning up after an outage does not wait for it again."""
_REPORTED: set[float] = set()
"""The starts of the outages that were announced."""
_JITTER = random.SystemRandom()
"""Not the global generator, whose state a training run saves and restores."""


def wait_seconds() -> float:
    """How long an outage is waited out.

    Raises:
        ConfigError: the variable is not a number of seconds.
    """
    given = os.environ.get(WAIT_VARIABLE, "").strip()
    if given and not re.fullmatch(r"\d+(\.\d*)?", given):
        raise ConfigError(f"{WAIT_VARIABLE} is '{given}': set it to a number of seconds, such as 900.")
    return float(given or DEFAULT_WAIT_S)


class Attempts:
    """The attempts at one request to the object `url`."""

    def __init__(self, url: str) -> None:
        self._url, self._bucket = url, "/".join(url.split("/", 3)[:3])
        self._failures, self._since = 0, math.inf

    def answered(self) -> None:
        """Record that the store is up."""
        ANSWERED.add(self._bucket)
        _DOWN_SINCE.pop(self._bucket, None)

    def failed(self, message: str, may_pass: bool = True) -> None:
        """Return when the next attempt is due.

        Args:
            message: the client's.
            may_pass: False for an error that is not the network's or the server's.

        Raises:
            BucketError: there is no next attempt.
        """
        self._failures += 1
        self._since = min(self._since, _DOWN_SINCE.setdefault(self._bucket, monotonic()))
        if self._failures < _MIN_ATTEMPTS:
            return
        status = next(map(int, _STATUS.findall(message)), None)
        is_busy = status is not None and (status >= 500 or status in (408, 429))
        is_cut = status is None or "<Code>RequestTimeout<" in message
        is_outage = may_pass and (is_busy or (is_cut and self._bucket in ANSWERED))
        text = _COLOUR.sub("", message).partition("<")[0].replace("↳", ":")
        cause = " ".join(hide(text).split())
        left = self._since + wait_seconds() - monotonic()
        if not is_outage or left <= 0:
            waited = f" The retry period is over; {WAIT_VARIABLE} sets its length." if is_outage else ""
            raise BucketError(
                f"{self._url} cannot be reached ({cause}).{waited} Finished work is kept: run again to resume."
            ) from None
        if self._failures == _MIN_ATTEMPTS and self._since not in _REPORTED:
            _REPORTED.add(self._since)
            notify(f"{self._bucket} is unavailable ({cause}). Retrying for up to {left:.0f} s.")
        seconds = min(_LONGEST_PAUSE_S, 2.0 ** min(self._failures - _MIN_ATTEMPTS, 10))
        try:
            pause(min(left, seconds * _JITTER.uniform(0.5, 1.0)))
        except (KeyboardInterrupt, SystemExit):  # ends the wait of the other threads too
            _DOWN_SINCE[self._bucket] = -math.inf
            raise
