"""Prompts that leave no room for their response, found before anything is trained."""

from __future__ import annotations

from contextlib import suppress
from itertools import islice

from rayflow.core.formatting import count
from rayflow.core.rows import Prompt
from rayflow.engines.base import engine_needs, is_endpoint
from rayflow.errors import DataError, ModelError
from rayflow.models.chat.template import prompt_token_ids
from rayflow.models.resolve import context_length, load_tokenizer, resolve_model
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.sources.survey import Survey

_HELD_OUT_ROWS = 10_000
_TEMPLATE_TOKENS = 256
"""Room for a chat template's own text. A prompt with fewer bytes than the rest needs no tokenizer."""


def long_prompts(plan: Plan, stage: PromptStage, seen: Survey) -> list[str]:
    """A warning about the held-out prompts of a run that are too long to be answered.

    Raises:
        DataError: so many that their stage would fail, which comes after the training.
    """
    config = plan.config
    samplers = (each for each in plan.stages.values() if isinstance(each, SampleStage))
    sampler = next((each for each in samplers if stage.name in each.inputs), None)
    if sampler is None or is_endpoint(sampler.engine_options):
        return []
    model, max_tokens = resolve_model(config.model), sampler.sampling.max_tokens
    limit = engine_needs(sampler.engine_options).max_model_len
    usable = seen.all_rows or (row for row in stage.read() if isinstance(row, Prompt))
    rows = list(islice(usable, _HELD_OUT_ROWS))
    if len(rows) < _HELD_OUT_ROWS:
        seen.searched = rows
    try:
        context = min(context_length(model, limit), limit or 2**62)
        unsure = context - max_tokens - _TEMPLATE_TOKENS - len(str(sampler.chat.system).encode())
        suspects = [row for row in rows if len((row.text + row.metadata).encode(errors="replace")) > unsure]
        tokenizer = load_tokenizer(model) if suspects else None
    except ModelError:
        return []  # the model's own check says why
    if max_tokens >= context:
        return []  # the sample stage's own check refuses that setting
    lengths = []
    for row in suspects:
        with suppress(DataError, ModelError):
            lengths.append(len(prompt_token_ids(tokenizer, row, sampler.chat)))
    if not (too_long := [each for each in lengths if each + max_tokens > context]):
        return []
    told = (
        f"{len(too_long):,} of {count(len(rows), 'prompt')} cannot be answered: with {max_tokens:,} tokens for the "
        f"response, they exceed the context of {context:,}. The longest has {max(too_long):,} tokens. Lower "
        "sample.max_tokens, raise sample.engine.max_model_len if the model allows more, or remove those rows."
    )
    if len(too_long) > config.max_failed_fraction * len(rows) and len(rows) < _HELD_OUT_ROWS:
        raise DataError(f"{stage.source.name}: {told}")
    return [told]
