"""Responses that a table or an earlier attempt holds, as rows for the sample stage of a new attempt.

The table has the texts and lengths of responses, but no token ids. Scoring, selection and pairing need no more. Their
place is taken by negative ids, which no model accepts. Episodes keep their turns and their token ids.

A held-back version's responses are reused if only checks on counts failed. On the same day, they are also reused if
the checks of length and distinctness passed. `--retry-failed` retries the latest day's failures, with any prompts added
since, and reuses their responses while `retention.runs` keeps them. A recovered prompt gives the day a new version.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

from rayflow.core.rows import Candidates, Prompt, num_sampled
from rayflow.core.schema import from_table
from rayflow.pipeline.plan import stored_stages
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.storage.artifact import Artifact
from rayflow.storage.files import write_json
from rayflow.storage.paths import names_in
from rayflow.workflows.refresh.table.changes import EARLIER, Attempt, Base, Request
from rayflow.workflows.refresh.table.delta import EPISODE_COLUMNS
from rayflow.workflows.refresh.table.known_rows import oldest_off_policy
from rayflow.workflows.refresh.table.recipe import Recipe, columns_digest
from rayflow.workflows.refresh.todo import read_back

SAMPLE_COLUMNS = (
    *("prompt_id", "responses", "logprobs", "finish_reasons", "seed", "thoughts", "num_tokens"),
    *EPISODE_COLUMNS,
)


def stored_rows(
    attempt: Attempt, base: Base, request: Request, stage: SampleStage, wanted: set[str]
) -> Iterator[list[Any]]:
    """Batches of rows that today's sampling settings made, with today's policy or one that was in service before.

    Each of `wanted` is taken once.
    """
    left, recipe, earlier = set(wanted), attempt.recipe, attempt.earlier_policies()
    resampled = oldest_off_policy(base.table, base.latest, recipe, request.earlier_policies, request.resample)
    # An environment's `reset` reads the row's columns, so an episode is valid only while they are the same.
    resets = _reset_arguments(attempt) if stage.environment and stage.environment.factory else {}
    columns = [*SAMPLE_COLUMNS, *recipe.to_dict(), *(("target", "metadata") if resets else ())]

    def is_reusable(row: dict[str, Any]) -> bool:
        if resets and resets[row["prompt_id"]] != (row["target"], columns_digest(row["metadata"], None)):
            return False
        made_by = _recipe(row)
        if made_by.identity()["policy"] in request.earlier_policies and row["prompt_id"] not in resampled:
            made_by = replace(made_by, policy=recipe.policy)
        return row["prompt_id"] in left and _samples_alike(recipe, made_by)

    rows: list[Any]
    for version in base.reusable if left else ():
        for batch in base.table.batches(version, columns, ids=set(left)):
            rows = list(filter(is_reusable, batch.to_pylist()))
            earlier |= {
                row["prompt_id"]: row["policy"] for row in rows if not _samples_alike(recipe, _recipe(row))
            }
            left -= {row["prompt_id"] for row in rows}
            yield from filter(None, [[candidates_of(row, stage) for row in rows]])
    if earlier:
        write_json(attempt.folder / EARLIER, earlier)
    for other, artifact in () if base.is_suspect else _earlier_samples(attempt):
        theirs = _reset_arguments(other) if resets and left else {}
        usable = {key for key in left if resets.get(key) == theirs.get(key)}
        for index in sorted(artifact.shards.committed()) if left else ():
            rows = [
                row
                for row in from_table(artifact.shards.read(index), stage.writes)
                if row.prompt_id in usable
            ]
            left -= {row.prompt_id for row in rows}
            yield from filter(None, [rows])


def with_policies(rows: pa.Table, policies: dict[str, str]) -> pa.Table:
    """A table's new rows, in which reused responses name the model that has sampled them."""
    pairs = zip(rows.column("prompt_id").to_pylist(), rows.column("policy").to_pylist(), strict=True)
    column = pa.array([policies.get(key, today) for key, today in pairs], pa.string())
    return rows.set_column(rows.schema.get_field_index("policy"), rows.schema.field("policy"), column)


def _reset_arguments(attempt: Attempt) -> dict[str, tuple[str | None, str]]:
    """By the id of each prompt that an attempt computes, its target and the digest of its columns."""
    rows: Iterable[Prompt] = read_back(attempt.todo) if attempt.todo.exists() else ()
    return {row.prompt_id: (row.target, columns_digest(row.metadata, None)) for row in rows}


def _earlier_samples(attempt: Attempt) -> Iterator[tuple[Attempt, Artifact]]:
    """The sample stages that retention has kept: those of failed rows, and of attempts that were given up."""
    for name in sorted(names_in(attempt.folder.parent), reverse=True):
        other = Attempt(attempt.folder.parent / name)
        stages = stored_stages(other.run).get("sample") if other.name != attempt.name else None
        is_alike = stages and other.plan is not None and _samples_alike(attempt.recipe, other.recipe)
        if stages and is_alike and not other.earlier_policies():
            yield other, Artifact(stages[-1])


def _recipe(row: dict[str, Any]) -> Recipe:
    return Recipe(**{each.name: row[each.name] for each in fields(Recipe)})


def _samples_alike(one: Recipe, other: Recipe) -> bool:
    return one.changed_part(other) not in ("policy", "sampling")


def candidates_of(row: dict[str, Any], stage: SampleStage) -> Candidates:
    """The first draw of a table's row. Further draws depend on the rewards, and are made again if they are needed."""
    n = min(stage.sampling.num_candidates, len(row["responses"]))
    thoughts = tuple((row["thoughts"] or [""] * n)[:n])
    # Pairing tells equal thoughts by their ids, so each text gets one id of its own.
    prefixes = [[-2 - thoughts.index(text)] if text else [] for text in thoughts]
    lengths = zip(prefixes, row["num_tokens"], strict=False)
    columns = {
        "prompt_id": row["prompt_id"],
        "prompt_token_ids": np.array([-1], np.int32),
        "responses": tuple(row["responses"][:n]),
        "token_ids": tuple(np.array(prefix + [-1] * length, np.int32) for prefix, length in lengths),
        "logprobs": np.array(row["logprobs"][:n], np.float32),
        "finish_reasons": tuple(row["finish_reasons"][:n]),
        "seed": row["seed"],
    }
    if stage.chat.thoughts:
        columns |= {"thoughts": thoughts, "thought_tokens": np.array(list(map(len, prefixes)), np.int32)}
    if stage.environment and row["episodes"]:
        ids = tuple(np.array(each, np.int32) for each in row["token_ids"][:n])
        columns |= {
            "prompt_token_ids": np.array(row["prompt_token_ids"], np.int32),
            "token_ids": ids,
            "episodes": tuple(row["episodes"][:n]),
            "episode_start": row["episode_start"],
        }
        if stage.chat.thoughts:
            columns["thought_tokens"] = np.subtract(
                [*map(num_sampled, ids)], row["num_tokens"][:n], dtype=np.int32
            )
    if stage.origin is not None:
        columns |= {"origins": (stage.origin.name,) * n, "origin_models": (Path(stage.model).name,) * n}
    return stage.writes(**columns)  # type: ignore[return-value]
