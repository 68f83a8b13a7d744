"""What a run's stored training prompts have in common, which a request to its model must have too."""

from __future__ import annotations

from itertools import chain, islice

from rayflow.core.rows import Prompt
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows
from rayflow.storage.artifact import each_shard

_SAMPLE = 200


def first_prompts(plan: Plan, number: int = _SAMPLE) -> list[Prompt]:
    """Of a finished stage `prompts`."""
    sources = [plan.artifacts["prompts"]]
    return list(
        islice(
            chain.from_iterable(read_rows(sources, index, Prompt) for index in each_shard(sources)), number
        )
    )


def is_chat(plan: Plan) -> bool | None:
    """None where the prompts are of both kinds."""
    kinds = {row.prompt is None for row in first_prompts(plan)}
    return kinds.pop() if len(kinds) == 1 else None


def system_message(plan: Plan) -> str | None:
    """The data's own, if all prompts share one; else `chat.system`."""
    found = set()
    for row in first_prompts(plan):
        has_own = bool(row.messages) and row.messages[0]["role"] == "system"
        found.add(row.messages[0]["content"] if has_own else plan.config.chat.system)
    return found.pop() if len(found) == 1 else plan.config.chat.system
