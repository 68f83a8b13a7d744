"""`rayflow view`."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any

import typer

from rayflow.cli.options import Flag, PlaceArgument


def view(
    directory: Annotated[
        Any,
        PlaceArgument(
            metavar="DIR",
            help="A run, an evaluation, a nightly table, or a directory of these, on disk or in a bucket.",
            show_default=False,
        ),
    ],
    port: Annotated[
        int | None,
        typer.Option(
            min=0, max=65535, metavar="PORT", help="Default: 8642, or a free port if that is in use."
        ),
    ] = None,
    open_browser: Annotated[bool, Flag("--open", help="Open the page in the default browser.")] = False,
) -> None:
    """Browse prompts, responses, rewards, pairs and failures in a local web page, even during a run."""
    from rayflow.viewer.server import open_server

    with (
        open_server(directory, port) as server,
        _opened_in_browser(server.url) if open_browser else contextlib.nullcontext(),
        contextlib.suppress(KeyboardInterrupt),
    ):
        typer.echo(f"Serving {directory} at {server.url} (Ctrl-C stops)")
        server.serve_forever()


@contextlib.contextmanager
def _opened_in_browser(url: str) -> Iterator[None]:
    """Through a page that only its owner can read, because every user can read a browser's command line."""
    import tempfile
    import threading
    import webbrowser

    with tempfile.NamedTemporaryFile("w", prefix="rayflow-view-", suffix=".html") as page:
        print(f'<meta http-equiv="refresh" content="0; url={url}">', file=page, flush=True)
        # A browser in the terminal would keep the server from answering it.
        threading.Thread(target=webbrowser.open, args=(Path(page.name).as_uri(),), daemon=True).start()
        yield
