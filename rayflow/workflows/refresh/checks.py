"""What is checked of a refresh's settings, in addition to the preflight of a run."""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import islice

from rayflow.config.refresh import RefreshConfig
from rayflow.core.formatting import count
from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError
from rayflow.sources.read import read
from rayflow.workflows.refresh.folder import RefreshFolder


def check_source(config: RefreshConfig, folder: RefreshFolder) -> None:
    """Refuse data that does not fit the table. `config` still has `{date}` in its paths."""
    is_daily = "{date}" in config.prompts.train.path and config.refresh.missing == "keep"
    if config.refresh.initial_data is not None and not is_daily:
        raise ConfigError(
            "refresh.initial_data precedes daily files: it needs {date} in prompts.train.path, and "
            "refresh.missing: keep."
        )
    if folder.latest is None:
        return
    settings = folder.record(folder.latest).settings
    stored = settings.get("selection", {}).get("source")
    if stored != (None if config.selects else config.source):
        raise ConfigError(
            f"source is '{config.source}', but {folder.root} holds rows of source '{stored or 'sampled or given'}'. "
            "Give the refresh another name."
        )


def warnings_of(config: RefreshConfig) -> Iterator[str]:
    """Settings under which nights succeed without doing their job. `config` still has `{date}` in its paths."""
    train, evaluation = config.prompts.train, config.prompts.evaluation
    if "{date}" in train.name:
        is_split = any(each and each.name == train.name for each in (evaluation, config.prompts.validation))
        filters = {"limit": train.limit, "hash_range": None if is_split else train.hash_range}
        for name in (name for name, value in filters.items() if value is not None):
            yield (
                f"prompts.train.{name} skips rows of every daily file. If it is only inherited through extends, "
                "set it to null."
            )
    promote = config.refresh.promote
    if promote is None or promote.min_win_rate < 0.5 or evaluation is None or "{date}" in evaluation.name:
        return
    needed = math.ceil(math.log2(2 / (1 - config.evaluate.confidence)))
    found = len(list(islice((row for row in read(evaluation, Prompt) if isinstance(row, Prompt)), needed)))
    if found < needed:
        yield (
            f"prompts.evaluation has {count(found, 'prompt')}, and no model can be promoted on fewer than {needed}. "
            "Add prompts: a gain of five points takes about 300."
        )
