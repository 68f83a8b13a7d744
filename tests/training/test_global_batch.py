"""Losses that read tokens get the values and the gradients of plain transformers."""

import numpy as np
import pytest
import torch

from rayflow.models.prefix_attention import leave_branch_attention
from rayflow.training.backends.deepspeed import DeepSpeedBackend
from rayflow.training.backends.single import PlainBackend
from rayflow.training.dataset import GroupFile, TrainingGroup, write_groups
from rayflow.training.global_batch import GlobalBatch
from rayflow.training.steps import Steps
from tests.losses.functions import WorstToken, clipped, kind, nll_of_tokens
from tests.training.helpers import random_branches, small_job, write_adapter
from tests.training.test_steps import Recorder
from tests.training.workers import optimizer_steps, run_workers


def plain_tokens(model, prompt, response):
    ids = torch.from_numpy(np.concatenate([prompt, response]).astype(np.int64))
    logits = model(ids[None]).logits[0, len(prompt) - 1 : -1]
    return logits.log_softmax(-1).gather(1, ids[len(prompt) :, None])[:, 0]


@pytest.fixture(scope="module")
def groups(tiny_model, tmp_path_factory):
    """Five groups, each with two equal responses. The sampler is so far off that some tokens are clipped."""
    from transformers import AutoModelForCausalLM

    model, rng, made = AutoModelForCausalLM.from_pretrained(tiny_model), np.random.default_rng(0), []
    for number, (prompt, responses) in enumerate(random_branches(5)):
        responses.insert(3, responses[1])
        sampled = torch.cat([plain_tokens(model, prompt, each) for each in responses]).detach().numpy()
        group = TrainingGroup(
            prompt_id=f"p{number}",
            prompt_token_ids=prompt,
            response_token_ids=tuple(responses),
            rewards=rng.random(5),
            ref_logprobs=np.zeros(5, np.float32),
            pairs=np.zeros((0, 2), np.int32),
            sampler_logprobs=(sampled + rng.normal(0, 0.2, len(sampled))).astype(np.float32),
        )
        made.append(group)
    write_groups(path := tmp_path_factory.mktemp("tokens") / "groups.arrow", made)
    return path


def plain_clipped(model, groups):
    losses, ratios = [], []
    for group in groups:
        tokens = [plain_tokens(model, group.prompt_token_ids, each) for each in group.response_token_ids]
        ratio = (torch.cat(tokens) - torch.tensor(group.sampler_logprobs)).exp()
        advantage = torch.tensor(np.repeat(group.rewards - group.rewards.mean(), [*map(len, tokens)]))
        losses.append(-torch.minimum(ratio * advantage, ratio.clamp(0.8, 1.2) * advantage))
        ratios.append(ratio.detach())
    ratio = torch.cat(ratios)
    outside = ((ratio - 1).abs() > 0.2).float().mean()
    assert 0.1 < outside < 0.9
    return torch.cat(losses).mean(), {"custom/ratio": ratio.mean(), "custom/clipped": outside}


def plain_worst_token(model, groups):
    losses, num_tokens = [], []
    for group in groups:
        tokens = [plain_tokens(model, group.prompt_token_ids, each) for each in group.response_token_ids]
        losses.append((-torch.cat(tokens)).logsumexp(0) - 0.1 * torch.cat(tokens).sum())
        num_tokens += map(len, tokens)
    return torch.stack(losses).mean(), {"custom/tokens": np.mean(num_tokens)}


def first_step(job):
    backend = Recorder()
    backend.setup(job)
    steps = Steps(job, GroupFile(job.groups_path), backend)
    return backend, steps, steps.run(*next(steps.plans(0)))


@pytest.mark.long
@pytest.mark.parametrize(("loss", "plain"), [(clipped, plain_clipped), (WorstToken, plain_worst_token)])
@pytest.mark.parametrize(
    ("share_prompt", "budget", "is_adapter"),
    [(True, 4096, False), (True, 30, False), (False, 60, False), (True, 30, True)],
)
def test_values_gradients_and_metrics(
    tiny_model, groups, tmp_path, loss, plain, share_prompt, budget, is_adapter
):
    options = {"loss": kind(loss), "share_prompt": share_prompt, "micro_batch_tokens": budget}
    model = write_adapter(tiny_model, tmp_path / "adapter", 0.01) if is_adapter else tiny_model
    options |= {"adapter": {"rank": 4}} if is_adapter else {}
    backend, steps, found = first_step(small_job(model, groups, tmp_path, **options))
    leave_branch_attention(backend.scorer.model)
    expected, metrics = plain(backend.scorer.model, [steps.groups[i] for i in range(5)])
    expected.backward()
    gradient = torch.cat([weight.grad.flatten() for weight in backend.weights])
    assert (backend.gradient - gradient).norm() < 1e-3 * gradient.norm()
    for name, value in (metrics | {"loss": expected.detach()}).items():
        assert found[name] == pytest.approx(float(value), rel=1e-4, abs=1e-6), name


def test_tokens_give_the_step_and_the_weight_for_stay_close_of_their_sums(tiny_model, groups, tmp_path):
    found = []
    for loss in ("sft", kind(nll_of_tokens)):
        backend, steps, metrics = first_step(small_job(tiny_model, groups, tmp_path, loss=loss))
        batch = GlobalBatch({0: steps.groups[0]}, by_token=loss != "sft")
        weight = steps._token_weight([0], batch, -torch.ones(batch.size), {"responses": 5})
        found.append((backend.gradient, metrics["loss"], weight))
    torch.testing.assert_close(*found)


def test_a_weighted_sum_passes_tokens_and_metrics_on(tiny_model, groups, tmp_path):
    parts = [{"loss": kind(clipped), "weight": 2}, {"loss": kind(WorstToken)}]
    losses = ({"kind": "weighted_sum", "parts": parts}, kind(clipped), kind(WorstToken))
    both, first, second = (
        first_step(small_job(tiny_model, groups, tmp_path, loss=each))[2] for each in losses
    )
    assert both["loss"] == pytest.approx(2 * first["loss"] + second["loss"], rel=1e-5)
    assert both[f"custom/{kind(clipped)}/ratio"] == first["custom/ratio"]


def steps_of(jobs):
    return [optimizer_steps(job, DeepSpeedBackend()) for job in jobs]


@pytest.mark.trainer
@pytest.mark.long
def test_two_workers_under_zero_take_the_steps_of_one(tiny_model, groups, tmp_path):
    """The last batch of an epoch has one group, which both workers share."""
    common = {"loss": kind(clipped), "batch_size": 4, "micro_batch_tokens": 30}
    variants = ({"zero_stage": 2}, {"zero_stage": 3}, {"zero_stage": 3, "adapter": {"rank": 4}})
    jobs = [small_job(tiny_model, groups, tmp_path, **common, **each) for each in variants]
    for job, *workers in zip(jobs, *run_workers(2, steps_of, jobs), strict=True):
        expected = optimizer_steps(job, PlainBackend())
        for found in workers:
            for name in ("loss", "grad_norm", "custom/ratio", "custom/clipped"):
                assert [each[name] for each in found] == pytest.approx(
                    [each[name] for each in expected], rel=2e-3, abs=1e-5
                ), name
