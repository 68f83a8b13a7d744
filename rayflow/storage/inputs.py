"""The files that stand for Python objects in a job's settings: `<runs_dir>/.inputs/<content hash>/<name>`.

They are next to the runs because every node can read there, and because runs share them. A file never changes.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from rayflow.storage.files import replacing, writing
from rayflow.storage.paths import Place

DIRECTORY = ".inputs"
_MAX_LEVELS = 3
"""From a round's configuration up to its runs_dir."""


def store_input(
    runs_dir: Place, digest: str, name: str, write: Callable[[Path], object]
) -> tuple[Place, bool]:
    """The file for a content hash, and whether this call has written it."""
    path = runs_dir / DIRECTORY / digest[:16] / name
    if path.is_file():
        return path, False
    with writing(path):
        path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path) as pending:
        write(pending)
    return path, True


def short_name(setting: str) -> str:
    """A setting without the directory of its input, which is the same for all runs."""
    return setting.rpartition(f"/{DIRECTORY}/")[2]


def relocated(settings: Any, config_file: Place) -> Any:
    """Stored settings with their inputs where those are now, since a runs_dir may be moved or mounted elsewhere."""
    if isinstance(settings, dict):
        return {key: relocated(each, config_file) for key, each in settings.items()}
    if isinstance(settings, list):
        return [relocated(each, config_file) for each in settings]
    if not isinstance(settings, str) or (name := short_name(settings)) == settings:
        return settings
    above = config_file.absolute()
    for _ in range(_MAX_LEVELS):
        above = above.parent
        if (above / DIRECTORY / name.partition(":")[0]).is_file():
            return f"{above / DIRECTORY}/{name}"
    return settings
