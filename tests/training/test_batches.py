"""The schedule: nothing dropped, nobody waits for ever, the work is even."""

from __future__ import annotations

import dataclasses
import itertools
from collections import Counter
from random import Random

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rayflow.training import batches
from rayflow.training.batches import Batching, balanced, epoch_plan, padded_tokens
from rayflow.training.dataset import GroupLengths
from rayflow.training.options import TrainOptions
from rayflow.training.pack import HEAD_TOKENS, MOST_PADDING, Layout
from rayflow.training.shares import components

groups = st.lists(
    st.tuples(st.integers(1, 200), st.lists(st.integers(0, 200), min_size=1, max_size=6)),
    min_size=1,
    max_size=40,
)
batchings = st.builds(
    Batching,
    batch_size=st.integers(1, 20),
    world_size=st.integers(1, 5),
    micro_batch_tokens=st.integers(50, 1500),
    seed=st.integers(0, 2**31),
)
shared = st.tuples(st.booleans(), st.booleans())  # and whether the loss is separable
plenty = settings(max_examples=100, deadline=None)


def layout_of(groups, shared=True) -> Layout:
    """Of groups given as tokens of the prompt and of each response."""
    columns = [
        [prompt for prompt, _ in groups],
        [len(responses) for _, responses in groups],
        [sum(responses) for _, responses in groups],
        [max(responses) for _, responses in groups],
        [1] * len(groups),
    ]
    flat = np.array([n for _, responses in groups for n in responses], dtype=np.int32)
    return Layout(shared, GroupLengths(*np.array(columns, dtype=np.int64), flat))


def components_of(groups, separable=False):
    """Responses are distinct, and neighbours are pairs."""

    def of(index):
        prompt, lengths = groups[index]
        ids = [np.full(length + 1, place) for place, length in enumerate(lengths)]
        pairs = np.arange(len(lengths) // 2 * 2).reshape(-1, 2) if separable else None
        found = components(index, prompt, ids, pairs)
        return [dataclasses.replace(each, lengths=tuple(n - 1 for n in each.lengths)) for each in found]

    return of


def singles(lengths):
    return components_of([(length, [0]) for length in lengths])


def plan_of(groups, batching, shared=(True, False), epoch=0):
    """How many tokens a pass has, and the steps."""
    batching = dataclasses.replace(batching, shared=shared[0])
    steps = epoch_plan(batching, components_of(groups, shared[1]), range(len(groups)), epoch)
    return lambda micro_step: padded_tokens(micro_step.shares, shared[0]), list(steps)


def responses(groups, micro_step) -> list[tuple[int, int]]:
    """(group, response) of all that a pass computes."""
    return [(share.group, i) for share in micro_step.shares for i in share.responses]


@given(groups, batchings, shared, st.integers(0, 3))
@plenty
def test_every_response_is_trained_on_exactly_once_an_epoch(groups, batching, shared, epoch):
    _, plan = plan_of(groups, batching, shared, epoch)
    seen = Counter(
        response
        for step in plan
        for worker in step.micro_steps
        for m in worker
        if m.weight
        for response in responses(groups, m)
    )
    assert seen == Counter((g, i) for g, (_, own) in enumerate(groups) for i in range(len(own)))
    assert len(plan) == TrainOptions(batch_size=batching.batch_size).steps_per_epoch(len(groups))
    for step in plan:
        assert set(step.groups) == {s.group for w in step.micro_steps for m in w for s in m.shares}


@given(groups, batchings, shared)
@plenty
def test_what_the_loss_reads_together_is_in_one_pass_or_scored_first(groups, batching, shared):
    _, plan = plan_of(groups, batching, shared)
    for step in plan:
        looked = [r for worker in step.looks for m in worker if m.weight for r in responses(groups, m)]
        passes = [set(responses(groups, m)) for worker in step.micro_steps for m in worker if m.weight]
        assert len(looked) == len(set(looked))
        for share in (share for index in step.groups for share in components_of(groups, shared[1])(index)):
            together = {(share.group, i) for i in share.responses}
            if share.tokens(shared[0]) <= batching.micro_batch_tokens or len(together) == 1:
                assert any(together <= each for each in passes) and together.isdisjoint(looked)
            else:
                assert together <= set(looked)


@given(groups, batchings, shared)
@plenty
def test_every_worker_has_the_same_number_of_passes_and_none_is_empty(groups, batching, shared):
    _, plan = plan_of(groups, batching, shared)
    for step in plan:
        for passes in (step.micro_steps, step.looks):
            assert len(passes) == batching.world_size
            assert len({len(worker) for worker in passes}) == 1
            assert all(responses(groups, m) for worker in passes for m in worker)


@given(groups, batchings, shared)
@plenty
def test_all_workers_compute_logits_in_as_many_pieces_each_small_enough(groups, batching, shared):
    _, plan = plan_of(groups, batching, shared)
    for passes in (passes for step in plan for passes in (step.micro_steps, step.looks)):
        for together in zip(*passes, strict=True):
            tokens = [sum(groups[g][1][i] for g, i in responses(groups, m)) for m in together]
            (chunks,) = {m.head_chunks for m in together}
            assert chunks == max(1, -(-max(tokens) // HEAD_TOKENS))


@given(groups, batchings, shared)
@plenty
def test_a_pass_keeps_the_token_budget_unless_it_is_one_response(groups, batching, shared):
    tokens, plan = plan_of(groups, batching, shared)
    for step in plan:
        for m in (m for passes in (step.micro_steps, step.looks) for worker in passes for m in worker):
            fits = tokens(m) <= batching.micro_batch_tokens
            assert fits or len(responses(groups, m)) == 1


@given(groups, batchings, shared)
@plenty
def test_a_pass_of_several_groups_is_hardly_padded(groups, batching, shared):
    tokens, plan = plan_of(groups, batching, shared)
    for m in (m for step in plan for worker in step.micro_steps for m in worker if len(m.shares) > 1):
        own = sum(share.tokens(shared[0]) for share in m.shares)
        assert tokens(m) <= (1 + MOST_PADDING) * own


@given(groups, batchings, shared)
@plenty
def test_one_worker_splits_only_a_group_that_is_too_long(groups, batching, shared):
    _, plan = plan_of(groups, dataclasses.replace(batching, world_size=1), shared)
    for share in (share for step in plan for m in step.micro_steps[0] for share in m.shares):
        (whole,) = components_of(groups)(share.group)
        fits = whole.tokens(shared[0]) <= batching.micro_batch_tokens
        assert (share.responses == whole.responses) == (fits or len(whole.responses) == 1)


@pytest.mark.parametrize(("budget", "useful"), [(8192, 0.75), (16384, 0.85)])
def test_32_workers_with_32_prompts_a_step_are_busy(budget, useful):
    """Log-normal lengths around 500 and 1,000 tokens, which differ between prompts and within them."""
    rng = np.random.default_rng(0)
    drawn = [
        (
            int(500 * rng.lognormal(-0.125, 0.5)),
            (1000 * rng.lognormal(-0.08, 0.4) * rng.lognormal(-0.045, 0.3, 8))
            .clip(1, 3000)
            .astype(int)
            .tolist(),
        )
        for _ in range(320)
    ]
    tokens, plan = plan_of(drawn, Batching(32, 32, budget, seed=0), (True, True))
    assert not any(worker for step in plan for worker in step.looks)
    available = 32 * sum(step.duration(True) for step in plan)
    assert (
        sum(tokens(m) for step in plan for w in step.micro_steps for m in w if m.weight) >= 0.85 * available
    )
    assert sum(prompt + sum(lengths) for prompt, lengths in drawn) >= useful * available  # each prompt once


lengths = st.lists(st.integers(1, 5000), min_size=1, max_size=80)


@given(lengths, st.integers(1, 8))
@plenty
def test_workers_have_as_many_groups_and_differ_by_at_most_one_round_of_them(lengths, world_size):
    shares = balanced(dict(enumerate(lengths)), world_size)
    assert sorted(i for share in shares for i in share) == list(range(len(lengths)))
    assert max(map(len, shares)) - min(map(len, shares)) <= (len(lengths) % world_size > 0)
    ordered = sorted(lengths, reverse=True) + [0] * (-len(lengths) % world_size)
    rounds = [ordered[i : i + world_size] for i in range(0, len(ordered), world_size)]
    loads = [sum(lengths[i] for i in share) for share in shares]
    assert max(loads) - min(loads) <= max(r[0] - r[-1] for r in rounds)


@given(st.integers(2, 8), st.integers(8, 24), st.integers(0, 2**32), st.booleans())
@settings(max_examples=100, deadline=None, derandomize=True)
def test_tokens_are_within_a_tenth_for_the_lengths_of_data(world_size, each, seed, even):
    """Eight groups or more for each worker, of lengths that spread evenly, or with a long tail, as those of text.

    Hypothesis would draw fifteen equal groups and a longer one, which nobody can share out; see the next test.
    """
    rng, num = np.random.default_rng(seed), world_size * each
    drawn = rng.integers(100, 801, num) if even else np.minimum(rng.lognormal(6, 0.5, num), 1500)
    lengths = [int(length) for length in drawn]
    shares = balanced(dict(enumerate(lengths)), world_size)
    loads = [sum(lengths[i] for i in share) for share in shares]
    assert max(loads) <= 1.1 * min(loads)


def test_what_workers_compute_is_within_a_tenth_with_its_padding():
    """Passes of a budget that would hold a worker's whole share, of prompts and responses with long tails."""
    rng = np.random.default_rng(0)
    ragged = [
        (int(rng.lognormal(5, 0.6)) + 5, [int(n) + 3 for n in np.minimum(rng.lognormal(3.7, 0.5, 8), 200)])
        for _ in range(256)
    ]
    for world_size in (2, 4):
        tokens, plan = plan_of(ragged, Batching(32, world_size, 16384, seed=1))
        for step in plan:
            computed = [sum(tokens(m) for m in worker) for worker in step.micro_steps]
            assert max(computed) <= 1.1 * min(computed)


def test_tokens_are_within_a_tenth_wherever_any_choice_of_as_many_groups_is():
    """Of two workers with two to five groups each, against all choices: where one exists, it is nearly always found."""
    random, possible, missed = Random(0), 0, 0
    for _ in range(400):
        num = random.choice([4, 6, 8, 10])
        lengths = [random.choice([random.randint(1, 500), random.randint(100, 200)]) for _ in range(num)]
        within = sum(lengths) / 21  # apart by 10% of the smaller load
        halves = itertools.combinations(range(num), num // 2)
        best = min(abs(sum(lengths) - 2 * sum(lengths[i] for i in half)) for half in halves)
        one, other = (sum(lengths[i] for i in share) for share in balanced(dict(enumerate(lengths)), 2))
        possible += best <= within
        missed += best <= within < abs(one - other)
    assert possible > 200
    assert missed <= 0.02 * possible


def test_the_batches_do_not_depend_on_the_number_of_workers():
    layout, members = singles(range(10, 60)), range(50)
    one, four = (list(epoch_plan(Batching(8, w, 200, seed=3), layout, members, 1)) for w in (1, 4))
    assert [step.groups for step in one] == [step.groups for step in four]


def test_each_epoch_has_its_own_order():
    layout = singles([10] * 30)
    first, second = (list(epoch_plan(Batching(8, 1, 200, seed=3), layout, range(30), e)) for e in (0, 1))
    assert [s.groups for s in first] != [s.groups for s in second]


def test_a_worker_without_a_group_repeats_one_with_weight_zero():
    (step,) = epoch_plan(Batching(8, 3, 200, seed=0), singles([10, 30]), range(2), 0)
    idle = [m for worker in step.micro_steps for m in worker if not m.weight]
    assert [responses(None, m) for m in idle] == [[(0, 0)]]  # the shortest


def test_the_parts_of_a_group_by_hand():
    """Prompt 10, budget 40: each part has room for 30 tokens of responses, the longest first."""
    layout = layout_of([(10, [5, 20, 12, 8, 60])])
    parts = [batch.part for batch in layout.micro_batches([0], 40)]
    assert parts == [(4,), (1, 3), (0, 2)]
    apart = [batch.part for batch in layout_of([(10, [5, 20, 12, 8])], shared=False).micro_batches([0], 44)]
    assert apart == [(1,), (2, 3), (0,)]  # 1 x 30, 2 x 22, 1 x 15


def test_steps_that_are_done_are_passed_over_and_not_planned(monkeypatch: pytest.MonkeyPatch) -> None:
    """A million groups are planned as they are trained, and from where a resumed training is."""
    batching, layout = Batching(4, 2, 200, seed=3), singles([10] * 30)
    whole = list(epoch_plan(batching, layout, range(30), 0))
    assert list(epoch_plan(batching, layout, range(30), 0, done=5)) == whole[5:]
    planned: list[int] = []
    monkeypatch.setattr(batches, "_optimizer_step", lambda epoch, batch, *_: planned.append(len(batch)))
    next(epoch_plan(batching, layout, range(30), 0, done=5))
    assert planned == [4]
