"""The sequence lengths of a training run, as far as they decide its memory: measured, or assumed by a plan."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from rayflow.training.dataset import GroupFile, GroupLengths
from rayflow.training.shares import Share, components, joined_up_to, within_budget

Lengths = tuple[int, tuple[int, ...]]
"""The tokens of a prompt, and of each of its responses."""

_SAMPLE = 64
"""Groups from which the work of a token budget is estimated."""


@dataclass(frozen=True)
class PassSizes:
    """What the forward passes of one worker can hold.

    Attributes:
        longest: tokens of the longest prompt with one response. It is never split, whatever the token budget.
        step_tokens: the most tokens that a worker gets in one optimizer step.
        shared: whether prefix sharing is used.
        densest: the groups with the most prompt copies per token. With prefix sharing, attention keeps a copy of the
            prompt's keys and values for each response.
        sample: some groups, each as its `shares.components`.
        step_copies: the most copied prompt tokens that a worker gets in one optimizer step.
        on_cpu: whether the passes run on a CPU.
    """

    longest: int = 0
    step_tokens: float = math.inf
    shared: bool = True
    densest: tuple[Lengths, ...] = ()
    sample: tuple[tuple[Share, ...], ...] = ()
    step_copies: float = math.inf
    on_cpu: bool = False

    @classmethod
    def measured(
        cls, groups: GroupFile, lengths: GroupLengths, per_worker: int, shared: bool, separable: bool
    ) -> PassSizes:
        """From the training data.

        Args:
            groups, lengths: the data and its sizes.
            per_worker: the groups that a worker gets in one optimizer step.
            shared: see above.
            separable: whether the loss allows splitting a group between its pairs.
        """
        members = np.flatnonzero(lengths.num_responses)
        sequences = lengths.prompt + lengths.response_max
        tokens = lengths.prompt + lengths.response_total if shared else lengths.num_responses * sequences
        copies = (lengths.num_responses * lengths.prompt)[members]
        density = copies / tokens[members]
        densest = members[np.argsort(-density, kind="stable")[:per_worker]].tolist()
        sampled = {i: groups[i] for i in members[:: max(1, len(members) // _SAMPLE)].tolist()}
        return cls(
            longest=int(sequences[members].max(initial=0)),
            step_tokens=int(np.sort(tokens[members])[-per_worker:].sum()),
            step_copies=int(np.sort(copies)[-per_worker:].sum()),
            shared=shared,
            densest=tuple((int(lengths.prompt[i]), tuple(lengths.responses_of(i))) for i in densest),
            sample=tuple(
                tuple(
                    components(
                        i, len(g.prompt_token_ids), g.response_token_ids, g.pairs if separable else None
                    )
                )
                for i, g in sampled.items()
            ),
        )

    @classmethod
    def assumed(cls, prompt: int, response: int, responses: int, together: int, shared: bool) -> PassSizes:
        """Of equal groups with so many responses, of which the loss needs `together` in one pass."""
        parts = (tuple(range(responses))[i : i + together] for i in range(0, responses, together))
        return cls(
            longest=prompt + response,
            shared=shared,
            densest=((prompt, (response,) * responses),),
            sample=(tuple(Share(0, part, prompt, (response,) * len(part)) for part in parts),),
        )

    def pass_tokens(self, budget: int) -> int:
        """The tokens of the largest pass under a token budget."""
        return int(max(self.longest, min(budget, self.step_tokens)))

    def largest_pass(self, budget: int) -> list[Lengths]:
        """A pass of `pass_tokens` that takes the most memory: the most prompt copies, or else the longest rows."""
        tokens = self.pass_tokens(budget)
        if not self.shared or not self.densest:
            rows = math.ceil(tokens / (self.longest or tokens))
            return [(1, (tokens // rows - 1,))] * rows
        found: list[Lengths] = []
        copies = 0
        while tokens > 1:
            prompt, responses = self.densest[len(found) % len(self.densest)]
            if copies >= self.step_copies:
                prompt, responses = 1, (self.longest - 1,)
            prompt = min(max(1, prompt), tokens - 1)
            kept = _first_tokens(sorted(responses), tokens - prompt)
            found.append((prompt, kept))
            tokens -= prompt + sum(kept)
            copies += prompt * len(kept)
        return found

    def prompt_copies(self, budget: int) -> int:
        """The copied prompt tokens in `largest_pass`."""
        if not self.shared or not self.densest:
            return 0
        return sum(prompt * len(responses) for prompt, responses in self.largest_pass(budget))

    def work(self, budget: int) -> float:
        """The tokens computed for the sample. A small budget repeats prompts, and adds passes without gradients."""
        shares = (
            share
            for group in self.sample
            for share in joined_up_to(within_budget(group, budget, self.shared), budget, self.shared)
        )
        return sum(share.tokens(self.shared) * (4 / 3 if share.is_cut else 1) for share in shares)

    def num_shares(self, budget: int) -> int:
        """The most parts of one group in the sample that different workers can compute."""
        return max((len(within_budget(group, budget, self.shared)) for group in self.sample), default=0)

    @property
    def unsplit(self) -> int:
        """The budget with which no group of the sample needs a pass without gradients."""
        return max((share.tokens(self.shared) for group in self.sample for share in group), default=0)


def _first_tokens(lengths: Sequence[int], tokens: int) -> tuple[int, ...]:
    """The lengths of the responses that fit into so many tokens; the last one is truncated."""
    ends = np.minimum(np.cumsum([0, *lengths]), tokens)
    return tuple(length for length in np.diff(ends).tolist() if length)
