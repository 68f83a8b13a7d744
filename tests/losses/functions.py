"""Losses as users write them. `clipped` is the manual's example."""

import torch

from rayflow.core.options import KindOptions
from rayflow.losses.groups import sum_by_group


def clipped(token_logprobs, sampler_logprobs, token_responses, rewards, groups, epsilon=0.2):
    means = torch.bincount(groups, rewards) / torch.bincount(groups)
    advantages = (rewards - means[groups])[token_responses]
    ratios = (token_logprobs - sampler_logprobs).exp()
    losses = -torch.minimum(ratios * advantages, ratios.clamp(1 - epsilon, 1 + epsilon) * advantages)
    return losses, {"ratio": ratios, "clipped": (ratios - 1).abs() > epsilon}


clipped.unit = "tokens"


def dpo(logprobs, ref_logprobs, pairs, gamma=0.05):
    chosen, rejected = (logprobs - ref_logprobs)[pairs].unbind(-1)
    return -torch.nn.functional.logsigmoid(gamma * (chosen - rejected))


dpo.unit = "pairs"
dpo.separable = True


def nll(logprobs):
    return -logprobs


def nll_of_tokens(token_logprobs, token_responses, num_tokens):
    return -sum_by_group(token_logprobs, token_responses, len(num_tokens))


class WorstToken:
    """Not separable: a group's loss is that of its least likely token, and of its sums."""

    unit = "groups"
    uses_tokens = True

    class Config(KindOptions):
        pass

    def __init__(self, options):
        pass

    def __call__(self, inputs):
        groups = inputs.groups[inputs.token_responses]
        worst = [(-inputs.token_logprobs[groups == i]).logsumexp(0) for i in range(inputs.num_groups)]
        items = torch.stack(worst) - 0.1 * sum_by_group(inputs.logprobs, inputs.groups, inputs.num_groups)
        return items, {"tokens": inputs.num_tokens}


def kind(loss):
    return f"{__name__}:{loss.__name__}"
