"""The stages of a benchmark besides sampling: its questions, their verification, and the result."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from functools import partial
from itertools import islice
from typing import Any

import numpy as np

from rayflow.config import EvaluationOptions
from rayflow.config.benchmarks import BenchmarkOptions
from rayflow.config.evaluate import IntervalOptions
from rayflow.core.events import inform
from rayflow.core.ids import prompt_id
from rayflow.core.options import build
from rayflow.core.rows import (
    ASKED_COLUMN,
    OPTION_COLUMNS,
    Answered,
    Failure,
    Message,
    Prompt,
    Reasons,
    Responses,
    Scores,
)
from rayflow.core.schema import view
from rayflow.engines.base import engine_needs
from rayflow.errors import ConfigError, DataError, RewardError
from rayflow.evaluation.benchmarks import Comparison, Outcome, compare
from rayflow.models.chat.tool_use import TOOL_USE_COLUMN
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.checks.models import check_context, checked_reward
from rayflow.pipeline.stages.base import CheckContext, StageContext, WholeStage, read_rows
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.rewards.base import reward_needs
from rayflow.sources.base import OTHER_SPLIT, RowError
from rayflow.sources.columns.canonical import Canonical
from rayflow.sources.decontaminate import Benchmarks
from rayflow.sources.layouts.task_range import outside_range
from rayflow.sources.prompt_template import IN_TEMPLATE, QUESTION, filled, template_fields
from rayflow.sources.published import original_questions
from rayflow.sources.read import DROPPED, Look, ignore, read
from rayflow.storage.artifact import Artifact, each_shard

ORIGINAL = "__question__"
"""The column that keeps the dataset's question where a template has replaced the prompt."""
_CHECKED_ROWS = 8


@dataclass(kw_only=True)
class BenchmarkPromptStage(PromptStage):
    """Stores a benchmark's questions as the model is asked them."""

    options: BenchmarkOptions

    def identity(self) -> dict[str, Any]:
        """The dataset, which of its rows are asked, and the template."""
        chosen = self.options.model_dump(mode="json", include={"limit", "task_ids", "prompt_template"})
        return {**super().identity(), "benchmark": chosen}

    def read(self, look: Look = ignore, taken: Counter[str] | None = None) -> Iterator[Prompt | Failure]:
        """The questions in order. `limit` counts those that are asked, not the rows of other splits."""
        options, count = self.options, 0
        template = options.prompt_template

        def look_with_template(row: Canonical) -> None:
            named = row.columns.given.keys() & template_fields(template or "")
            look(replace(row, columns=row.columns.with_roles(dict.fromkeys(named, IN_TEMPLATE))))

        # The template comes first: questions with one stem and other options are no duplicates.
        rewrite = None if template is None else partial(_templated, template=template)
        for row in read(self.source, self.writes, look_with_template, taken, rewrite):
            if isinstance(row, Failure):
                yield row
            elif options.task_ids and (detail := outside_range(row.columns, *options.task_ids)):
                yield Failure(prompt_id=row.prompt_id, reason=OTHER_SPLIT, detail=detail)
            else:
                yield row
                count += 1
                if count == options.limit:
                    return

    def check(self, context: CheckContext) -> None:
        """Refuse a reward that cannot be set up, or that can verify none of the first questions."""
        if not context.pending:
            return
        name, reward = self.options.name, build("reward", self.options.reward)
        needs = reward_needs(reward)
        if needs.relative:
            raise ConfigError(
                f"Benchmark '{name}': reward '{self.options.reward.kind}' only compares responses with each "
                "other, so it cannot grade a single response. Use a verifier, or a reward that scores one "
                "response."
            )
        errors = []
        with checked_reward(reward):
            if needs.check_row is None:
                return
            for row in islice((row for row in self.read() if isinstance(row, Prompt)), _CHECKED_ROWS):
                try:
                    needs.check_row(original(row))
                    return
                except RewardError as error:
                    errors.append(error)
        if errors:
            raise DataError(
                f"Benchmark '{name}': reward '{self.options.reward.kind}' can verify none of the first "
                f"{len(errors)} rows of {self.source.name}: {errors[0]}"
            )


def _templated(row: Prompt, template: str) -> Prompt | Failure:
    values = row.columns | {QUESTION: row.question.strip("\n")}
    try:
        text = filled(template, {name: value for name, value in values.items() if value is not None})
    except RowError as error:
        return Failure(prompt_id=row.prompt_id, reason=error.reason, detail=str(error))
    asked = _with_question(row, text, row.columns | {ORIGINAL: row.question})
    return replace(asked, prompt_id=prompt_id(asked.prompt, asked.messages))


def original(row: Any) -> Any:
    """A row with the dataset's own question, which a reward may read."""
    columns = row.columns
    if ORIGINAL not in columns:
        return row
    if any(name.lower() in OPTION_COLUMNS for name in columns):
        columns[ASKED_COLUMN] = row.question
    return _with_question(row, columns.pop(ORIGINAL), columns)


def _with_question(row: Any, question: str, columns: dict[str, Any]) -> Any:
    if use := columns.get(TOOL_USE_COLUMN):  # the chat template gets these messages
        asked = [turn for turn in use["messages"] if turn["role"] == "user"]
        if asked:
            asked[-1]["content"] = question
    metadata = json.dumps(columns) if columns else ""
    if row.prompt is not None:
        return replace(row, prompt=question, metadata=metadata)
    turns = list(row.messages)
    last = max((i for i, turn in enumerate(turns) if turn["role"] == "user"), default=len(turns))
    turns[last : last + 1] = [Message(role="user", content=question)]
    return replace(row, messages=tuple(turns), metadata=metadata)


class BenchmarkScoreStage(ScoreStage):
    """Verifies responses against the dataset's rows, without the prompt template."""

    async def process(self, rows: Sequence[Responses]) -> Sequence[Scores | Failure]:
        """See `ScoreStage.process`."""
        return await super().process([original(row) for row in rows])


@dataclass(frozen=True)
class BenchmarkResult:
    """What the manifest of a benchmark's last stage keeps.

    Attributes:
        num_failed: questions without a verdict for both models, which are in no figure. A question that
            fails for only one model counts as wrong for that model.
        num_duplicates: rows that repeat an earlier question.
        decontaminated: training left out the rows that hold one of the questions.
        num_contaminated: training rows that hold one; None where the training data is not known.
    """

    comparison: Comparison
    num_failed: int
    num_duplicates: int
    decontaminated: bool
    num_contaminated: int | None


@dataclass(frozen=True)
class TrainingData:
    """The prompts that the policy was trained on.

    Attributes:
        record: the type of the stored rows.
        artifact: where another job stores them; None for this run's own stage `prompts`.
    """

    record: type[Prompt]
    artifact: Artifact | None = None


@dataclass(kw_only=True)
class BenchmarkStage(WholeStage):
    """Compares both models question by question.

    Attributes:
        baseline, policy: each model's stages: the questions, the responses, the rewards.
        training: searched for the benchmark's questions; None where it is unknown or `decontaminated`.
    """

    options: BenchmarkOptions
    baseline: tuple[str, str, str]
    policy: tuple[str, str, str]
    interval: IntervalOptions | EvaluationOptions
    decontaminated: bool = False
    training: TrainingData | None = None

    def __post_init__(self) -> None:
        own = ("prompts",) if self.training and self.training.artifact is None else ()
        self.inputs = (*self.baseline, *self.policy[1:], *own)

    def identity(self) -> dict[str, Any]:
        """What is right, the interval's settings, and the training data of another job."""
        other = self.training and self.training.artifact
        return {
            "min_reward": self.options.min_reward,
            "confidence": self.interval.confidence,
            "num_resamples": self.interval.num_resamples,
            "training": other.manifest().fingerprint if other else None,
        }

    def check(self, context: CheckContext) -> None:
        """Refuse a length limit that leaves no room for a question."""
        if not context.pending:
            return
        name, limit = self.options.name, self.options.max_tokens
        for sampler in (context.stages[self.baseline[1]], context.stages[self.policy[1]]):
            assert isinstance(sampler, SampleStage)
            longest = engine_needs(sampler.engine_options).max_model_len
            if longest is not None and limit >= longest:
                raise ConfigError(
                    f"Benchmark '{name}' has max_tokens {limit}, and the engine's max_model_len is {longest}, for "
                    f"prompt and response together. Set {{name: {name}, max_model_len: {limit + 1024}}}, or a lower "
                    "max_tokens there."
                )
            for model in sampler.models:
                try:
                    check_context(resolve_model(model), limit)
                except ConfigError:
                    raise ConfigError(
                        f"Benchmark '{name}' has max_tokens {limit}, which leaves no tokens for the question in "
                        f"the context of {model}. Lower it: {{name: {name}, max_tokens: ...}}."
                    ) from None

    def run(self, context: StageContext) -> dict[str, Any]:
        """The `BenchmarkResult`, for the manifest.

        Raises:
            DataError: no question has a verdict for both models.
        """
        artifacts = context.artifacts
        questions = artifacts[self.baseline[0]]
        sides = [[artifacts[name] for name in side] for side in (self.baseline, self.policy)]
        before, after = (self._outcomes(side) for side in sides)
        outcomes = [
            (before.get(key) or _all_wrong(outcome), after.get(key) or _all_wrong(outcome))
            for key, outcome in (before | after).items()
        ]
        if before.keys().isdisjoint(after):
            raise DataError(
                f"Benchmark '{self.options.name}': no question has a verdict for both models. The reasons are in "
                f"failures.jsonl of its stages in {questions.folder.parent}."
            )
        context.artifact.begin(context.identity, num_shards=0)
        unread = Counter(failure.reason for failure in questions.shards.failures())
        unusable = sum(count for reason, count in unread.items() if reason not in DROPPED)
        result = BenchmarkResult(
            comparison=compare(
                [before for before, _ in outcomes],
                [after for _, after in outcomes],
                confidence=self.interval.confidence,
                num_resamples=self.interval.num_resamples,
                seed=self.options.seed,
            ),
            num_failed=unusable + questions.manifest().num_rows - len(outcomes),
            num_duplicates=unread.total() - unusable - unread[OTHER_SPLIT],
            decontaminated=self.decontaminated,
            num_contaminated=0 if self.decontaminated else self._contaminated(questions, context),
        )
        return {"benchmark": asdict(result)}

    def _outcomes(self, side: list[Artifact]) -> dict[str, Outcome]:
        record = view(Answered, Reasons)
        rows = (row for index in each_shard(side) for row in read_rows(side, index, record))
        return {row.prompt_id: self._outcome(row) for row in rows}

    def _outcome(self, row: Any) -> Outcome:
        # The stored reward of a response without an answer is only a little below the worst of the others.
        answered = ~row.unfinished
        right = answered & (row.rewards >= self.options.min_reward - 1e-9)
        lengths = np.array([len(ids) for ids in row.token_ids])
        return Outcome(
            right=right,
            rewards=np.where(answered, row.rewards, 0.0),
            truncated=row.cut | (row.unfinished & (lengths >= self.options.max_tokens)),
            num_tokens=lengths,
            reasons=tuple(reason for reason, ok in zip(row.reasons, right, strict=False) if not ok),
            num_instructions=self._num_instructions(row),
        )

    def _num_instructions(self, row: Prompt) -> int:
        """0 unless the reward is the plain fraction of the row's instructions that are met."""
        settings = dict(self.options.reward)
        altered = any(settings.get(key) for key in ("all_or_nothing", "guards", "missing_eos_penalty"))
        listed = row.columns.get(settings["ids_column"]) if settings["kind"] == "constraints" else None
        return len(listed) if isinstance(listed, list) and not altered else 0

    def _contaminated(self, questions: Artifact, context: StageContext) -> int | None:
        if self.training is None:
            return None
        training = self.training.artifact or context.artifacts["prompts"]
        inform(f"Searching the training data for the questions of {self.options.title}.")
        texts = (text for row in _rows(questions, Prompt) for text in original_questions(original(row)))
        asked = Benchmarks((text, self.options.name) for text in texts)
        return sum(bool(asked.found_in(row)) for row in _rows(training, self.training.record))


def _all_wrong(other: Outcome) -> Outcome:
    """Of a question that has failed for only one model. `other` is the other model's outcome."""
    none = np.zeros(len(other.right), bool)
    return replace(other, right=none, rewards=none * 0.0, truncated=none, reasons=("failed",) * len(none))


def _rows(artifact: Artifact, record: type[Prompt]) -> Iterator[Prompt]:
    for index in each_shard([artifact]):
        yield from read_rows([artifact], index, record)
