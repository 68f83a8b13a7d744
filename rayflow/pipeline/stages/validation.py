"""The validation win rate of a model folder: what training asks for to choose its checkpoint."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, fields
from typing import Any

import pyarrow.parquet as pq

from rayflow.config import RunConfig
from rayflow.core.options import KindOptions, build
from rayflow.core.registry import resolve
from rayflow.core.rows import Answers, ComparedVerdict, Failure, Prompt, Row, SampledResponses, Verdict
from rayflow.core.schema import from_table, to_table, view
from rayflow.core.seeds import sampling_seed
from rayflow.endpoints.scope import Account, charged_to, current_scope
from rayflow.engines.base import Engine, SamplingOptions
from rayflow.engines.transformers import TransformersEngine
from rayflow.environments.episode import episode_columns
from rayflow.environments.host import ToolHost
from rayflow.environments.options import EnvironmentOptions
from rayflow.environments.rollout import Rollout, opening_of
from rayflow.errors import DataError
from rayflow.models.chat.reasoning import split, without_reasoning
from rayflow.models.chat.template import AS_GIVEN, ChatOptions, prompt_token_ids
from rayflow.models.device_map import num_gpus_for
from rayflow.models.downcast import default_dtype
from rayflow.models.kv_cache import kv_cache
from rayflow.pipeline.stages.base import ShardStage, failure_of, read_rows
from rayflow.pipeline.stages.evaluate import CompareStage
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.pipeline.verdict.comparison import (
    SCORED,
    StoredSide,
    paired_sides,
    verdicts_on,
    with_reward,
    without_response,
)
from rayflow.rewards.base import reward_needs
from rayflow.runtime.waiting import notify
from rayflow.storage.artifact import Artifact, each_shard
from rayflow.storage.files import replacing
from rayflow.storage.paths import Place, local
from rayflow.training.memory import model_size

_BYTES_PER_TOKEN = 3
"""Of a prompt's text, on the low side: no tokenizer is loaded yet."""
_CACHE_SHARE = 0.7
"""Of the GPU memory that the weights leave. The rest is for the prefill, the logits and the cache's copies."""
_SAMPLED = view(SampledResponses, Answers)
Outcome = tuple[Answers, Row | Failure]
"""A checkpoint's responses to a prompt, and what the reward has made of them."""


@dataclass(frozen=True)
class ProxyJudge:
    """Samples from a model folder on this worker and compares with stored, scored responses.

    Attributes:
        rows: Parquet file with the validation prompts and the baseline's responses: `SCORED` rows, or `Answers`
            where the reward is pairwise.
        engine: samples here; the transformers engine, since the worker's process holds the model anyway.
        sampling: how the policy answers.
        reward: the one that scored the baseline.
        seed: the run's.
        max_failed_fraction: the run's (see `training.job.Judge`).
        chat: the run's.
        reward_bytes: of the reward's weights, which lie beside the policy's.
        account: what the reward's requests to endpoints are charged to.
        environment: the run's.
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
    environment: EnvironmentOptions | None = None

    def __call__(self, model_dir: Place, rank: int, world_size: int) -> tuple[float, int, int]:
        """See `training.job.Judge`. The evaluation's own stages score, and its rules decide what counts."""
        reward = build("reward", self.reward)
        is_pairwise = reward_needs(reward).pairwise
        stored = from_table(pq.read_table(local(self.rows)), Answers if is_pairwise else SCORED)
        rows = stored[rank::world_size]
        engine = build("engine", self._within_memory(str(model_dir), rows))
        scorer: ShardStage = (
            CompareStage(name="valid-compare", reward_options=self.reward)
            if is_pairwise
            else ScoreStage(name="valid-score", reward_options=self.reward, compared=True)
        )
        with contextlib.ExitStack() as ends:
            # Its stored answers are discarded when the stage ends.
            ends.enter_context(charged_to(self.account, "train", f"{model_dir.name}-{rank}"))
            ends.callback(engine.close)
            engine.setup(str(model_dir))
            ends.callback(scorer.close)  # a `setup` that fails half-way has started something, too
            scorer.setup()
            host = (
                ends.enter_context(contextlib.closing(ToolHost(self.environment)))
                if self.environment
                else None
            )
            outcomes = asyncio.run(self._outcomes(engine, scorer, rows, host))
        policy, baseline, judged = _sides(outcomes, stored, is_pairwise)
        verdicts = verdicts_on(paired_sides(policy, baseline, reward), judged)
        return sum(row.win_rate for row in verdicts), len(verdicts) - len(policy.failed), len(verdicts)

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

    async def _outcomes(
        self, engine: Engine, scorer: ShardStage, rows: Sequence[Answers], host: ToolHost | None = None
    ) -> list[Outcome]:
        """All prompts are in the engine's hands together."""
        answers = await asyncio.gather(*(self._answer(engine, row, host) for row in rows))
        pairs = list(zip(answers, rows, strict=True))
        sampled = [pair for pair in pairs if not isinstance(pair[0], Failure)]
        answered = [own for own, _ in sampled]
        results = await scorer.process(sampled if isinstance(scorer, CompareStage) else answered)
        unanswered = [
            (without_response(_only(Prompt, row)), own) for own, row in pairs if isinstance(own, Failure)
        ]
        return [*zip(answered, results, strict=True), *unanswered]

    async def _answer(self, engine: Engine, row: Answers, host: ToolHost | None) -> Any:
        """A `_SAMPLED` row, or a `Failure`."""
        seed = sampling_seed(self.seed, "validate", row.prompt_id)
        try:
            opening = await opening_of(host, row) if host else None
            ids = prompt_token_ids(engine.tokenizer, opening.prompt if opening else row, self.chat)
            if self.sampling.structured_outputs:
                ids = without_reasoning(engine.tokenizer, ids, self.chat.thoughts)
            made = await engine.generate(ids, self.sampling, seed)
            said, columns = (
                split(engine.tokenizer, ids, made.responses, made.token_ids, self.chat.thoughts),
                {},
            )
            if host and opening:
                rollout = Rollout(
                    host, engine.generate, engine.tokenizer, self.chat, self.sampling, opening, ids, seed
                )
                made, said, episodes = await rollout.run(made)
                columns = episode_columns(opening.start, episodes)
        except DataError as error:
            return failure_of(row.prompt_id, "sampling failed", str(error))
        return _SAMPLED(
            **vars(_only(Prompt, row)),
            responses=said.answers,
            finish_reasons=said.endings(made.finish_reasons),
            thoughts=said.thoughts,
            token_ids=made.token_ids,
            **columns,
        )


def _sides(
    outcomes: Sequence[Outcome], stored: Sequence[Any], is_pairwise: bool
) -> tuple[StoredSide, StoredSide, dict[str, Verdict]]:
    """The checkpoint's side and the baseline's, and the verdicts of a pairwise reward."""
    policy, judged = StoredSide({}, {}), dict[str, Verdict]()
    answers = {row.prompt_id: row for row in stored}
    baseline = {key: with_reward(row, 0.0) if is_pairwise else row for key, row in answers.items()}
    for own, result in outcomes:
        key, row = own.prompt_id, _only(Answers, own)
        if isinstance(result, Failure):
            notify(f"Validation prompt {key} counts as the lowest reward: {result.detail}")
            policy.failed[key] = row
        elif isinstance(result, ComparedVerdict):
            judged[key], policy.scored[key] = result, with_reward(row, result.policy_rewards)
            baseline[key] = with_reward(answers[key], result.baseline_rewards)
        else:
            policy.scored[key] = _only(SCORED, row, result)
    return policy, StoredSide(baseline, {}), judged


def _only(record: type[Any], *rows: Any) -> Any:
    """The columns of one prompt's `rows` that a record has."""
    columns = {name: value for row in rows for name, value in vars(row).items()}
    return record(**{each.name: columns[each.name] for each in fields(record) if each.name in columns})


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
        environment: the tools that it may call.
    """

    inputs: tuple[str, ...]
    reward: KindOptions
    sampling: SamplingOptions
    max_failed_fraction: float
    chat: ChatOptions = AS_GIVEN
    environment: EnvironmentOptions | None = None

    @classmethod
    def of(cls, config: RunConfig, inputs: tuple[str, ...]) -> Validation:
        """The validation that a configuration asks for."""
        assert config.reward is not None and config.train.choose is not None
        return cls(
            inputs,
            config.rewards[0],
            validation_sampling(config),
            config.max_failed_fraction,
            config.chat,
            config.environment,
        )

    @property
    def rankers(self) -> tuple[str, ...] | None:
        """A pairwise reward's models, which no stage before has read; None for a pointwise reward."""
        reward = build("reward", self.reward)
        return reward.models if reward_needs(reward).pairwise else None

    def judge(self, sources: list[Artifact], folder: Place, seed: int, precision: str | None) -> ProxyJudge:
        """Gather the baseline's rows in one file, for all workers."""
        path = folder / "validation.parquet"
        record = SCORED if self.rankers is None else Answers
        rows = [row for i in each_shard(sources) for row in read_rows(sources, i, record)]
        with replacing(path) as pending:
            pq.write_table(to_table(rows, record), pending)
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
            self.environment,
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
