"""A stored table keeps the defaults that it began with, until one line of its configuration switches them."""

from __future__ import annotations

from rich.console import Console

from rayflow.config.load import override
from rayflow.config.refresh import RefreshConfig
from rayflow.pipeline.run_dir import kept_defaults
from rayflow.storage.paths import Place

_CONTINUAL = "refresh.continual"
_SWITCHED = (_CONTINUAL, "evaluate.limits.enforce", "train.choose.limits.enforce")


def with_stored_defaults(config: RefreshConfig, begun: Place, console: Console) -> RefreshConfig:
    """`keep_defaults` for a table. `begun` is its last refresh's configuration."""
    kept = kept_defaults(config, begun, console, silent=_SWITCHED)
    if _CONTINUAL not in kept and config.refresh.continual is not None:
        kept = {key: value for key, value in kept.items() if key not in _SWITCHED}
    if _CONTINUAL in kept and config.refresh.promote is not None:
        console.print(
            "This table trains on all of its rows, and does not hold drift down. For a steady cost and a bounded "
            "drift, add the line `continual: {}` under `refresh`. To stay as it is, add `continual: null`.",
            style="yellow",
            markup=False,
            soft_wrap=True,
        )
    return override(config, kept) if kept else config
