"""Score: one finite reward per candidate. Row in: `Responses`. Row out: `Scores`, or `ComponentScores`."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from rayflow.core.options import KindOptions, build
from rayflow.core.rows import (
    FAILED,
    ComponentScores,
    Criteria,
    Example,
    Failure,
    Orders,
    Reasons,
    Responses,
    Row,
    SampledResponses,
    Scores,
    Task,
)
from rayflow.core.schema import view
from rayflow.engines.base import engine_needs
from rayflow.errors import DataError, RewardError
from rayflow.pipeline.stages.base import (
    CheckContext,
    Resources,
    ShardStage,
    check_answered,
    failure_of,
    read_rows,
    row_failure,
)
from rayflow.pipeline.stages.rubric import (
    Assessments,
    check_judges,
    criteria_columns,
    dropped_criteria,
    engines_of,
    judges_in,
    missing_answer,
)
from rayflow.rewards.base import (
    NO_ANSWER,
    Reward,
    RewardNeeds,
    Scoring,
    close_reward,
    not_asked,
    reward_needs,
    scored,
)
from rayflow.rewards.classifier.prefetch import prefetched
from rayflow.rewards.environment import reads_environment
from rayflow.rewards.functions.sampled import sampled_texts
from rayflow.rewards.guards import SETTINGS
from rayflow.rewards.judge.reward import recorded_assessments
from rayflow.rewards.rule import rules_in, tokenize_with
from rayflow.runtime.activity import counted_call
from rayflow.runtime.coroutines import exclusive_unless_waiting, gather_or_cancel
from rayflow.runtime.hardware import gpu_to_itself
from rayflow.runtime.waiting import notify
from rayflow.sources.base import UNANSWERED
from rayflow.storage.artifact import Artifact, each_shard

FAILED_EPISODE = "malformed call, or a tool that hung or crashed"
JUDGED_PROMPTS = 64
"""Prompts that a worker has in flight while a judge is waited for."""
JUDGED_SHARDS = 2
"""The default `in_flight` under a judge: its engine works on one shard while the other is committed."""


@dataclass(kw_only=True)
class ScoreStage(ShardStage):
    """Holds one reward per worker. A crash or a non-finite reward is a failure of the row, never 0.0.

    Attributes:
        compared: whether these are one side's responses of a comparison. A prompt to which none of them came to an
            answer is then lost, not left out: its rewards are NaN (see `evaluation.win_rate.comparable`).
        tokenizer_model: the policy, for a function that reads the token ids of responses that were not sampled.
    """

    reward_options: KindOptions
    compared: bool = False
    tokenizer_model: str | None = None

    _has_warned = False

    @property
    def reads(self) -> type[Row]:  # type: ignore[override]
        """Few rewards can ask for token ids, reasoning traces and episodes, which are most of a shard."""
        reward = build("reward", self.reward_options)
        return SampledResponses if any(rules_in(reward)) or reads_environment(reward) else Responses

    def __post_init__(self) -> None:
        is_open = self.pool is not None and "in_flight" not in self.pool.model_fields_set
        if self.pool is not None and is_open and judges_in(build("reward", self.reward_options)):
            self.pool = self.pool.model_copy(update={"in_flight": JUDGED_SHARDS})

    @property
    def writes(self) -> type[Row]:
        """With the reward's parts, both orders' judgements, reasons and criteria, where it has them."""
        reward = build("reward", self.reward_options)
        return _record(reward_needs(reward), bool(judges_in(reward)))

    @property
    def models(self) -> tuple[str, ...]:
        """The reward's models."""
        return build("reward", self.reward_options).models

    def identity(self) -> dict[str, Any]:
        """The reward's settings."""
        return {"reward": self.reward_options.identity()}

    def check(self, context: CheckContext) -> None:
        """See `check_judges`."""
        if context.pending and self.pool is not None:
            judges = list(judges_in(build("reward", self.reward_options)))
            check_judges(judges, self.pool, context.config.compute)

    def resources(self) -> Resources | None:
        """A judge's model is loaded as its engine says."""
        resources = super().resources()
        engines = list(engines_of(list(judges_in(build("reward", self.reward_options)))))
        if resources is None or not engines or len(resources.models) > 1:
            return resources
        needs = engine_needs(engines[0].options)
        advice = "raise the judge's engine.gpu_memory_utilization" if needs.gpu_memory_utilization else ""
        return replace(resources, engine=needs, precision=needs.dtype, alternative=advice)

    def setup(self) -> None:
        """Load the reward."""
        # The pool starts its threads on demand, so without a judge it has none.
        self._threads, self._turn = ThreadPoolExecutor(JUDGED_PROMPTS, "score"), threading.Lock()
        self._reward: Reward = build("reward", self.reward_options)
        self._reward.setup()
        tokenize_with(self._reward, self.tokenizer_model)
        self._needs, self._judges = reward_needs(self._reward), judges_in(self._reward)

    def serves(self, other: ShardStage) -> bool:
        """The same reward scores other responses as well."""
        return type(other) is type(self) and (self.reward_options, self.pool) == (
            other.reward_options,
            other.pool,
        )

    def share_with(self, other: ScoreStage) -> None:
        """Share the reward."""
        other._reward, other._needs, other._judges = self._reward, self._needs, self._judges
        other._threads, other._turn = self._threads, self._turn

    async def process(self, rows: Sequence[Responses]) -> Sequence[Scores | Failure]:
        """Prompt by prompt, the whole group in one call; several at a time where a call only waits."""
        if self._judges:
            loop = asyncio.get_running_loop()
            return await gather_or_cancel(
                loop.run_in_executor(self._threads, contextvars.copy_context().run, self._overlapped, row)
                for row in rows
            )
        if self._needs.waits:
            return await asyncio.gather(*(asyncio.to_thread(counted_call, self._one, row) for row in rows))
        # Other prompts in a pass change a score's rounding, and two models' equal responses would no longer tie.
        ready = rows if self.compared else prefetched(self._reward, rows)
        return [counted_call(self._one, row) for row in ready]

    def _overlapped(self, row: Responses) -> Scores | Failure:
        """Members beside the judge need not be thread-safe: they score one prompt at a time."""
        with nullcontext() if self._needs.waits else exclusive_unless_waiting(self._turn):
            return counted_call(self._one, row)

    def _one(self, row: Responses) -> Scores | Failure:
        texts: Sequence[str] = row.responses
        if isinstance(row, SampledResponses):
            texts = sampled_texts(row.responses, row.thoughts, row.token_ids, row.episodes, row.episode_start)
        if row.responses and not_asked(self._reward, texts, row.unfinished).all():
            return self._silent(row)
        try:
            with recorded_assessments() as assessments:
                found = scored(self._reward, row, texts, row.cut, row.unfinished)
        except Exception as error:
            failure = row_failure(
                row.prompt_id, "reward failed", error, (self._reward,), RewardError, DataError
            )
            return missing_answer(row.prompt_id, assessments) or failure
        n = len(row.responses)
        for values in (found.rewards, *found.parts, found.variances):
            if values.shape != (n,):
                detail = f"shape {values.shape} for {n} responses"
                return failure_of(row.prompt_id, "reward has the wrong shape", detail)
            bad = np.flatnonzero(~np.isfinite(values))
            if len(bad):
                detail = f"{values[bad[0]]} for candidate {bad[0]} ({len(bad)} of {n} not finite)"
                failure = failure_of(row.prompt_id, "reward is not finite", detail)
                return missing_answer(row.prompt_id, assessments) or failure
        if (warning := dropped_criteria(row.prompt_id, assessments)) and not self._has_warned:
            self._has_warned = True
            notify(warning)
        if (
            FAILED in row.finish_reasons
        ):  # just below the worst answer would be nearly right where all answers are
            found = replace(
                found, rewards=np.where(row.failed, np.minimum(found.rewards, 0.0), found.rewards)
            )
        return self._scores(row, found, assessments)

    def _scores(self, row: Responses, scoring: Scoring, assessments: Assessments = ()) -> Scores:
        needs = self._needs
        columns: dict[str, Any] = {"reasons": scoring.reasons} if needs.has_reasons else {}
        if columns and FAILED in row.finish_reasons:
            endings = zip(scoring.reasons, row.finish_reasons, strict=True)
            columns["reasons"] = tuple(FAILED_EPISODE if end == FAILED else each for each, end in endings)
        if needs.task_of:
            columns["task"] = needs.task_of(row)
        if needs.components:
            columns |= {"component_rewards": scoring.parts, "variances": scoring.variances}
        elif needs.orders:
            columns["shown_first"], columns["shown_second"] = scoring.orders.T
        if self._judges:
            columns |= criteria_columns(self._judges, assessments, row.responses)
        return _record(needs, bool(self._judges))(prompt_id=row.prompt_id, rewards=scoring.rewards, **columns)

    def _silent(self, row: Responses) -> Scores | Failure:
        """Of a prompt to which no response came to an answer."""
        n = len(row.responses)
        if not self.compared:
            detail = (
                f"all {n} responses ended inside the reasoning trace: raise sample.max_tokens, or shorten "
                "reasoning with chat.template_kwargs"
            )
            if FAILED in row.finish_reasons:
                detail = f"none of the {n} episodes came to an answer: {FAILED_EPISODE}"
            return failure_of(row.prompt_id, UNANSWERED, detail)
        nothing = np.full(n, np.nan)
        parts = (nothing,) * len(self._needs.components)
        return self._scores(row, Scoring(nothing, parts, nothing, np.empty((0, 2)), (NO_ANSWER,) * n))

    def check_all(self, artifact: Artifact) -> None:
        """See `check_answered`."""
        check_answered(artifact)

    def close(self) -> None:
        """End what the reward has started, and drop its model."""
        if self._reward is not None:
            self._threads.shutdown(wait=False, cancel_futures=True)
        close_reward(self._reward)
        self.forget()

    def forget(self) -> None:
        """Drop the reward, and the needs that hold its bound methods."""
        self._reward = self._needs = self._judges = None


class GivenScoreStage(ScoreStage):
    """Rewards of given responses: the data's own scores, or the reward's for a group with any that has none.

    A group is scored as a whole, since the data's scores and the reward's have no common scale. Under data with
    all scores the reward is never loaded.
    """

    @property
    def reads(self) -> type[Row]:  # type: ignore[override]
        """With the data's own scores."""
        return view(Example, SampledResponses if super().reads is SampledResponses else None)

    @property
    def writes(self) -> type[Row]:
        """The rewards, and a judge's criteria; a group with the data's own scores has none."""
        return view(Scores, Criteria if judges_in(build("reward", self.reward_options)) else None)

    def setup(self) -> None:
        """Nothing yet: most data either has scores or has none."""
        self._loaded = False
        self._given: type[Any] = self.writes

    async def process(self, rows: Sequence[Example]) -> Sequence[Scores | Failure]:
        """Row by row; what is to be scored as sampled responses are."""
        unscored = [row for row in rows if not np.isfinite(row.rewards).all()]
        if unscored and not self._loaded:
            with gpu_to_itself(self.num_gpus):
                super().setup()
            self._loaded = True
        made = await super().process(unscored) if unscored else []
        found = {row.prompt_id: outcome for row, outcome in zip(unscored, made, strict=True)}
        return [
            found.get(row.prompt_id) or self._given(prompt_id=row.prompt_id, rewards=row.rewards)
            for row in rows
        ]

    def close(self) -> None:
        """End what the reward has started, if it was needed."""
        if self._loaded:
            super().close()


def guard_advice(scores: Artifact) -> str:
    """A sentence on the guard that lowered the most rewards, for a run with nothing to train on; "" without any."""
    if not scores.committed:
        return ""
    rows = (row for index in each_shard([scores]) for row in read_rows([scores], index, Reasons))
    counts = Counter(reason for row in rows for reason in row.reasons if reason in SETTINGS)
    if not counts:
        return ""
    ((reason, number),) = counts.most_common(1)
    return (
        f"The guard {SETTINGS[reason]} ({reason.removeprefix('guard: ')}) lowered the reward of {number:,} responses "
        f"with no other fault. If they are good, set guards: {{{SETTINGS[reason]}: null}} and use --force-stage score."
    )


def _record(needs: RewardNeeds, is_judged: bool) -> type[Any]:
    more = (
        Reasons if needs.has_reasons else None,
        Task if needs.task_of else None,
        Criteria if is_judged else None,
    )
    if needs.components:
        return view(ComponentScores, *more)
    return view(Scores, Orders if needs.orders else None, *more)
