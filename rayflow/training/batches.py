"""Which worker computes which groups in which forward pass: a pure function, the same on every worker.

Nobody sends the plan: each worker derives it from the seed and the groups. Every worker gets the same number of
micro-steps for each optimizer step, because a collective that one worker does not enter hangs all others; where there
is nothing left to do, it repeats a response with weight 0.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import count, zip_longest

import numpy as np

from rayflow.core.seeds import rng
from rayflow.training.pack import HEAD_TOKENS, MOST_PADDING
from rayflow.training.shares import Share, joined_up_to, within_budget

_Load = tuple[int, list[int]]  # tokens, and the shares that have them
_Pass = tuple[Share, ...]

_FINER = (1, 2, 4)
"""With several workers, groups are also tried in shares of a worker's tokens divided by these."""
_MANY_GROUPS = 8
_GAIN = 0.98
"""Smaller shares repeat prompts, so they are taken only if the step then takes less than this part of the time."""


@dataclass(frozen=True)
class MicroStep:
    """One pass of one worker.

    Attributes:
        shares: what it holds, each of another group.
        weight: 1, or 0 for a repeated response that only keeps the worker in step with the others.
        head_chunks: in how many pieces the logits are computed: as many as the worker with the most tokens needs,
            since under ZeRO-3 all workers fetch the weights of a head with an adapter together for each.
    """

    shares: _Pass
    weight: int = 1
    head_chunks: int = 1


@dataclass(frozen=True)
class OptimizerStep:
    """One global batch.

    Attributes:
        epoch: 0-based.
        groups: the batch, in shuffled order.
        micro_steps: for each worker its micro-steps; all of the same number.
        looks: for each worker the passes without gradients that come first, all of the same number: of the shares
            that are cut from responses which the loss reads together.
    """

    epoch: int
    groups: tuple[int, ...]
    micro_steps: tuple[tuple[MicroStep, ...], ...]
    looks: tuple[tuple[MicroStep, ...], ...]

    def duration(self, shared: bool) -> int:
        """Tokens of the longest worker in each pass, added up; a pass without gradients counts a third."""
        steps, looks = (
            sum(
                max(padded_tokens(step.shares, shared) for step in together)
                for together in zip(*each, strict=True)
            )
            for each in (self.micro_steps, self.looks)
        )
        return steps + looks // 3

    def fractions_done(self, rank: int, shared: bool) -> Iterator[float]:
        """After each forward and each backward pass of a worker, in their order. A backward pass counts twice."""
        costs = [padded_tokens(each.shares, shared) for each in self.looks[rank]]
        costs += [n * padded_tokens(each.shares, shared) for each in self.micro_steps[rank] for n in (1, 2)]
        return iter((np.cumsum(costs) / sum(costs)).tolist())


@dataclass(frozen=True)
class Batching:
    """How an epoch is cut.

    Attributes:
        batch_size: groups of one optimizer step, over all workers; the last step of an epoch may have fewer.
        world_size: workers.
        micro_batch_tokens: padded tokens of one forward pass.
        seed: of the shuffle.
        shared: whether a prompt is computed once for the responses of a share (see `pack.Layout`).
    """

    batch_size: int
    world_size: int
    micro_batch_tokens: int
    seed: int
    shared: bool = True

    def shuffled(self, members: Sequence[int], epoch: int) -> np.ndarray:
        """The groups of an epoch in the order of training, [n] int64."""
        return np.asarray(members, dtype=np.int64)[rng(self.seed, "train", epoch).permutation(len(members))]


def epoch_plan(
    batching: Batching,
    components: Callable[[int], list[Share]],
    members: Sequence[int],
    epoch: int,
    done: int = 0,
) -> Iterator[OptimizerStep]:
    """The optimizer steps of one epoch, made one by one; every group of `members` occurs once with weight 1.

    The batches (which groups share an optimizer step) depend on the seed, the epoch and `batch_size` only,
    so another number of workers trains on the same batches.

    Args:
        batching: sizes and seed.
        components: gives a group's `shares.components`.
        members: the groups to train on.
        epoch: 0-based; each epoch has its own shuffle.
        done: how many of its steps to pass over.
    """
    order = batching.shuffled(members, epoch)
    size = batching.batch_size
    for begin in range(done * size, len(order), size):
        yield _optimizer_step(epoch, order[begin : begin + size].tolist(), batching, components)


def padded_tokens(shares: Sequence[Share], shared: bool) -> int:
    """Tokens of one forward pass, padding included."""
    if shared:
        return sum(share.tokens(True) for share in shares)
    width = max((share.prompt + max(share.lengths) for share in shares), default=0)
    return width * sum(len(share.responses) for share in shares)


def _optimizer_step(
    epoch: int, batch: list[int], batching: Batching, components: Callable[[int], list[Share]]
) -> OptimizerStep:
    """Micro-steps of each worker for one global batch, from the largest shares that keep the workers busy."""
    budget, shared = batching.micro_batch_tokens, batching.shared
    groups = [within_budget(components(index), budget, shared) for index in batch]

    def plan(limit: float) -> OptimizerStep:
        shares = [share for group in groups for share in joined_up_to(group, limit, shared)]
        smallest = min(shares, key=lambda share: share.prompt + min(share.lengths))
        length, response = min(zip(smallest.lengths, smallest.responses, strict=True))
        idle = (Share(smallest.group, (response,), smallest.prompt, (length,)),)
        cut = [share for share in shares if share.is_cut]
        return OptimizerStep(epoch, tuple(batch), *(_dealt(each, idle, batching) for each in (shares, cut)))

    best = plan(budget)
    # With many groups for each worker, whole groups even out.
    is_coarse = batching.world_size > 1 and len(batch) < _MANY_GROUPS * batching.world_size
    if is_coarse and any(len(group) > 1 for group in groups):
        each_worker = sum(sum(s.lengths) for group in groups for s in group) / batching.world_size
        limits = {min(budget, each_worker / parts) for parts in _FINER} | {budget / parts for parts in _FINER}
        for limit in sorted(limits - {budget}, reverse=True):
            if (finer := plan(limit)).duration(shared) < _GAIN * best.duration(shared):
                best = finer
    return best


def _dealt(shares: list[Share], idle: _Pass, batching: Batching) -> tuple[tuple[MicroStep, ...], ...]:
    """As many passes for every worker, the longest first: who has fewer repeats `idle` with weight 0."""
    if not shares:
        return ((),) * batching.world_size
    tokens = {place: share.tokens(batching.shared) for place, share in enumerate(shares)}
    own = [[shares[place] for place in places] for places in balanced(tokens, batching.world_size)]
    plans = [_filled(each, batching) for each in own]
    most = max(map(len, plans))
    if batching.world_size > 1:
        plans = [_evened(each, plan, most, batching) for each, plan in zip(own, plans, strict=True)]
    steps: list[list[MicroStep]] = [[] for _ in plans]
    for plan in plans:
        plan.sort(key=lambda each: -padded_tokens(each, batching.shared))
    for passes in zip_longest(*plans, fillvalue=idle):
        chunks = max(1, math.ceil(max(sum(sum(s.lengths) for s in each) for each in passes) / HEAD_TOKENS))
        for worker, each in zip(steps, passes, strict=True):
            worker.append(MicroStep(each, int(each is not idle), chunks))
    return tuple(map(tuple, steps))


def _longest_first(shares: Iterable[Share], shared: bool) -> list[Share]:
    def size(share: Share) -> int:
        return share.tokens(True) if shared else share.prompt + max(share.lengths)

    return sorted(shares, key=lambda share: (-size(share), share.group, share.responses))


def _with(held: _Pass, share: Share, batching: Batching) -> _Pass | None:
    """A pass with one more share; None if it would exceed the budget, or hold more than `MOST_PADDING` of padding."""
    same = next((each for each in held if each.group == share.group), None)
    both = (*held, share) if same is None else tuple(s.joined(share) if s is same else s for s in held)
    own = sum(each.tokens(batching.shared) for each in both)
    limit = min(batching.micro_batch_tokens, (1 + MOST_PADDING) * own)
    return both if not held or padded_tokens(both, batching.shared) <= limit else None


def _filled(shares: list[Share], batching: Batching) -> list[_Pass]:
    """Few passes: each share goes into the first one that has room."""
    passes: list[_Pass] = []
    for share in _longest_first(shares, batching.shared):
        for place, held in enumerate(passes):
            if (both := _with(held, share, batching)) is not None:
                passes[place] = both
                break
        else:
            passes.append((share,))
    return passes


def _evened(shares: list[Share], filled: list[_Pass], number: int, batching: Batching) -> list[_Pass]:
    """Up to `number` passes of similar size, since workers wait for each other in every pass; else `filled`."""
    passes: list[_Pass] = [()] * number
    for share in _longest_first(shares, batching.shared):
        passes.sort(key=lambda held: padded_tokens(held, batching.shared))
        for place, held in enumerate(passes):
            if (both := _with(held, share, batching)) is not None:
                passes[place] = both
                break
        else:
            return filled
    return [held for held in passes if held]


def balanced(tokens: dict[int, int], world_size: int) -> list[list[int]]:
    """Shares of the same number of groups, or of one fewer where they do not divide, and of about equal tokens.

    The groups are dealt in rounds, longest first, one to each worker. Of the rounds, the two that differ most
    within are joined, most tokens to fewest, until one is left: the largest differencing method for parts of
    equal size (Michiels, Korst, Aarts and van Leeuwen, STACS 2003). Joining never makes a difference larger, so
    workers differ by no more than the groups of one round did. Then the worker with the most and the one with
    the fewest exchange two groups for as long as that brings them closer.

    Args:
        tokens: of each group, by its index.
        world_size: workers.

    Returns:
        For each worker its groups.
    """
    order = sorted(tokens, key=lambda i: (-tokens[i], i))
    tie = count()

    def entry(shares: list[_Load]) -> tuple[int, int, list[_Load]]:
        shares = sorted(shares, key=lambda share: (-share[0], share[1]))
        return shares[-1][0] - shares[0][0], next(tie), shares

    rounds = []
    for start in range(0, len(order), world_size):
        dealt: list[_Load] = [(tokens[i], [i]) for i in order[start : start + world_size]]
        rounds.append(entry(dealt + [(0, [])] * (world_size - len(dealt))))
    heapq.heapify(rounds)
    while len(rounds) > 1:
        (_, _, one), (_, _, other) = heapq.heappop(rounds), heapq.heappop(rounds)
        joined = [(a + b, x + y) for (a, x), (b, y) in zip(one, reversed(other), strict=True)]
        heapq.heappush(rounds, entry(joined))
    shares = [groups for _, groups in rounds[0][2]]
    while _exchange(shares, tokens):
        pass
    return shares


def _exchange(shares: list[list[int]], tokens: dict[int, int]) -> bool:
    """Swap the two groups that best even out the largest and the smallest share; False if none does."""
    loads = [sum(tokens[i] for i in share) for share in shares]
    most, fewest = shares[int(np.argmax(loads))], shares[int(np.argmin(loads))]
    gap = max(loads) - min(loads)
    if not fewest or not gap:
        return False
    more, less = (np.array([tokens[i] for i in share]) for share in (most, fewest))
    moved = more[:, None] - less
    x, y = np.unravel_index(np.abs(2 * moved - gap).argmin(), moved.shape)
    if not 0 < moved[x, y] < gap:
        return False
    most[x], fewest[y] = fewest[y], most[x]
    return True
