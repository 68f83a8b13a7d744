"""Checks of a job with an environment: the model can call tools, and an episode can begin."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from itertools import compress
from typing import Any

from rayflow.core.options import build
from rayflow.core.rows import Prompt
from rayflow.environments.host import Description, ToolHost
from rayflow.environments.rollout import opening_of, required_call_format
from rayflow.errors import ConfigError, DataError, ModelError
from rayflow.models.chat.template import prompt_token_ids
from rayflow.models.chat.tool_results import ToolResults
from rayflow.models.resolve import load_tokenizer, resolve_model
from rayflow.pipeline.checks.data import Looked
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.rewards.environment import reads_environment
from rayflow.runtime.coroutines import LoopThread
from rayflow.sources.read import DUPLICATES, OTHER_CHECKS


def check_environment(plan: Plan, looked: Sequence[Looked]) -> list[Looked]:
    """Reset the environment with each source's first row. No tool is called, since a call may have side effects.

    Returns:
        `looked`, with notes on the tools, and with that row as the model will read it.

    Raises:
        ModelError: the chat template has no tools.
        ConfigError, DataError: the environment cannot be imported, described or reset.
    """
    stages = [each for each in plan.stages.values() if isinstance(each, SampleStage) and each.environment]
    if not stages or stages[0].environment is None or not any(each.survey.first for each in looked):
        return list(looked)
    environment, tokenizer = stages[0].environment, load_tokenizer(resolve_model(plan.config.model))
    required_call_format(tokenizer)
    inputs = [plan.stages[name] for stage in stages for name in stage.inputs]
    sources = [each.source for each in inputs if isinstance(each, PromptStage)]
    is_sampled = [each.source in sources and bool(each.survey.first) for each in looked]
    for each in compress(looked, is_sampled) if environment.factory else ():
        _check_distinct(each)
    with closing(ToolHost(environment)) as host, closing(LoopThread("environment")) as loop:
        doubts = _reward_warnings(plan, loop.run(host.description()))
        found = [
            loop.run(_with_tools(each, host, tokenizer)) if has_tools else each
            for each, has_tools in zip(looked, is_sampled, strict=True)
        ]
    return [replace(found[0], doubts=(*found[0].doubts, *doubts)), *found[1:]]


async def _with_tools(looked: Looked, host: ToolHost, tokenizer: Any) -> Looked:
    try:
        opening = await opening_of(host, looked.survey.first[0])
    except DataError as error:
        raise DataError(f"{looked.source.name}, first prompt: {error}") from None
    tools = opening.start.tools
    names = [tool["function"]["name"] for tool in tools]
    try:
        num_tokens = len(prompt_token_ids(tokenizer, opening.prompt, looked.chat))
        ToolResults(tokenizer, looked.chat, tools, names[:1], 1, tokenizer.eos_token_id)
    except DataError as error:
        raise ModelError(str(error)) from None
    note = (
        f"The model may call {', '.join(names)}. With the tools, the first prompt has {num_tokens:,} tokens."
    )
    return replace(looked, shown=opening.prompt, notes=(*looked.notes, note))


def _reward_warnings(plan: Plan, description: Description) -> list[str]:
    is_read = any(reads_environment(build("reward", each)) for each in plan.checks.rewards)
    if is_read and not description.has_reward:
        raise ConfigError("The environment has no method get_reward(). Add it, or set another reward.")
    if is_read or not (description.has_reward and plan.checks.rewards):
        return []
    return [
        "The environment's get_reward() is not used. TRL adds it to the other rewards: for that, make `environment` a "
        "member of an ensemble."
    ]


def _check_distinct(looked: Looked) -> None:
    """In TRL, all rows may have one prompt, which `reset` completes. Here the prompt is a row's identity."""
    seen = looked.survey
    repeated = seen.dropped[OTHER_CHECKS] + seen.dropped[DUPLICATES[Prompt]]
    if repeated > seen.num_usable:
        raise DataError(
            f"{looked.source.name}: {repeated:,} of {seen.num_rows:,} rows repeat an earlier prompt, and would be "
            "dropped, although the environment may give them another task. Make the prompts differ, for instance by "
            'a column: prompt_template: "Task {id}. {prompt}". Remove rows that are real duplicates.'
        )
