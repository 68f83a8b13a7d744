"""A warning before training, if the responses that a model is to learn already break a limit."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import fields
from itertools import islice
from typing import Any

from rayflow.config import RunConfig
from rayflow.core.options import build
from rayflow.core.rows import Accepted, Episodes, PreferencePairs, Prompt, Responses, SampledResponses
from rayflow.core.schema import view
from rayflow.evaluation.limits import check_limits
from rayflow.pipeline.stages.base import read_rows
from rayflow.storage.artifact import Artifact, each_shard

_MAX_PROMPTS, _MAX_RESPONSES = 256, 4


def accepted_warning(config: RunConfig, rows: Iterable[Mapping[str, Any]]) -> str:
    """Compares the chosen responses with as many plain candidates, which stand for the starting model; "" if they pass.

    `rows` have the columns of `Responses`, `accepted` and `pairs`.
    """
    is_judged = config.prompts.evaluation is not None or config.train.searches
    if config.source != "sampled" or config.sample.has_other_models or not is_judged:
        return ""
    pairs = []
    for row in islice(rows, _MAX_PROMPTS):
        learned = list(dict.fromkeys(pair[0] for pair in row["pairs"]) or row["accepted"])[:_MAX_RESPONSES]
        if learned:
            prompt = {each.name: row[each.name] for each in fields(Prompt)} | {
                "metadata": row["metadata"] or ""
            }
            pairs.append((_taken(prompt, row, learned), _taken(prompt, row, range(len(learned)))))
    rewards = [build("reward", each) for each in config.rewards]
    result = check_limits(config.limits, pairs, None, rewards, is_confirmed=bool(config.evaluate.rewards))
    if not result.broken:
        return ""
    faults = " and ".join(fault for each in result.faults.values() for fault in each)
    remedy = f"add {faults} to {config.limits_key}.allow" if faults else f"relax {config.limits_key}"
    return (
        f"The accepted responses already break {' and '.join(result.broken)}: {'; '.join(result.broken.values())}. "
        f"A model that learns this will not be called better. Correct the reward, or {remedy} if the task asks for it."
    )


def _taken(prompt: dict[str, Any], row: Mapping[str, Any], places: Sequence[int]) -> Responses:
    reasons, episodes = row.get("finish_reasons") or (), row.get("episodes") or ()
    return SampledResponses(
        **prompt,
        responses=tuple(row["responses"][place] for place in places),
        finish_reasons=tuple(reasons[place] for place in places if reasons),
        episodes=tuple(episodes[place] for place in places if episodes),
    )


def stored_accepted_warning(config: RunConfig, artifacts: Mapping[str, Artifact]) -> str:
    """The same for the stages of a run that samples."""
    sources = [artifacts[name] for name in ("prompts", "sample", "select", "pair")]
    columns = view(Responses, Episodes, Accepted, PreferencePairs)
    return accepted_warning(
        config, (vars(row) for i in each_shard(sources) for row in read_rows(sources, i, columns))
    )
