"""Keeps the prompts that decide a promotion out of the table: a model that was trained on them would win too often."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from rayflow.config.refresh import RefreshConfig
from rayflow.core.rows import Failure, Prompt
from rayflow.sources.dedup import normalized
from rayflow.sources.read import read

HELD_OUT = "in prompts.evaluation"


def without_held_out(rows: Iterable[Prompt | Failure], config: RefreshConfig) -> Iterator[Prompt | Failure]:
    """The rows; with `refresh.promote`, a held-out prompt is a `Failure`. Case and white space do not count."""
    source = config.prompts.evaluation
    if config.refresh.promote is None or source is None:
        yield from rows
        return
    held_out = {normalized(row.text) for row in read(source, Prompt) if isinstance(row, Prompt)}
    for row in rows:
        if isinstance(row, Prompt) and normalized(row.text) in held_out:
            yield Failure(prompt_id=row.prompt_id, reason=HELD_OUT, detail=source.name)
        else:
            yield row
