"""The method of a run: its selection, pairing, loss and reward, and what they read and need.

Which stages a run has follows from these answers: nothing is scored whose rewards nobody reads.
"""

from __future__ import annotations

from typing import Any

from rayflow.config import RunConfig
from rayflow.core.options import KindOptions, build
from rayflow.core.registry import is_plug_in
from rayflow.core.rows import Example, GivenPrompt, LabelledExample, Prompt
from rayflow.losses.base import Loss, needs
from rayflow.pairing.base import pairing_needs
from rayflow.rewards.base import RewardNeeds, reward_needs
from rayflow.rewards.by_task import ByTaskReward
from rayflow.selection.all import All
from rayflow.selection.base import min_reward_of, selection_needs


class Method:
    """The parts of one configuration, built once for everybody who plans. Workers build their own in `setup`.

    Attributes:
        config: the settings of the policy's training and of its data.
        selection, pairing: the rules; None where the data's own responses are learned from.
        loss: of the training.
        reward: None for a run without one.
        needs: what the loss reads.
        selection_needs, pairing_needs, reward_needs: what the other parts declare.
        unit: what one item of the loss is: "pairs", "responses" or "groups".
        is_ranked: whether the reward compares two responses at a time.
        selection_asks, pairing_asks: whether the rule has the reward compare responses anew.
        pairing_leaves_out: whether the pairing takes few of the accepted: if not, runs whose pairs differ share their
            reference.
        needs_range, needs_beta: whether selection needs the range of all rewards, or a beta that follows from them, and
            so has to wait for them.
        num_resamples: how often short prompts may be sampled again.
        resamples_for_pairs: whether a prompt is short until it has its pairs.
        min_reward: `select.min_reward`.
        imitates_best: whether the loss has a likelihood term on the chosen or the best response.
        by_task: whether the reward is chosen by task, and beta and ranges with it.
        verified_tasks: the tasks whose reward is a verifier; under a single reward "" or none.
        imitation_floor: the highest `min_reward` that applies to what the loss imitates; None without one.
        given: what is read of data that brings its own responses.
        prompts: what is read of the training data, under any source.
        is_scored: whether the responses that are learned from are scored.
        optimises_reward: whether the reward selected, ordered or weighted what is trained on, or chose the checkpoint.
    """

    def __init__(self, config: RunConfig) -> None:
        self.config = config
        self.selection = _built("selection", config.select)
        self.pairing = _built("pairing", config.pair)
        self.loss: Loss = build("loss", config.train.loss)
        self.reward = _built("reward", config.reward)
        self.needs = needs(self.loss)
        self.selection_needs = selection = selection_needs(config.select)
        self.pairing_needs = pairing = pairing_needs(config.pair)
        self.reward_needs = reward_needs(self.reward)
        self.unit = self.needs.unit
        self.is_ranked = self.reward_needs.pairwise
        asks = selection.asks, pairing.asks
        self.selection_asks, self.pairing_asks = (self.is_ranked and each for each in asks)
        self.pairing_leaves_out = pairing.leaves_out
        self.needs_range, self.needs_beta = selection.needs_range, selection.needs_beta
        self.num_resamples = selection.max_resamples if selection.shortfall == "resample" else 0
        self.min_reward = min_reward_of(config.select)
        self.imitates_best = self.needs.imitates_chosen
        self.by_task = self.reward_needs.task_of is not None
        self.verified_tasks = _verified_tasks(config.reward, self.reward_needs)
        floors = self.min_reward, pairing.min_chosen_reward if self.unit == "pairs" else None
        self.imitation_floor = max((floor for floor in floors if floor is not None), default=None)
        counts_pairs = pairing.pairs_wanted is not None or isinstance(self.selection, All)
        self.resamples_for_pairs = counts_pairs and self.unit == "pairs" and not self.pairing_asks

        # A loss that learns from single responses by their scores can tell good answers from bad ones.
        judges = self.unit == "responses" and self.needs.rewards and not self.needs.imitates
        self.given: type[Example] = LabelledExample if config.source == "direct" and judges else Example

        # A pointwise reward answers a rule's questions from what is stored.
        looks = [selection.uses_rewards or self.min_reward is not None, pairing.uses_rewards]
        reads = [look or (ask and not self.is_ranked) for look, ask in zip(looks, asks, strict=True)]
        depends = [look or ask for look, ask in zip(looks, asks, strict=True)]
        self.prompts: type[Prompt] = {"sampled": Prompt, "given": GivenPrompt}.get(config.source, self.given)
        if config.selects:
            wanted = config.score == "always" or self.num_resamples > 0
            self.is_scored = wanted or self.needs.scores or any(reads)
            # A loss without pairs sees nothing of the pairing, unless it is a user's own, whose code may read them.
            counted = depends if self.unit == "pairs" or is_plug_in(self.loss) else depends[:1]
            optimises = self.needs.scores or any(counted)
        else:
            optimises = config.source == "direct" and self.needs.scores
            self.is_scored = optimises and self.reward is not None
        self.optimises_reward = optimises or (config.train.choose is not None and not config.evaluate.rewards)


def _verified_tasks(reward: KindOptions | None, declared: RewardNeeds) -> frozenset[str]:
    if not isinstance(reward, ByTaskReward.Config):
        return frozenset([""] if declared.verifier else [])
    members = zip(reward.tasks, declared.members, strict=True)
    return frozenset(name for name, member in members if reward_needs(member).verifier)


def _built(family: str, options: KindOptions | None) -> Any:
    return None if options is None else build(family, options)
