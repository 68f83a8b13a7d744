"""A group that is longer than a pass gives the loss, the metrics and the gradients of the whole group."""

from __future__ import annotations

import dataclasses
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from transformers import AutoModelForCausalLM

from rayflow.losses.base import needs
from rayflow.models.prefix_sharing import SHARED_FAMILIES
from rayflow.training.backends.single import PlainBackend
from rayflow.training.batches import MicroStep, OptimizerStep
from rayflow.training.checkpoints import FolderStore
from rayflow.training.dataset import GroupFile, TrainingGroup, write_groups
from rayflow.training.global_batch import loss_inputs
from rayflow.training.loop import train
from rayflow.training.metrics import read_metrics
from rayflow.training.pack import Layout, lengths_of, pack, share_common_prefix
from rayflow.training.reference import ReferenceScorer
from rayflow.training.scorers import response_logprobs
from rayflow.training.shares import Share
from rayflow.training.steps import Steps
from tests.losses.helpers import every_loss
from tests.training.helpers import (
    gradients,
    random_branches,
    reproducible,
    small_job,
    tiny_config,
    write_random_groups,
)


def tiny(family: str):
    torch.manual_seed(0)
    config = tiny_config(family)
    return AutoModelForCausalLM.from_config(config, dtype=torch.float32, attn_implementation="sdpa").eval()


@pytest.mark.parametrize("shared", [True, False])
@pytest.mark.parametrize("family", sorted(SHARED_FAMILIES))
def test_the_parts_of_a_group_give_the_whole_groups_log_probabilities_and_gradients(family, shared):
    model, (group,) = tiny(family), random_branches(1, k=6, vocabulary=120)
    batches = Layout(shared, lengths_of([group])).micro_batches([0], len(group[0]) + 15)
    assert len(batches) > 1
    order = [i for batch in batches for i in batch.part]
    whole = response_logprobs(model, pack([group], shared=shared))[order]
    expected = gradients(model, whole)
    parts = torch.cat(
        [response_logprobs(model, pack(b.branches(lambda _: group), shared=shared)) for b in batches]
    )
    assert torch.allclose(parts, whole, atol=1e-4)
    assert (gradients(model, parts) - expected).norm() < 1e-3 * expected.norm()


@pytest.mark.parametrize("family", sorted(SHARED_FAMILIES))
def test_a_common_prefix_gives_the_log_probabilities_and_gradients_of_separate_rows(family):
    model, prefix = tiny(family), np.arange(20, dtype=np.int32)
    rests_and_responses = [([0, 7], [3, 4]), ([0], [5, ~6, 7]), ([0, 7], []), ([9, 9, 9], [8])]
    groups = [
        (np.append(prefix, rest).astype(np.int32), [np.array(response, np.int32)])
        for rest, response in rests_and_responses
    ]
    batch, separate = pack(share_common_prefix(groups), shared=True), pack(groups, shared=False)
    assert batch.forks == ((20, (4, 4, 2, 4)),) and batch.num_tokens.tolist() == [2, 2, 0, 1]
    assert batch.position_ids.flatten()[batch.ends].tolist() == [23, 23, 21, 23]
    plain = response_logprobs(model, separate)
    expected = gradients(model, plain)
    shared = response_logprobs(model, batch)
    assert torch.allclose(shared, plain, atol=1e-4)
    assert (gradients(model, shared) - expected).norm() < 1e-3 * expected.norm()


class Recorder(PlainBackend):
    """Keeps the gradient of the step instead of taking it."""

    def step(self, learning_rate: float) -> float:
        self.gradient = torch.cat([w.grad.flatten() for w in self.weights if w.grad is not None])
        for weight in self.weights:
            weight.grad = None
        return float(self.gradient.norm())


@pytest.fixture(scope="module")
def one_group(tiny_model, tmp_path_factory):
    """A group of six responses, of which one is the target, with pairs across the parts that it is split into."""
    folder = tmp_path_factory.mktemp("one")
    ((prompt, responses),) = random_branches(1, k=6, seed=5)
    rng = np.random.default_rng(1)
    scorer = ReferenceScorer(tiny_model, "float32")
    scorer.setup()
    (own,) = scorer.score([(prompt, responses)])
    reference = (own + rng.normal(0, 2, 6)).astype(np.float32)  # some pairs right, some wrong
    pairs = np.array([[0, 5], [4, 1], [2, 3], [3, 0]], dtype=np.int32)
    group = TrainingGroup(
        prompt_id="p",
        prompt_token_ids=prompt,
        response_token_ids=tuple(responses),
        rewards=np.array([0.9, 0.1, 0.5, 0.4, 0.7, 0.2]),
        ref_logprobs=reference,
        pairs=pairs,
        target=2,
        quantiles=np.array([1.0, 0.2, 0.6, 0.5, 0.8, 0.3], dtype=np.float32),
    )
    write_groups(folder / "groups.arrow", [group])
    return folder / "groups.arrow"


@pytest.fixture(scope="module")
def backend(tiny_model, one_group, tmp_path_factory):
    recorder = Recorder()
    recorder.setup(small_job(tiny_model, one_group, tmp_path_factory.mktemp("backend")))
    return recorder


@every_loss
def test_every_loss_has_the_whole_groups_gradient_and_metrics(
    loss, backend, tiny_model, one_group, tmp_path, request
):
    job = small_job(tiny_model, one_group, tmp_path)
    steps = Steps(job, GroupFile(one_group), backend)
    options = SimpleNamespace(gamma=getattr(loss.options, "gamma", 1.0))
    steps.loss, steps.options = loss, job.options.model_copy(update={"loss": options})
    steps.units = steps.counts[loss.unit]
    steps.part_units = loss.part_units or {}
    group = steps.groups[0]

    def passes(*parts, is_cut=False):
        lengths = [tuple(len(group.response_token_ids[i]) for i in part) for part in parts]
        shares = (
            Share(0, *each, len(group.prompt_token_ids), sizes, is_cut)
            for *each, sizes in zip(parts, lengths, strict=True)
        )
        return tuple(MicroStep((share,)) for share in shares)

    whole = OptimizerStep(0, (0,), (passes(tuple(range(6))),), ((),))
    parts = passes((1, 5), (0, 2, 4), (3,), is_cut=True)
    split = OptimizerStep(0, (0,), (parts,), (parts[::-1],))
    # Where the loss declares it, the parts that no pair connects need no first pass.
    by_pairs = OptimizerStep(0, (0,), (passes(*(each.responses for each in steps._components(0))),), ((),))
    assert len(by_pairs.micro_steps[0]) == (2 if needs(loss).separable else 1)
    found = []
    for plan in (whole, split, by_pairs):
        metrics = steps.run(1, plan)
        found.append((metrics, backend.gradient))
    (expected, gradient), *others = found
    assert gradient.norm() > 0
    for got, own in others:
        assert (own - gradient).norm() < 1e-3 * gradient.norm()
        for name in reproducible([expected])[0]:
            assert got[name] == pytest.approx(expected[name], rel=1e-4, abs=1e-4), name


def test_equal_responses_are_computed_once_and_count_as_often_as_they_occur(tiny_model, one_group, tmp_path):
    given = GroupFile(one_group)[0]
    responses = tuple(given.response_token_ids[i] for i in (0, 1, 0, 3, 0, 1))
    group = dataclasses.replace(given, response_token_ids=responses)
    write_groups(tmp_path / "groups.arrow", [group])
    job, backend, packed = small_job(tiny_model, tmp_path / "groups.arrow", tmp_path), Recorder(), []
    backend.setup(job)
    backend.scorer.register_forward_pre_hook(lambda _, inputs: packed.append(len(inputs[0].num_tokens)))
    steps = Steps(job, GroupFile(job.groups_path), backend)
    metrics = steps.run(*next(steps.plans(0)))
    assert packed == [3]
    batch = pack([group.branches], shared=False)
    loss = steps.loss(
        loss_inputs([group], response_logprobs(backend.scorer.model, batch), batch.num_tokens)
    ).mean()
    expected = torch.cat([each.flatten() for each in torch.autograd.grad(loss, backend.weights)])
    assert metrics["loss"] == pytest.approx(loss.item(), rel=1e-4)
    assert (backend.gradient - expected).norm() < 1e-3 * expected.norm()


@pytest.mark.parametrize(("num_responses", "num_prefixes"), [(1, 1), (2, 3)])
def test_sft_computes_a_system_message_once_in_a_pass(
    tiny_model, one_group, tmp_path, num_responses, num_prefixes
):
    system, responses = list(range(30)), (np.array([5, 6], np.int32), np.array([7, 8], np.int32))
    groups = [
        dataclasses.replace(
            GroupFile(one_group)[0],
            prompt_id=str(question),
            prompt_token_ids=np.array([*system, question], np.int32),
            response_token_ids=responses[:num_responses],
            rewards=np.zeros(num_responses),
            ref_logprobs=np.zeros(num_responses, np.float32),
            pairs=np.zeros((0, 2), np.int32),
            target=-1,
            quantiles=None,
        )
        for question in (40, 41, 42)
    ]
    write_groups(tmp_path / "groups.arrow", groups)
    job = small_job(
        tiny_model, tmp_path / "groups.arrow", tmp_path, loss={"kind": "sft"}, micro_batch_tokens=500
    )
    backend, widths = Recorder(), []
    backend.setup(job)
    backend.scorer.register_forward_pre_hook(lambda _, inputs: widths.append(inputs[0].input_ids.numel()))
    steps = Steps(job, GroupFile(job.groups_path), backend)
    metrics = steps.run(*next(steps.plans(0)))
    assert widths == [30 * num_prefixes + 3 * (1 + 2 * num_responses)]
    separate = pack([group.branches for group in groups], shared=False)
    assert metrics["loss"] == pytest.approx(-response_logprobs(backend.scorer.model, separate).mean().item())


@pytest.mark.parametrize("budget", [20, 45])
@pytest.mark.parametrize("share", [True, False])
def test_a_small_budget_changes_no_step_of_a_training(tiny_model, tmp_path, budget, share):
    groups = write_random_groups(tmp_path / "groups.arrow", tiny_model, num_groups=11)
    lines = {}
    for tokens in (10_000, budget):
        job = small_job(
            tiny_model, groups, tmp_path / str(tokens), micro_batch_tokens=tokens, share_prompt=share
        )
        train(job, PlainBackend(), FolderStore(job.output_dir / "checkpoints", 1))
        lines[tokens] = read_metrics(job.metrics_path)
    assert len(lines[budget]) == 4
    # Not the accuracy: at the first step policy and reference are one, and rounding decides who is ahead.
    for key in ("loss", "grad_norm", "logps/chosen", "logps/rejected", "rewards/margins"):
        assert [x[key] for x in lines[budget]] == pytest.approx(
            [x[key] for x in lines[10_000]], abs=1e-4, rel=1e-4
        )


def test_a_reward_models_groups_are_split_as_a_policys(tiny_model, tmp_path):
    groups = write_random_groups(tmp_path / "groups.arrow", tiny_model, num_groups=6)
    found = []
    for tokens in (10_000, 30):
        job = small_job(
            tiny_model, groups, tmp_path / str(tokens), loss="bradley_terry", micro_batch_tokens=tokens
        )
        job = dataclasses.replace(job, objective="reward")
        train(job, PlainBackend(), FolderStore(job.output_dir / "checkpoints", 1))
        found.append(
            [(x["loss"], x["grad_norm"], x["rewards/margins"]) for x in read_metrics(job.metrics_path)]
        )
    assert np.allclose(found[1], found[0], atol=1e-4, rtol=1e-4)


def test_a_loss_that_is_flat_at_every_response_has_no_gradient_and_does_not_fail(tiny_model, tmp_path):
    """A hinge that all pairs have long passed."""
    groups = write_random_groups(tmp_path / "g.arrow", tiny_model, num_groups=2)
    file = GroupFile(groups)
    far = np.array([0, -1e4, 0, -1e4], dtype=np.float32)  # the chosen ones gained 10,000 nats
    write_groups(
        tmp_path / "far.arrow",
        [dataclasses.replace(file[i], ref_logprobs=file[i].ref_logprobs + far) for i in range(2)],
    )
    job = small_job(
        tiny_model, tmp_path / "far.arrow", tmp_path / "out", loss="hinge_norm", micro_batch_tokens=20
    )
    train(job, PlainBackend(), FolderStore(job.output_dir / "checkpoints", 1))
    assert all(line["loss"] == 0 and line["grad_norm"] == 0 for line in read_metrics(job.metrics_path))


@pytest.mark.parametrize("share_prompt", [True, False])
def test_a_group_without_responses_costs_nothing_whether_alone_or_among_others(tiny_model, share_prompt):
    """A tie leaves a prompt without pairs; a shard may hold nothing else."""
    some = random_branches(2)
    scorer = ReferenceScorer(tiny_model, "float32", share_prompt=share_prompt)
    scorer.setup()
    empty = (some[0][0], [])
    assert [values.shape for values in scorer.score([empty, empty])] == [(0,), (0,)]
    mixed = scorer.score([empty, some[0], empty, some[1]])
    assert [len(values) for values in mixed] == [0, len(some[0][1]), 0, len(some[1][1])]
    for found, expected in zip([mixed[1], mixed[3]], scorer.score(some), strict=True):
        assert found == pytest.approx(expected, abs=1e-5)


def test_the_reference_of_a_group_in_parts_is_that_of_the_whole(tiny_model):
    branches = random_branches(5)
    values = []
    for budget in (20, 4096):
        scorer = ReferenceScorer(tiny_model, "float32", budget)
        scorer.setup()
        values.append(scorer.score(branches))
    for part, whole in zip(*values, strict=True):
        assert part == pytest.approx(whole, abs=1e-4)
