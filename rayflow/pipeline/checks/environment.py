"""Checks of a job with an environment: the model can call tools, and an episode can begin."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace

from rayflow.core.options import build
from rayflow.core.rows import Prompt
from rayflow.environments.host import Description, ToolHost
from rayflow.environments.rollout import Opening, opening_of, required_call_format
from rayflow.errors import ConfigError, DataError, ModelError
from rayflow.models.chat.template import prompt_token_ids
from rayflow.models.chat.tool_results import ToolResults
from rayflow.models.resolve import load_tokenizer, resolve_model
from rayflow.pipeline.checks.data import Looked
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.rewards.environment import reads_environment
from rayflow.runtime.coroutines import LoopThread
from rayflow.sources.read import DUPLICATES, OTHER_CHECKS


def check_environment(plan: Plan, looked: Sequence[Looked]) -> list[Looked]:
    """Reset the environment with the first row. No tool is called, since a call may have side effects.

    Returns:
        `looked`, whose first source has a note on the tools, and shows that row as the model will read it.

    Raises:
        ModelError: the chat template has no tools.
        ConfigError, DataError: the environment cannot be imported, described or reset.
    """
    stages = (each for each in plan.stages.values() if isinstance(each, SampleStage) and each.environment)
    stage, result = next(stages, None), list(looked)
    place = next((index for index, each in enumerate(looked) if each.survey.first), None)
    if stage is None or stage.environment is None or place is None:
        return result
    source, tokenizer = looked[place], load_tokenizer(resolve_model(plan.config.model))
    required_call_format(tokenizer)
    for each in looked if stage.environment.factory else ():
        _check_distinct(each)
    with closing(ToolHost(stage.environment)) as host, closing(LoopThread("environment")) as loop:
        try:
            description, opening = loop.run(_tried(host, source.survey.first[0]))
        except DataError as error:
            raise DataError(f"{source.source.name}, first prompt: {error}") from None
    tools = opening.start.tools
    names = [tool["function"]["name"] for tool in tools]
    try:
        num_tokens = len(prompt_token_ids(tokenizer, opening.prompt, stage.chat))
        ToolResults(tokenizer, stage.chat, tools, names[:1], 1, tokenizer.eos_token_id)
    except DataError as error:
        raise ModelError(str(error)) from None
    is_read = any(reads_environment(build("reward", each)) for each in plan.checks.rewards)
    if is_read and not description.has_reward:
        raise ConfigError("The environment has no method get_reward(). Add it, or set another reward.")
    unread = (
        "The environment's get_reward() is not used. TRL adds it to the other rewards: for that, make `environment` a "
        "member of an ensemble."
    )
    note = f"The model may call {', '.join(names)}. With their definitions, the first prompt has {num_tokens:,} tokens."
    doubts = (unread,) if description.has_reward and plan.checks.rewards and not is_read else ()
    result[place] = replace(
        source, shown=opening.prompt, notes=(*source.notes, note), doubts=(*source.doubts, *doubts)
    )
    return result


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


async def _tried(host: ToolHost, row: Prompt) -> tuple[Description, Opening]:
    return await host.description(), await opening_of(host, row)
