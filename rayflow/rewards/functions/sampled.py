"""What TRL's reward functions read besides a response's answer: its reasoning trace and its token ids."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from rayflow.rewards.functions.columns import source_file

_READS_REASONING = re.compile(r"think>|^\s*(?:from|import) trl\b", re.M)


class SampledText(str):
    """An answer that knows how it was sampled. It is a string, so ensembles and chains pass it on unchanged."""

    thoughts: str = ""
    token_ids: Sequence[int] | None = None


def sampled_texts(
    answers: Sequence[str], thoughts: Sequence[str] = (), token_ids: Sequence[Any] = ()
) -> list[str]:
    """The answers with their reasoning traces and token ids, where there are any."""
    texts = [SampledText(answer) for answer in answers]
    for text, trace in zip(texts, thoughts, strict=False):
        text.thoughts = trace
    for text, ids in zip(texts, token_ids, strict=False):
        text.token_ids = (
            None if len(ids) and ids[0] < 0 else ids
        )  # a refresh's stored responses have placeholders
    return [*texts]


def whole_message(answer: str) -> str:
    """An answer after its reasoning trace."""
    return f"{answer.thoughts}{answer}" if isinstance(answer, SampledText) else answer


def expects_reasoning(function: str) -> bool:
    """Whether a function is TRL's own, or its module imports TRL or looks for <think> tags. It is not imported."""
    module = function.partition(":")[0]
    path = source_file(module)
    return module.split(".")[0] == "trl" or bool(
        path and _READS_REASONING.search(path.read_text(errors="replace"))
    )
