"""Whether the reward still gives what it gave: some promoted responses are scored again.

Drift alone cannot tell a better model from a broken reward. The same responses can: only the reward differs.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Any

import numpy as np
import pyarrow.compute as pc

from rayflow.config.refresh import RefreshConfig
from rayflow.core.events import inform, only_listening
from rayflow.core.rows import Prompt, Scores
from rayflow.core.schema import schema_of
from rayflow.errors import StageError
from rayflow.pipeline.execute import Pipeline, make_runner
from rayflow.pipeline.reuse import fill_samples
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.storage.artifact import each_shard
from rayflow.storage.paths import Place, delete
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.recipe import data_plan
from rayflow.workflows.refresh.table.stored_samples import SAMPLE_COLUMNS, candidates_of
from rayflow.workflows.refresh.todo import line

NUM_PROMPTS = 32
DIRECTORY = "rescore"
"""Below an attempt's directory, while the check runs."""


def rescored_changes(
    config: RefreshConfig, table: PreferenceTable, version: int, attempt: Place
) -> np.ndarray:
    """[prompts, 2] for a version's newest rows: the mean absolute change of the rewards, and `reversed_share`.

    Prompts that can no longer be scored are left out.
    """
    rows = {row["prompt_id"]: row for row in islice(_newest_rows(table, version), NUM_PROMPTS)}
    directory = attempt / DIRECTORY
    delete(directory)  # scores of an interrupted check may be older than the reward
    directory.mkdir(parents=True)
    todo = directory / "todo.jsonl"
    todo.write_text("".join(line(_prompt(row)) for row in rows.values()), encoding="utf-8")
    inform(f"Checking the reward: {len(rows)} prompts of version {version} are scored again.")
    plan = data_plan(config, directory / "run", todo)
    pipeline = Pipeline(plan, make_runner(plan.config), paid_by=attempt / "run")

    def responses(stage: SampleStage, wanted: set[str]) -> list[list[Any]]:
        return [[candidates_of(rows[key], stage) for key in sorted(wanted)]]

    with only_listening():
        pipeline.run(only=["prompts"])
    fill_samples(plan, responses)
    scores, changes = plan.artifacts["score"], []
    try:
        with only_listening():
            pipeline.run(only=["prompts", "sample", "score"])
    except StageError:
        if not scores.exists or not any(scores.shards.failures()):  # the machines', not the reward's
            raise
    for index in each_shard([scores]) if scores.committed else ():
        for scored in read_rows([scores], index, Scores):
            stored = np.array(rows[scored.prompt_id]["rewards"][: len(scored.rewards)])
            now = scored.rewards[: len(stored)]
            changes.append((np.abs(now - stored).mean(), reversed_share(stored, now)))
    delete(directory)
    return np.array(changes).reshape(-1, 2)


def reversed_share(before: np.ndarray, after: np.ndarray) -> float:
    """Of the pairs of responses whose rewards differed, the fraction in the opposite order now; NaN without any."""
    was, now = (np.sign(each[:, None] - each) for each in (before, after))
    return float((was * now < 0).sum() / np.count_nonzero(was)) if was.any() else np.nan


def _newest_rows(table: PreferenceTable, version: int) -> Iterator[dict[str, Any]]:
    """Of the latest day: after a person has promoted rows of a changed reward, those are the standard."""
    columns = dict.fromkeys([*schema_of(Prompt).names, *SAMPLE_COLUMNS, "rewards"])
    for batch in table.batches(version, columns, pc.field("date") == table.last_day(version)):
        yield from batch.slice(0, NUM_PROMPTS).to_pylist()


def _prompt(row: dict[str, Any]) -> Prompt:
    return Prompt(
        prompt_id=row["prompt_id"],
        prompt=row["prompt"],
        messages=tuple(row["messages"] or ()),
        target=row["target"],
        metadata=row["metadata"] or "",
    )
