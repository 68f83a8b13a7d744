"""The command that describes all settings: as a page, as search results, or as a JSON Schema."""

from __future__ import annotations

from typing import Annotated

import typer
from rich.padding import Padding
from rich.text import Text

from rayflow.cli.options import START, Flag, console
from rayflow.errors import ConfigError


def register(app: typer.Typer) -> None:
    """Add this command."""
    app.command(rich_help_panel=START)(settings)


def settings(
    word: Annotated[
        str | None,
        typer.Argument(help="Show only the settings whose key, kind or description contains this word."),
    ] = None,
    json_schema: Annotated[
        bool, Flag("--json-schema", help="Print a JSON Schema of configuration files, for editors.")
    ] = False,
) -> None:
    """Describe all settings, as Markdown, or search them. Also describes files and exit codes."""
    from rayflow.config.reference.json_schema import json_schema_text
    from rayflow.config.reference.markdown import matching_formats, matching_settings, reference_page

    if word is None:
        print(json_schema_text() if json_schema else reference_page(), end="")
        return
    if json_schema:
        raise ConfigError(f"--json-schema prints the schema of all settings: remove '{word}'.")
    found = matching_settings(word)
    formats = matching_formats(word, in_text=not found)
    if not (found or formats):
        raise ConfigError(f"No setting mentions '{word}'. `rayflow settings` prints all settings.")
    for key, kind, description in found:
        console.print(Text.assemble((key, "bold"), ": ", kind), soft_wrap=True)
        console.print(Padding(Text(description), (0, 0, 0, 4), expand=False))
    for section in formats:
        print(f"\n{section}")
