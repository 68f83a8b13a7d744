"""Two things that must hold for gold answers: the trained text gets full marks, and no prompt gives it away."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from rayflow.config import RunConfig
from rayflow.core.formatting import count
from rayflow.core.options import build
from rayflow.errors import ConfigError, RewardError
from rayflow.evaluation.constant import gold_verifier
from rayflow.sources.columns.names import standard
from rayflow.sources.prompt_template import IN_TEMPLATE, template_fields
from rayflow.sources.survey import Survey

_IN_PROMPT = ("prompt", "input", "system", "history", IN_TEMPLATE)


def gold_warnings(config: RunConfig, seen: Survey) -> Iterator[str]:
    """By the first training rows.

    Raises:
        ConfigError: the prompt has the answer, so every score would be too high.
    """
    source = config.prompts.train
    reward = build("reward", config.reward) if config.reward else None
    verifiers = [gold_verifier(reward, row) for row in seen.first]
    named = {source.target_column, *(each.options.column for each in verifiers if each)}
    in_prompt = [
        *template_fields(source.prompt_template or ""),
        *(name for use in _IN_PROMPT for name in seen.taken_as(use)),
    ]
    for name in sorted(filter(None, named)):
        if standard(name) in map(standard, in_prompt):
            raise ConfigError(
                f"The column '{name}' holds the right answers, and is also a part of the prompt. Set a prompt_template "
                f"without it, and target_column: {name}. If the prompt is meant to show them, copy the column."
            )
    failing = []
    for row, verifier in zip(seen.first, verifiers, strict=True):
        if config.source == "targets" and row.target and verifier and verifier.is_light:
            with suppress(RewardError):  # the rewards' own check names such a row
                if verifier.score(row, [row.target])[0] < 1 - 1e-9:
                    failing.append((row.target, verifier.gold_response(row)))
    if failing:
        yield (
            f"In {len(failing):,} of the first {count(len(seen.first), 'row')}, the trained text does not get "
            f"full marks from the run's reward: {failing[0][0]!r:.80} is trained, and {failing[0][1]!r:.80} is "
            "right. Let target_column and reward.column name the same answers."
        )
