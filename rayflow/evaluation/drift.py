"""How far training has changed a model on ordinary prompts, which have nothing to do with its task.

Both models answer at temperature 1, without the run's system message. The KL uses the 256 most likely tokens at each
position and one entry for all others, so it is a close lower bound. `stay_close` trains on 48 other bundled prompts.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from rayflow.core.formatting import count, percent
from rayflow.core.rows import SampledResponses
from rayflow.core.seeds import rng
from rayflow.core.stats import bootstrap_ratio
from rayflow.core.text import repeated_fraction, split_words


@dataclass(frozen=True, kw_only=True)
class Drift:
    """The trained model against the starting model.

    Attributes:
        kl, low, high: KL(start || trained) in nats per token of the starting model's responses, with its 95% interval.
        start_tokens, policy_tokens: the mean length of each model's responses.
        start_repetition, policy_repetition: the mean fraction of a response's word 3-grams that repeat.
    """

    kl: float
    low: float
    high: float
    num_prompts: int
    start_tokens: float
    policy_tokens: float
    start_repetition: float
    policy_repetition: float

    @property
    def sentence(self) -> str:
        """For the first lines of a report."""
        return (
            f"Drift on {count(self.num_prompts, 'ordinary prompt')}: KL {self.kl:.3f} nats per token, length "
            f"{self.start_tokens:.0f} → {self.policy_tokens:.0f} tokens, repetition "
            f"{percent(self.start_repetition, 0)} → {percent(self.policy_repetition, 0)}."
        )


def drift(
    start: Sequence[SampledResponses], policy: Sequence[SampledResponses], nats: Mapping[str, float]
) -> Drift | None:
    """From both models' responses and the summed KL of each prompt; None if no prompt has all three."""
    common = {row.prompt_id for row in policy} & nats.keys()
    if not common:
        return None
    start, policy = ([row for row in rows if row.prompt_id in common] for rows in (start, policy))
    before, after = (np.array([len(row.token_ids[0]) for row in rows], float) for rows in (start, policy))
    kl, low, high = bootstrap_ratio(np.array([nats[row.prompt_id] for row in start]), before, rng(0, "drift"))
    return Drift(
        kl=kl,
        low=low,
        high=high,
        num_prompts=len(common),
        start_tokens=float(before.mean()),
        policy_tokens=float(after.mean()),
        start_repetition=_repetition(start),
        policy_repetition=_repetition(policy),
    )


def _repetition(rows: Sequence[SampledResponses]) -> float:
    texts = (" ".join((*row.thoughts, *row.responses)) for row in rows)
    return float(np.mean([repeated_fraction(split_words(text)) for text in texts]))
