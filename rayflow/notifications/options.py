"""The `notify` block of a configuration. It is part of no fingerprint."""

from __future__ import annotations

import re
from typing import Annotated, Any, Literal

from pydantic import (
    BeforeValidator,
    ConfigDict,
    Field,
    SerializerFunctionWrapHandler,
    WrapSerializer,
    field_validator,
    model_validator,
)

from rayflow.core.options import Options
from rayflow.redaction import command_holds_secret

EventName = Literal["promoted", "held_back", "succeeded", "failed", "stopped", "overdue", "busy"]
DEFAULT_EVENTS: tuple[EventName, ...] = ("promoted", "held_back", "succeeded", "failed", "stopped", "overdue")

_VARIABLE_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_URL_ADVICE = "the URL is a secret: export it in an environment variable, and write {url_env: THAT_NAME}"


class ChannelOptions(Options):
    """One recipient.

    Attributes:
        events: events to send to this recipient. "failed" includes "stopped", so every unfinished job is reported.
    """

    events: tuple[EventName, ...] = Field(default=DEFAULT_EVENTS, min_length=1)

    @field_validator("events", mode="before")
    @classmethod
    def _one_or_many(cls, value: Any) -> Any:
        return [value] if isinstance(value, str) else value

    def wants(self, event: str, cause: str | None = None) -> bool:
        """Whether an event goes to this recipient. A killed job is both failed and overdue, whoever finds it."""
        names = (
            {"failed", "overdue"}
            if cause == "killed"
            else {event, "failed"}
            if event == "stopped"
            else {event}
        )
        return event == "test" or not names.isdisjoint(self.events)


class ServerOptions(Options):
    """A server whose URL is a secret.

    Attributes:
        url_env: the environment variable that holds the URL.
        token_env: the environment variable that holds a bearer token, if the server requires one.
    """

    url_env: str
    token_env: str | None = None

    @model_validator(mode="before")
    @classmethod
    def _holds_no_secret(cls, data: Any) -> Any:
        # Checked on the block, because the error of a single field repeats its value.
        if isinstance(data, dict):
            if "url" in data:
                raise ValueError(_URL_ADVICE)
            for key in ("url_env", "token_env"):
                if data.get(key) is not None and not _VARIABLE_NAME.fullmatch(str(data[key])):
                    raise ValueError(
                        f"{key} is the name of an environment variable, without $, not its value"
                    )
        return data


class WebhookOptions(ChannelOptions, ServerOptions):
    """A URL that events are posted to."""


class CommandOptions(ChannelOptions):
    """A command that gets the event as JSON on standard input, and its main fields in environment variables.

    Attributes:
        args: a program and its arguments, or one line for /bin/sh. No event data is substituted into them. The command
            runs in the job's working directory.
    """

    model_config = ConfigDict(coerce_numbers_to_str=True)

    args: str | tuple[str, ...]

    @model_validator(mode="before")
    @classmethod
    def _is_a_command(cls, data: Any) -> Any:
        if isinstance(data, dict) and "args" in data:
            words = data["args"] if isinstance(data["args"], list | tuple) else [data["args"]]
            if (
                not words
                or not all(type(word) in (str, int, float) for word in words)
                or not str(words[0]).strip()
            ):
                raise ValueError("args must be a command line, or a list of a program and its arguments")
            if any(command_holds_secret(str(word)) for word in words):
                raise ValueError(
                    "the command holds a secret, and a configuration is stored with its run: let the command read "
                    "it from an environment variable"
                )
        return data

    @property
    def argv(self) -> tuple[str, ...]:
        """What is executed."""
        return ("/bin/sh", "-c", self.args) if isinstance(self.args, str) else self.args


def _as_list(value: Any) -> Any:
    return () if value is None else [value] if isinstance(value, dict) else value


def _as_commands(value: Any) -> Any:
    is_argv = isinstance(value, list | tuple) and value and isinstance(value[0], str)
    return [{"args": value}] if is_argv or isinstance(value, str) else _as_list(value)


def _single_as_block(value: tuple[Any, ...], handler: SerializerFunctionWrapHandler) -> Any:
    """So that `--set notify.slack.url_env=NAME` also works on a stored configuration."""
    blocks = handler(value)
    return blocks[0] if len(blocks) == 1 else blocks or None


Webhooks = Annotated[tuple[WebhookOptions, ...], BeforeValidator(_as_list), WrapSerializer(_single_as_block)]
Commands = Annotated[
    tuple[CommandOptions, ...], BeforeValidator(_as_commands), WrapSerializer(_single_as_block)
]


class NotifyOptions(Options):
    """Alerts about a job's outcome. Each kind of recipient is one block or a list of blocks.

    Attributes:
        slack: Slack incoming webhooks that get a message for each event.
        webhook: URLs that get each event as JSON, by POST.
        command: commands that get each event as JSON on standard input.
        max_runtime_minutes: a job that runs longer sends the event `overdue`, and keeps running.
        max_age_hours: `rayflow notify check` reports `overdue` if the last successful refresh is older than this.
            If unset, 26 for a table.
        pushgateway: a Prometheus Pushgateway that receives the metrics of a refresh. They replace the group
            `job="rayflow", table="NAME"`.
        timeout_seconds: time limit for delivering one event to all recipients in parallel, including retries; at most
            10 s after SIGTERM or Ctrl-C. A command is then killed with its process group.
        max_retries: maximum number of retries per recipient and event, with exponential backoff from 0.5 s or after the
            server's `Retry-After`. Retried are a failed connection, 10 s without a reply, HTTP 408, 429 and 5xx, and a
            command's exit code 75. A redirect is a failure.
    """

    slack: Webhooks = ()
    webhook: Webhooks = ()
    command: Commands = ()
    max_runtime_minutes: float | None = Field(default=None, gt=0, le=10**6)
    max_age_hours: float | None = Field(default=None, gt=0)
    pushgateway: ServerOptions | None = None
    timeout_seconds: float = Field(default=30.0, gt=0, le=3600)
    max_retries: int = Field(default=3, ge=0, le=20)

    @model_validator(mode="before")
    @classmethod
    def _holds_no_url(cls, data: Any) -> Any:
        for key in ("slack", "webhook", "pushgateway") if isinstance(data, dict) else ():
            given = data.get(key)
            if any(isinstance(each, str) for each in (given if isinstance(given, list) else [given])):
                raise ValueError(f"{key}: {_URL_ADVICE}")
        return data

    @property
    def channels(self) -> dict[str, WebhookOptions | CommandOptions]:
        """Every recipient by its key, such as "slack", or "slack.1" for the second of a list."""
        kinds: dict[str, tuple[WebhookOptions | CommandOptions, ...]] = {
            "slack": self.slack,
            "webhook": self.webhook,
            "command": self.command,
        }
        return {
            kind if len(blocks) == 1 else f"{kind}.{index}": block
            for kind, blocks in kinds.items()
            for index, block in enumerate(blocks)
        }

    @property
    def variables(self) -> tuple[str, ...]:
        """The environment variables that the job's driver needs."""
        servers = (*self.slack, *self.webhook, self.pushgateway)
        names = (name for each in servers if each for name in (each.url_env, each.token_env))
        return tuple(dict.fromkeys(name for name in names if name))
