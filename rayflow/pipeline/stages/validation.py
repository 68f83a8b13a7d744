"""The validation win rate of a model folder: what training asks for to choose its checkpoint."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import pyarrow.parquet as pq

from rayflow.config import RunConfig
from rayflow.core.options import KindOptions, build
from rayflow.core.registry import resolve
from rayflow.core.rows import Answered, Answers, SampledResponses
from rayflow.core.schema import from_table, to_table
from rayflow.core.seeds import sampling_seed
from rayflow.endpoints.scope import Account, charged_to, current_scope
from rayflow.engines.base import Engine, SamplingOptions
from rayflow.engines.transformers import TransformersEngine
from rayflow.errors import DataError, RewardError
from rayflow.evaluation.win_rate import comparable, compare, compare_all
from rayflow.models.chat.reasoning import split, without_reasoning
from rayflow.models.chat.template import AS_GIVEN, ChatOptions, prompt_token_ids
from rayflow.models.device_map import num_gpus_for
from rayflow.models.downcast import default_dtype
from rayflow.models.kv_cache import kv_cache
from rayflow.pipeline.stages.base import read_rows, row_failure
from rayflow.rewards.base import close_reward, reads_reasoning, reward_needs, scores_of
from rayflow.rewards.by_task import is_verified
from rayflow.rewards.functions.sampled import sampled_texts
from rayflow.rewards.rule import rules_in
from rayflow.runtime.activity import count_row
from rayflow.storage.artifact import Artifact, each_shard
from rayflow.storage.files import replacing
from rayflow.storage.paths import Place, local
from rayflow.training.memory import model_size

_BYTES_PER_TOKEN = 3
"""Of a prompt's text, on the low side: no tokenizer is loaded yet."""
_CACHE_SHARE = 0.7
"""Of the GPU memory that the weights leave. The rest is for the prefill, the logits and the cache's copies."""


@dataclass(frozen=True)
class ProxyJudge:
    """Samples from a model folder on this worker and compares with stored, scored responses.

    Attributes:
        rows: Parquet file with the validation prompts and the baseline's responses: `Answered` rows, or `Answers`
            where the reward is pairwise.
        engine: samples here; the transformers engine, since the worker's process holds the model anyway.
        sampling: how the policy answers.
        reward: the one that scored the baseline.
        seed: the run's.
        max_failed_fraction: the run's (see `training.job.Judge`).
        chat: the run's.
        reward_bytes: of the reward's weights, which lie beside the policy's.
        account: what the reward's requests to endpoints are charged to.
    """

    rows: Place
    engine: KindOptions
    sampling: SamplingOptions
    reward: KindOptions
    seed: int
    max_failed_fraction: float
    chat: ChatOptions = AS_GIVEN
    reward_bytes: float = 0.0
    account: Account | None = None

    def __call__(self, model_dir: Place, rank: int, world_size: int) -> tuple[float, int, int]:
        """See `training.job.Judge`. A prompt without an answer, or whose answers have no score, does not count."""
        reward = build("reward", self.reward)
        view = Answers if reward_needs(reward).pairwise else Answered
        rows = from_table(pq.read_table(local(self.rows)), view)[rank::world_size]
        engine = build("engine", self._within_memory(str(model_dir), rows))
        with contextlib.ExitStack() as ends:
            # Its stored answers are discarded when the stage ends.
            ends.enter_context(charged_to(self.account, "train", f"{model_dir.name}-{rank}"))
            # Before `setup`: one that fails half-way has started something, too.
            ends.callback(close_reward, reward)
            ends.callback(engine.close)
            engine.setup(str(model_dir))
            reward.setup()
            return *self._wins(engine, reward, rows), len(rows)

    def _within_memory(self, model: str, rows: Sequence[Answers]) -> KindOptions:
        """The engine's options, with no more responses in a batch than the KV cache can hold next to the training."""
        free, options = free_gpu_bytes(), self.engine
        if not free or not isinstance(options, TransformersEngine.Config):
            return options
        size, cache = model_size(model), kv_cache(model)
        if size is None or cache is None:
            return options
        dtype = options.dtype or default_dtype(model)
        weights = size.loaded(dtype) + self.reward_bytes
        room = sum(free[: num_gpus_for(weights, free) or None]) - weights
        prompt = max((len(row.text.encode(errors="replace")) for row in rows), default=0) / _BYTES_PER_TOKEN
        each = cache.attention_bytes(prompt + self.sampling.max_tokens, 4 if dtype == "float32" else 2)
        fitting = int(_CACHE_SHARE * room / (each + cache.recurrent_bytes))
        return options.model_copy(update={"max_batch_rows": max(1, min(options.max_batch_rows, fitting))})

    def _wins(self, engine: Engine, reward: Any, rows: Sequence[Any]) -> tuple[float, int]:
        """The sum of the win shares on these prompts, and how many of them count; of the others it is said why."""
        wins, count = 0.0, 0
        for row, made in zip(rows, asyncio.run(self._answers(engine, rows)), strict=True):
            try:
                wins += _win_share(reward, row, made)
                count += 1
            except Exception as error:
                failure = row_failure(
                    row.prompt_id, "comparison failed", error, (reward,), RewardError, DataError
                )
                print(f"Validation prompt {row.prompt_id} does not count: {failure.detail}", flush=True)
            count_row()
        return wins, count

    async def _answers(self, engine: Engine, rows: Sequence[Answers]) -> list[SampledResponses | DataError]:
        """The policy's answers, or why there are none; all prompts are in the engine's hands together."""
        return await asyncio.gather(*(self._answer(engine, row) for row in rows))

    async def _answer(self, engine: Engine, row: Answers) -> SampledResponses | DataError:
        seed = sampling_seed(self.seed, "validate", row.prompt_id)
        try:
            ids = prompt_token_ids(engine.tokenizer, row, self.chat)
            if self.sampling.structured_outputs:
                ids = without_reasoning(engine.tokenizer, ids, self.chat.thoughts)
            made = await engine.generate(ids, self.sampling, seed)
        except DataError as error:
            return error
        said = split(engine.tokenizer, ids, made.responses, made.token_ids, self.chat.thoughts)
        return SampledResponses(
            prompt_id=row.prompt_id,
            prompt=row.prompt,
            messages=row.messages,
            target=row.target,
            metadata=row.metadata,
            responses=said.answers,
            finish_reasons=said.endings(made.finish_reasons),
            thoughts=said.thoughts,
            token_ids=made.token_ids,
        )


def _win_share(reward: Any, row: Any, made: SampledResponses | DataError) -> float:
    """Of the policy's answers against the baseline's to one prompt."""
    if isinstance(made, DataError):
        raise made
    cut, unfinished = made.cut, made.unfinished
    if reward_needs(reward).pairwise:
        return float(compare_all(reward, row, made.responses, cut, unfinished).mean())
    scores = np.full(len(cut), np.nan)
    if not unfinished.all() or reads_reasoning(reward):
        texts = sampled_texts(made.responses, made.thoughts, made.token_ids)
        scores = scores_of(reward, row, texts if any(rules_in(reward)) else made.responses, cut, unfinished)
    rewards = comparable((scores, row.rewards), (unfinished, row.unfinished), is_verified(reward, row))
    if rewards is None:
        raise RewardError("all responses of the policy and the baseline ended inside the reasoning trace")
    return compare(*rewards)[0]


@dataclass(frozen=True)
class Validation:
    """How checkpoints are compared: the baseline's scored answers, and what answers and scores the policy's.

    Attributes:
        inputs: the stages that hold the validation prompts, the baseline's answers and, for a pointwise reward,
            their scores.
        reward: the one that scored them.
        sampling: how the policy answers.
        max_failed_fraction: of the validation prompts, so many may fail at a checkpoint that is chosen.
        chat: how prompts are shown to the policy.
    """

    inputs: tuple[str, ...]
    reward: KindOptions
    sampling: SamplingOptions
    max_failed_fraction: float
    chat: ChatOptions = AS_GIVEN

    @classmethod
    def of(cls, config: RunConfig, inputs: tuple[str, ...]) -> Validation:
        """The validation that a configuration asks for."""
        assert config.reward is not None and config.train.choose is not None
        return cls(
            inputs, config.rewards[0], validation_sampling(config), config.max_failed_fraction, config.chat
        )

    @property
    def rankers(self) -> tuple[str, ...] | None:
        """A pairwise reward's models, which no stage before has read; None for a pointwise reward."""
        reward = build("reward", self.reward)
        return reward.models if reward_needs(reward).pairwise else None

    def judge(self, sources: list[Artifact], folder: Place, seed: int, precision: str | None) -> ProxyJudge:
        """Gather the baseline's rows in one file, for all workers."""
        path = folder / "validation.parquet"
        view = Answered if self.rankers is None else Answers
        rows = [row for i in each_shard(sources) for row in read_rows(sources, i, view)]
        with replacing(path) as pending:
            pq.write_table(to_table(rows, view), pending)
        engine = resolve("engine", "transformers").Config(dtype=precision)
        return ProxyJudge(
            path,
            engine,
            self.sampling,
            self.reward,
            seed,
            self.max_failed_fraction,
            self.chat,
            reward_bytes(self.reward),
            scope.account if (scope := current_scope()) else None,
        )


def validation_sampling(config: RunConfig) -> SamplingOptions:
    """A search decodes as the evaluation will."""
    assert config.train.choose is not None
    if config.train.searches:
        return config.evaluate.sampling(config.sample, config.train.choose.num_samples)
    return config.sample.drawing(config.train.choose.num_samples)


def free_gpu_bytes() -> list[int]:
    """The free memory of each GPU that this process sees, from its own on: the order in which a model is spread."""
    import torch

    if not torch.cuda.is_available():
        return []
    own, count = torch.cuda.current_device(), torch.cuda.device_count()
    return [torch.cuda.mem_get_info(i % count)[0] for i in range(own, own + count)]


def reward_bytes(reward: KindOptions | None) -> float:
    """Of the weights of a reward's models, as they are stored; 0 for those that are not known."""
    models = build("reward", reward).models if reward is not None else ()
    return sum(size.loaded("auto") for model in models if (size := model_size(model)) is not None)
