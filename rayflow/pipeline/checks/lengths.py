"""Whether `sample.max_tokens` leaves room for the answers that the data itself gives."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from rayflow.config import RunConfig
from rayflow.core.formatting import percent
from rayflow.core.rows import Prompt
from rayflow.errors import ModelError
from rayflow.models.resolve import load_tokenizer

_REFERENCES = ("solution", "canonical_solution", "answer", "code")
_TOLERATED = 0.05


def short_responses(config: RunConfig, rows: Sequence[Prompt]) -> list[str]:
    """A warning where the right responses to many of these training prompts would be truncated."""
    if (config.source != "sampled" and not config.prompts.evaluation) or config.sample.resolved_sources:
        return []
    limit, named = config.sample.max_tokens, getattr(config.reward, "column", None)
    answers = [_longest_answer(row, (*_REFERENCES, named or "")) for row in rows]
    # No text has more tokens than bytes, so most runs load no tokenizer here.
    long, num_answers = [each for each in answers if len(each.encode()) > limit], sum(map(bool, answers))
    if len(long) > _TOLERATED * num_answers:
        with suppress(ModelError):
            encoded = load_tokenizer(config.model)(long, add_special_tokens=False)["input_ids"]
            lengths = [len(ids) for ids in encoded if len(ids) >= limit]
            if len(lengths) > _TOLERATED * num_answers:
                return [
                    f"sample.max_tokens={limit} is too short for {percent(len(lengths) / num_answers, 0)} "
                    f"of the data's own answers, which have up to {max(lengths):,} tokens. Raise it, since "
                    "truncated responses lose reward."
                ]
    return []


def _longest_answer(row: Prompt, names: Sequence[str]) -> str:
    columns = row.columns
    texts = (row.target, *(columns.get(name) for name in names))
    return max((each for each in texts if isinstance(each, str)), key=len, default="")
