"""Evaluate: the trained policy against a baseline on held-out prompts. Row out: `Verdict`, or `ComparedVerdict`.

A ranker's stored rewards are relative to one response of each prompt's own group, so rewards of two groups
cannot be compared; the responses themselves can. Then `CompareStage` asks the ranker, and `EvaluateStage`
otherwise reads the stored rewards.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

import numpy as np

from rayflow.config import EvaluationOptions
from rayflow.config.evaluate import IntervalOptions
from rayflow.core.options import KindOptions, build
from rayflow.core.rows import Answered, Answers, ComparedVerdict, Failure, Prompt, Verdict
from rayflow.core.schema import to_table, view
from rayflow.errors import DataError, RewardError
from rayflow.evaluation.win_rate import comparable, compare_all, compared_verdict
from rayflow.pipeline.stages.base import ShardStage, StageContext, WholeStage, read_rows, row_failure
from rayflow.pipeline.stages.rubric import CriterionWeights, on_same_criteria
from rayflow.rewards.base import PairwiseReward, close_reward
from rayflow.rewards.by_task import is_verified
from rayflow.runtime.activity import counted_call
from rayflow.sources.holdout import units_of
from rayflow.storage.artifact import Artifact, each_shard

_TRACE = 1e-30
"""A reward so little below 0 counts as 0: a failed episode ties with a wrong answer."""


@dataclass(kw_only=True)
class EvaluateStage(WholeStage):
    """Compares two sample stages prompt by prompt; a prompt that failed in either is left out.

    So is one whose sides a judge has scored on different criteria, because an answer is missing.

    Attributes:
        policy, baseline: the stages of each side, up to their rewards where the reward is pointwise.
        compared: the stage in which a pairwise reward judged both; None: the rewards are compared here.
        is_baseline_sampled: whether a model writes the baseline's responses, which are not targets or given.
    """

    policy: tuple[str, ...]
    baseline: tuple[str, ...]
    options: EvaluationOptions | IntervalOptions
    seed: int
    reward: KindOptions
    compared: str | None = None
    is_baseline_sampled: bool = True

    def __post_init__(self) -> None:
        sides = (*self.policy, *(name for name in self.baseline if name not in self.policy))
        self.inputs = sides if self.compared is None else (*sides, self.compared)

    def identity(self) -> dict[str, Any]:
        """The interval's settings."""
        return {"evaluate": self.options.identity(), "seed": self.seed}

    def run(self, context: StageContext) -> dict[str, Any]:
        """Write the verdicts; returns the win rate with its interval for the manifest."""
        from rayflow.evaluation.win_rate import win_rate

        artifact = context.artifact
        artifact.begin(context.identity, num_shards=context.artifacts[self.policy[-1]].num_shards)
        found: list[Verdict] = []
        for index in range(artifact.num_shards):
            shard = self.verdicts(context.artifacts, index)
            if not artifact.shards.has(index):
                artifact.shards.write(index, to_table(shard, Verdict))
            found += shard
        result = win_rate(
            found,
            confidence=self.options.confidence,
            num_resamples=self.options.num_resamples,
            seed=self.seed,
            units=self.units(context.artifacts, found),
        )
        return {"win_rate": asdict(result)}

    def units(self, artifacts: dict[str, Artifact], rows: Sequence[Verdict]) -> list[str] | None:
        """See `units_of`."""
        sources = [artifacts[self.policy[0]]]
        prompts = {
            row.prompt_id: row for index in each_shard(sources) for row in read_rows(sources, index, Prompt)
        }
        return units_of(prompts[row.prompt_id] for row in rows)

    def verdicts(self, artifacts: dict[str, Artifact], index: int) -> list[Verdict]:
        """Those of one shard, from the stored rewards or comparisons."""
        from rayflow.evaluation.win_rate import verdicts

        if self.compared is not None:
            return read_rows([artifacts[self.compared]], index, Verdict)
        rows = self.answered(artifacts, index)
        return verdicts([p for p, _ in rows], [b for _, b in rows]) if rows else []

    def answered(self, artifacts: dict[str, Artifact], index: int) -> list[tuple[Answered, Answered]]:
        """(policy, baseline) answers of one shard with the rewards by which they are compared."""
        policy = [artifacts[name] for name in self.policy]
        baseline = [artifacts[name] for name in self.baseline]
        if self.compared is None:
            scored = paired(policy, baseline, index, view(Answered, CriterionWeights))
            return on_one_scale(scored, build("reward", self.reward))
        rows = read_rows([artifacts[self.compared]], index, ComparedVerdict)
        judged = {row.prompt_id: row for row in rows}
        return [
            (
                Answered(**vars(p), rewards=judged[p.prompt_id].policy_rewards),
                Answered(**vars(b), rewards=judged[b.prompt_id].baseline_rewards),
            )
            for p, b in paired(policy, baseline, index, Answers)
            if p.prompt_id in judged
        ]


def on_one_scale(pairs: Sequence[tuple[Answered, Answered]], reward: Any) -> list[tuple[Answered, Answered]]:
    """The (policy, baseline) rows whose rewards can be compared, with the rewards that count."""
    scaled = (_on_one_scale(*pair, reward) for pair in pairs if on_same_criteria(*pair))
    return [pair for pair in scaled if pair is not None]


def _on_one_scale(policy: Answered, baseline: Answered, reward: Any) -> tuple[Answered, Answered] | None:
    """See `comparable`. A failed episode gets at most 0, so that failing lowers the mean reward too."""
    sides, unfinished = (policy, baseline), (policy.unfinished, baseline.unfinished)
    rewards = comparable((policy.rewards, baseline.rewards), unfinished, is_verified(reward, policy))
    if any(side.failed.any() for side in sides):
        found = rewards or (np.zeros(len(policy.rewards)), np.zeros(len(baseline.rewards)))
        own, other = (
            np.where(side.failed & (each > -_TRACE), 0.0, each)
            for side, each in zip(sides, found, strict=True)
        )
        rewards = own, other
    return rewards and (replace(policy, rewards=rewards[0]), replace(baseline, rewards=rewards[1]))


def paired(policy: list[Artifact], baseline: list[Artifact], index: int, view: type[Any]) -> list[Any]:
    """(policy, baseline) rows of one shard as `view`, for the prompts that both have."""
    others = {row.prompt_id: row for row in read_rows(baseline, index, view)}
    rows = read_rows(policy, index, view)
    return [(row, others[row.prompt_id]) for row in rows if row.prompt_id in others]


@dataclass(kw_only=True)
class CompareStage(ShardStage):
    """Holds one pairwise reward per worker; every response meets every one of the other side.

    Attributes:
        inputs: the prompts, the baseline's answers, the policy's answers.
    """

    reward_options: KindOptions

    reads = Answers
    writes = ComparedVerdict

    @property
    def models(self) -> tuple[str, ...]:
        """The reward's models."""
        return build("reward", self.reward_options).models

    def identity(self) -> dict[str, Any]:
        """The reward's settings, and what is kept: before there were the comparisons, only their means were."""
        return {"reward": self.reward_options.identity(), "keeps": "each comparison"}

    def setup(self) -> None:
        """Load the reward."""
        self._reward: PairwiseReward = build("reward", self.reward_options)
        self._reward.setup()

    def read(self, sources: Sequence[Artifact], index: int) -> list[tuple[Answers, Answers]]:
        """(policy, baseline) of the prompts of one shard that both answered."""
        prompts, baseline, policy = sources
        return paired([prompts, policy], [prompts, baseline], index, Answers)

    async def process(self, rows: Sequence[tuple[Answers, Answers]]) -> Sequence[ComparedVerdict | Failure]:
        """Prompt by prompt, all comparisons in one call."""
        return [counted_call(lambda sides: self._one(*sides), row) for row in rows]

    def _one(self, policy: Answers, baseline: Answers) -> ComparedVerdict | Failure:
        try:
            preferred = compare_all(self._reward, baseline, policy.responses, policy.cut, policy.unfinished)
        except Exception as error:
            parts = (self._reward,)
            return row_failure(policy.prompt_id, "comparison failed", error, parts, RewardError, DataError)
        return compared_verdict(policy, baseline, preferred)

    def close(self) -> None:
        """End what the reward has started, and drop its model."""
        close_reward(self._reward)
        self._reward = None
