"""A job reads one version of each Delta table, also when it is resumed after the table has changed."""

from __future__ import annotations

from functools import reduce
from operator import getitem
from typing import TypeVar

from rayflow.config import JobConfig
from rayflow.config.load import override, read_settings
from rayflow.config.walk import Keys, dotted, sources_of, walk
from rayflow.core.events import warn
from rayflow.sources.files.delta import delta_version
from rayflow.storage.paths import Place

Config = TypeVar("Config", bound=JobConfig)


def with_data_versions(config: Config, begun: Place | None) -> Config:
    """With a `revision` for each Delta table: that of the stored configuration `begun`, or else the latest."""
    revisions, by_path = {}, dict[str, str]()
    for keys, source in sources_of(walk(config)):
        if keys[-1] != "path" or source.revision or not (latest := delta_version(source.path, None)):
            continue
        key, stored = dotted((*keys[:-1], "revision")), _stored_revision(begun, keys, source.path)
        if source.path not in by_path and stored not in (None, str(latest.version)):
            told = f"This job reads version {stored} of {source.path}. For version {latest.version}, rename the job."
            warn(told)
        revisions[key] = by_path.setdefault(source.path, stored or str(latest.version))
    return override(config, revisions) if revisions else config


def _stored_revision(begun: Place | None, keys: Keys, path: str) -> str | None:
    try:
        block = reduce(getitem, keys[:-1], read_settings(begun) if begun else {})  # type: ignore[arg-type]
        return block["revision"] if block["path"] == path else None
    except (LookupError, TypeError):
        return None
