"""The command line, put together: the commands of `rayflow --help`, and the sentence that an error becomes.

Heavy imports happen inside the commands, so `--help` answers at once. New commands are one file with a
`register(app)` and one line in `PANELS`.
"""

from __future__ import annotations

import errno
import io
import os
import sys
import tempfile
import traceback
from pathlib import Path
from typing import Annotated, Any

import typer
from rich.console import Console
from typer.core import TyperGroup

from rayflow import __version__
from rayflow.cli import (
    cluster,
    evaluation,
    jobs,
    look,
    nightly,
    notify,
    runs,
    settings,
    start,
    status,
    study,
    try_reward,
)
from rayflow.cli.options import Flag, console, hide_help_type
from rayflow.cluster.job_log import LOG_DIR, saved_log
from rayflow.core.registry import look_in_current_folder
from rayflow.errors import RayflowError
from rayflow.redaction import hide, redacted_output
from rayflow.runtime.hidden_packages import hide_broken_packages
from rayflow.runtime.signals import exit_code
from rayflow.storage.files import FULL, storage_error
from rayflow.terminal.listener import printing_to

PANELS = (
    start,
    settings,
    runs,
    status,
    look,
    try_reward,
    evaluation,
    study,
    nightly,
    notify,
    jobs,
    cluster,
)


class Commands(TyperGroup):
    """The commands, with an end by Ctrl-C or SIGTERM that says what becomes of the work."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Also where `--help` is answered."""
        hide_help_type(self, ctx)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:
        """Run a command. Exit codes 130 and 143, as a shell expects them; Typer knows only the first."""
        try:
            with printing_to(console):
                return super().invoke(ctx)
        except KeyboardInterrupt as stop:
            print("Stopped. Finished work is kept: run the same command to resume.", file=sys.stderr)
            raise typer.Exit(exit_code(stop)) from stop


app = typer.Typer(
    cls=Commands,
    help="Prompts in, aligned language model out, as one resumable job on Ray.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
)


def _print_version(asked: bool) -> None:
    if asked:
        print(__version__)
        raise typer.Exit


@app.callback()
def _options(
    version: Annotated[
        bool, Flag("--version", help="Print the version.", is_eager=True, callback=_print_version)
    ] = False,
) -> None:
    pass


for _panel in PANELS:
    _panel.register(app)


def main(arguments: list[str] | None = None) -> None:
    """Entry point: an error of ours is a sentence, not a traceback.

    Args:
        arguments: of the command line; None takes the process's own.
    """
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="replace")  # a sign that the terminal does not know ends no command
    look_in_current_folder()
    hide_broken_packages()
    with redacted_output(), saved_log():
        _run(arguments)


def _run(arguments: list[str] | None) -> None:
    try:
        if "RAYFLOW_SUBMITTED" in os.environ:  # `unpack.SUBMITTED`, whose module is not for every command
            from rayflow.cluster.unpack import arrive

            arrive()
        app(arguments)
    except RayflowError as error:
        _tell(str(error))
        sys.exit(error.exit_code)
    except Exception as error:
        told = sentence_of(error) if isinstance(error, OSError) else None
        _tell(told or _unexpected(error))
        sys.exit(1)


def _unexpected(error: Exception) -> str:
    """What to say of an error that nobody foresaw; its traceback goes to a file, with those of Ray's workers in it."""
    if LOG_DIR in os.environ:  # the temporary file goes with the cluster
        print(hide("".join(traceback.format_exception(error))), file=sys.stderr)
    with tempfile.NamedTemporaryFile(
        "w", prefix="rayflow-error-", suffix=".txt", delete=False, encoding="utf-8", errors="replace"
    ) as file:
        file.write(hide("".join(traceback.format_exception(error))))
    last = (hide(str(error)).strip().splitlines() or [""])[-1][:300]
    return (
        f"{type(error).__name__}: {last}\nThis error is unexpected: it is a bug in rayflow or in "
        f"a plugin. The traceback is in {file.name}. Finished work is kept."
    )


def _tell(sentence: str) -> None:
    """Print an error; in the middle of handling it, so that whoever looks for its cause gets the traceback too."""
    Console(stderr=True, highlight=False, soft_wrap=True).print("[bold red]Error:[/] ", end="")
    print(sentence, file=sys.stderr)
    if os.environ.get("RAYFLOW_TRACEBACK"):
        raise


def sentence_of(error: OSError) -> str | None:
    """The sentence for an error that is about a path; None for any other, which is ours to mend.

    Args:
        error: as the system raised it.
    """
    if error.errno in FULL:
        return str(storage_error(error, Path(_path(error) or ".")))
    path = _path(error)
    if path is None:
        return None
    if isinstance(error, FileExistsError | NotADirectoryError):
        return _in_the_way(Path(path))
    if isinstance(error, IsADirectoryError):
        return str(storage_error(error, Path(path)))
    if isinstance(error, FileNotFoundError):
        return f"{path} does not exist."
    if isinstance(error, PermissionError) or error.errno == errno.EROFS:
        return f"{path} cannot be read or written ({error.strerror}). Change its permissions, or give another path."
    return None


def _path(error: OSError) -> str | None:
    """The path that a person knows: where a file was to be put, not the name that it had until then."""
    name = error.filename if error.filename2 is None else error.filename2
    return name.decode(errors="replace") if isinstance(name, bytes) else name if name else None


def _in_the_way(path: Path) -> str:
    """Which part of a path is a file and would have to be a folder."""
    for part in (path, *path.parents):
        if part.is_file():
            return f"{part} is a file, and a directory is needed there. Move it, or give another path."
    return f"{path} already exists. Move it, or give another path."
