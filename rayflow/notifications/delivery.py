"""Sends an event to all its recipients at once, with retries and a deadline. Nothing here fails a job."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import tenacity

from rayflow.notifications.options import CommandOptions, NotifyOptions, WebhookOptions
from rayflow.notifications.slack import slack_message
from rayflow.notifications.transports import THREAD_PREFIX, DeliveryError, request, run_command

BACKOFF_S = 0.5
"""Before the first retry; doubled for each further one."""
_GRACE_S = 1.0
"""For a thread to kill its command and say so."""

Attempt = Callable[[float], None]
"""Delivers once, within so many seconds."""


@dataclass
class Delivery:
    """What became of an event at one recipient.

    Attributes:
        channel: its key below `notify`.
        attempts: so far.
        error: why it was not delivered; None once it is.
    """

    channel: str
    attempts: int = 0
    error: str | None = "the server did not respond in time"


def attempt_for(
    key: str, channel: WebhookOptions | CommandOptions, event: Mapping[str, Any], options: NotifyOptions
) -> Attempt:
    """How an event's JSON gets to the recipient of this key."""
    if isinstance(channel, CommandOptions):
        return partial(run_command, channel.argv, event, secrets=options.variables)
    body = slack_message(event) if key.startswith("slack") else event
    return partial(request, channel, "POST", "", json.dumps(body).encode(), "application/json")


def deliver(attempts: Mapping[str, Attempt], seconds: float, max_retries: int) -> list[Delivery]:
    """Make the attempts concurrently, and return within about `seconds`, whatever the receivers do."""
    deadline = time.monotonic() + seconds
    deliveries = [Delivery(key) for key in attempts]
    # Daemons: no socket timeout bounds a DNS look-up, or a server that sends a byte at a time.
    threads = [
        threading.Thread(
            target=_retried,
            args=(attempts[each.channel], each, deadline, max_retries),
            name=THREAD_PREFIX + each.channel,
            daemon=True,
        )
        for each in deliveries
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, deadline + _GRACE_S - time.monotonic()))
    return deliveries


def _retried(attempt: Attempt, delivery: Delivery, deadline: float, max_retries: int) -> None:
    def once() -> float | None:
        """The seconds that the receiver wants before a retry; None if there is to be none."""
        delivery.attempts += 1
        try:
            attempt(max(0.01, deadline - time.monotonic()))
        except DeliveryError as error:
            delivery.error = str(error)
            return error.retry_after
        except Exception as error:  # its text may hold the URL
            delivery.error = f"unexpected {type(error).__name__}"
        else:
            delivery.error = None
        return None

    backoff = tenacity.wait_exponential(BACKOFF_S)
    tenacity.Retrying(
        retry=tenacity.retry_if_result(lambda retry_after: retry_after is not None),
        wait=lambda state: max(backoff(state), state.outcome.result() if state.outcome else 0.0),
        stop=tenacity.stop_after_attempt(max_retries + 1)
        | tenacity.stop_before_delay(deadline - time.monotonic()),
        retry_error_callback=lambda state: None,  # `delivery` has the error
    )(once)
