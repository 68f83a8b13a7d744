"""Checks of a run in which other models than the policy answer. No endpoint is asked."""

from __future__ import annotations

from collections.abc import Sequence

from rayflow.engines.base import engine_needs
from rayflow.errors import ConfigError, DataError, ModelError
from rayflow.models.chat.template import prompt_token_ids
from rayflow.models.chat.tool_use import tool_use_of
from rayflow.models.resolve import chat_template, load_tokenizer
from rayflow.pipeline.checks.data import Looked
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.sample import SampleStage, why_not_asked
from rayflow.sources.survey import Survey

_ROWS = 8


def check_sources(plan: Plan, looked: Sequence[Looked]) -> None:
    """Refuse training prompts that a source cannot be asked, or whose responses the policy could not encode.

    Raises:
        ConfigError, ModelError: with the source, and what to set.
    """
    for stage in plan.stages.values():
        if isinstance(stage, SampleStage) and stage.origin is not None:
            prompts = plan.stages["prompts"]
            assert isinstance(prompts, PromptStage)
            if found := next((each.survey for each in looked if each.source == prompts.source), None):
                _check(stage, found, plan.config.max_failed_fraction * found.num_usable)


def _check(stage: SampleStage, found: Survey, may_fail: float) -> None:
    assert stage.origin is not None
    name, policy, num_chats = stage.origin.name, stage.origin.policy, found.num_usable - found.num_texts
    if num_chats and chat_template(policy) == "" and stage.reencodes:
        raise ModelError(
            f"The tokenizer of {policy} has no chat template, with which the responses of '{name}' to chat prompts "
            "would be encoded. Use a policy with a chat template, or plain 'prompt' strings."
        )
    if not stage.models:
        api = engine_needs(stage.engine_options).api
        for count, is_chat in ((found.num_texts, False), (num_chats, True)):
            if count > may_fail and (reason := why_not_asked(api, is_chat)):
                raise ConfigError(f"Source '{name}' cannot take these prompts: {reason}.")
        return
    with_tools = [row for row in found.first if tool_use_of(row.metadata)][:_ROWS]
    errors = []
    for row in with_tools if stage.model != policy else ():
        try:
            prompt_token_ids(load_tokenizer(stage.model), row, stage.chat)
        except DataError as error:
            errors.append(error)
    if errors and len(errors) == len(with_tools):
        raise ModelError(f"Source '{name}': {errors[0]}")
