"""`rayflow.refresh(..)`: one night from Python. It is imported with `rayflow`, so its own imports are late."""

from __future__ import annotations

import os
from collections.abc import Mapping
from datetime import date as Date
from typing import TYPE_CHECKING, Any

from rayflow.api import Overrides, _working
from rayflow.storage.variables import typed_place

if TYPE_CHECKING:
    from rayflow.refresh.history import Entry


def refresh(
    config: str | os.PathLike[str] | Mapping[str, Any],
    overrides: Overrides = (),
    *,
    date: str | Date | None = None,
    retry_failed: bool = False,
    recompute: bool = False,
    dry_run: bool = False,
    quiet: bool = False,
) -> Entry:
    """Run one night, as `rayflow refresh` does. Call it again to resume; a finished day returns at once.

    Args:
        config: a YAML file, or its settings as a dictionary.
        overrides: settings to change, by their dotted paths.
        date: the day; None is today in UTC.
        retry_failed: compute the failed prompts again although the day is done.
        recompute: compute the day's rows again although it is done.
        dry_run: check the settings and print the plan, start nothing.
        quiet: print nothing.

    Returns:
        The night's entry in the table's history, with its `status` and `reasons`. A version or a model that was held
        back is a result with `exit_code` 3, not an error.

    Raises:
        BusyError: another refresh is running on the table.
        RayflowError: the night failed. The failure is in the history, and finished work is kept.
    """
    from rayflow.config.load import as_overrides, load_config, load_options, plain
    from rayflow.config.refresh import RefreshConfig
    from rayflow.refresh.night import run_night

    with _working(quiet):
        if isinstance(config, Mapping):
            settings = load_options(
                plain(config), as_overrides(overrides), RefreshConfig, "The configuration"
            )
        else:
            settings = load_config(typed_place(config), as_overrides(overrides), RefreshConfig)
        day = date.strftime("%Y-%m-%d") if isinstance(date, Date) else date
        return run_night(settings, day, dry_run=dry_run, retry_failed=retry_failed, recompute=recompute)
