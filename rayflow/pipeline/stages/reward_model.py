"""The stages that train a reward model and measure it.

    PreferenceStage      the labelled pairs of one source, on one side of a split. Row out: `Example`
    ClassifierEncodeStage  for a classifier: a prompt with its responses. Row out: `Encoded`
    RankerEncodeStage    for a pairwise ranker: each pair as a text, in both orders. Row out: `Comparisons`
    RankerTrainStage     trains it to name the better response
    JudgeStage           the trained model on responses whose preferences are known. Row out: `Judged`
    QualityStage         its verdicts on the held-out pairs become the report's numbers

The split is by prompt, never by row: a file may hold many pairs of one prompt, and a model that has seen some
of them is not tested by the others.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, Protocol

import numpy as np

from rayflow.config import PromptSource
from rayflow.config.reward import QualityOptions
from rayflow.core.ids import pair_id, prompt_id
from rayflow.core.options import KindOptions, build
from rayflow.core.rows import Comparisons, Encoded, Example, Failure, GivenPrompt, Judged, Prompt
from rayflow.core.seeds import rng
from rayflow.core.stats import logit
from rayflow.errors import DataError, ModelError, RewardError
from rayflow.evaluation.reward_quality import JudgedPairs, reward_quality
from rayflow.losses.base import Needs
from rayflow.models.chat.ranker_prompt import RankerPrompt
from rayflow.models.chat.reasoning import answer_in
from rayflow.models.chat.template import AS_GIVEN, ChatOptions, fit
from rayflow.models.loading import is_encoder
from rayflow.models.resolve import context_length, load_tokenizer, read_config
from rayflow.pipeline.stages.base import (
    ShardStage,
    StageContext,
    WholeStage,
    failure_of,
    read_rows,
    row_failure,
)
from rayflow.pipeline.stages.encode import EncodeStage
from rayflow.pipeline.stages.prompts import PromptStage, source_identity
from rayflow.pipeline.stages.train import TrainStage
from rayflow.rewards.base import close_reward, preferences, reward_needs, scores_of
from rayflow.rewards.classifier.input_encoder import InputEncoder
from rayflow.rewards.models import checked_max_length
from rayflow.sources.base import NO_PREFERENCE, OTHER_SPLIT, UNANSWERED
from rayflow.sources.dedup import normalized
from rayflow.sources.holdout import IN_OTHER_UNIT, Split
from rayflow.sources.preferences import has_training_prompts, is_evaluation_prompt, read_preferences
from rayflow.sources.read import Look, datasets_of, ignore, is_rated_log, read, split_keys
from rayflow.storage.artifact import Artifact, each_shard

if TYPE_CHECKING:
    from rayflow.training.dataset import TrainingGroup


NO_PAIR = "no preference pair"
Sides = Callable[[Prompt], tuple[bool, bool]]
"""Whether a row is held out, and whether its prompt is on the opposite side already (see `Split.side`)."""


def name_of(prompt: Prompt) -> str:
    """Names a prompt whatever responses stand beside it, as an `Example`'s own id does not."""
    return prompt_id(prompt.prompt, prompt.messages)


class HeldOut(Protocol):
    """Which prompts are not trained on."""

    def sides(self, source: PromptSource) -> Sides:
        """For one pass over the training source."""

    def identity(self) -> dict[str, Any]:
        """What decides it, as JSON values."""


@dataclass(frozen=True)
class ByHash:
    """A share of all prompts; each is drawn by itself, so that more data moves no prompt to the other side."""

    fraction: float
    seed: int

    def sides(self, source: PromptSource) -> Sides:
        """See `HeldOut`."""
        if source.split_rule == "exact" and source.split_by is None:
            return lambda row: (self._has_key(name_of(row)), False)
        return Split(split_keys(source), self._has_key).side

    def _has_key(self, key: str) -> bool:
        return bool(rng(self.seed, "held out", key).random() < self.fraction)

    def identity(self) -> dict[str, Any]:
        """The share and the seed."""
        return {"fraction": self.fraction, "seed": self.seed}


@dataclass(frozen=True)
class ByFile:
    """The prompts of another source."""

    source: PromptSource

    def sides(self, source: PromptSource) -> Sides:
        """See `HeldOut`."""

        def name(row: Prompt) -> str:
            return name_of(row) if source.split_rule == "exact" else prompt_id(normalized(row.text), ())

        names = {
            name(row)
            for part in _alike(self.source)
            for row in read(part, GivenPrompt if is_rated_log(part) else Prompt)
            if isinstance(row, Prompt)
        }
        return lambda row: (name(row) in names, False)

    def identity(self) -> dict[str, Any]:
        """The other source's rows: fewer of them leave more to train on."""
        return source_identity(self.source)


def _alike(source: PromptSource) -> list[PromptSource]:
    """The source, or its datasets if only some of them are logs."""
    parts = datasets_of(source)
    return parts if len(parts) > 1 and len(set(map(is_rated_log, parts))) > 1 else [source]


@dataclass(kw_only=True)
class PreferenceStage(PromptStage):
    """Stores the rows with labelled pairs.

    Attributes:
        held_out: the prompts of the other side; None takes all.
        keep_held_out: take the held-out side instead.
        chat: how thoughts are told from answers, which alone are kept.
        takes_single: whether a rated response needs no second one. A ranker cannot learn from it.
    """

    writes: type[Prompt] = Example
    held_out: HeldOut | None = None
    keep_held_out: bool = False
    chat: ChatOptions = AS_GIVEN
    takes_single: bool = False

    def identity(self) -> dict[str, Any]:
        """The rows, which side of which split, and what of their responses."""
        split = None if self.held_out is None else self.held_out.identity()
        side = {"held_out": split, "keep_held_out": self.keep_held_out}
        return {**super().identity(), **side, **self.chat.part()}

    @cached_property
    def is_grouped(self) -> bool:
        """Whether the source has a rated log, whose pairs follow from its ratings."""
        return any(map(is_rated_log, datasets_of(self.source)))

    def read(self, look: Look = ignore, taken: Counter[str] | None = None) -> Iterator[Prompt | Failure]:
        """The rows of this side; of a split file, unusable rows are counted on the training side only.

        Raises:
            DataError: every prompt is on the other side.
        """
        here = elsewhere = 0
        sides = None if self.held_out is None else self.held_out.sides(self.source)
        rows = read_preferences(self.source, look, taken, self.takes_single, self.resolutions)
        for number, row in enumerate(rows, start=1):  # of pairs, one item for each row of the source
            if isinstance(row, Failure):
                if not self.keep_held_out:
                    yield row
                continue
            is_held_out, is_copy = sides(row) if sides else (self.keep_held_out, False)
            is_held_out |= bool(sides) and is_evaluation_prompt(row) and self._has_training_prompts
            if is_held_out != self.keep_held_out:
                elsewhere += 1
                if isinstance(self.held_out, ByFile):
                    yield _failure(row, OTHER_SPLIT, "its prompt is in the evaluation file")
            elif is_copy:
                yield _failure(row, IN_OTHER_UNIT, row.question[:200])
            else:
                here += 1
                detail = f"{self.source.name}, row {number}: without a labelled pair; check the layout"
                yield self._with_answers(row) if row.pairs else _failure(row, NO_PAIR, detail)
        if elsewhere and not here:
            side, change = ("held out", "raise") if self.keep_held_out else ("left to train on", "lower")
            raise DataError(
                f"None of the {elsewhere} pairs of {self.source.name} is {side}: {change} "
                "data.holdout_fraction, or set data.evaluation to a separate file."
            )

    @cached_property
    def _has_training_prompts(self) -> bool:
        """Without any, evaluation prompts train. A verdict by this reward then leaves them out."""
        return has_training_prompts(self.source)

    def _with_answers(self, row: Example) -> Example | Failure:
        """The row without thoughts, of which a reward is not told, and without pairs that differ there alone."""
        said = tuple(answer_in(text, self.chat.thoughts, row.prompt or "") for text in row.responses)
        if row.several_turns or said == row.responses:
            return row
        pairs = tuple(pair for pair in row.pairs if all(said[i] for i in pair))
        if not pairs:
            return _failure(row, UNANSWERED, "one response of each pair ends inside its reasoning trace")
        pairs = tuple(pair for pair in pairs if pair[0] == pair[1] or said[pair[0]] != said[pair[1]])
        if not pairs:
            return _failure(
                row, NO_PREFERENCE, "both responses give the same answer after their reasoning traces"
            )
        return replace(row, responses=said, pairs=pairs)


def _failure(row: Prompt, reason: str, detail: str) -> Failure:
    return Failure(prompt_id=row.prompt_id, reason=reason, detail=detail)


def pair_encoder(model: str, tokenizer: Any) -> InputEncoder | None:
    """How an encoder reads a prompt with its response; None for a decoder."""
    config = read_config(model)
    if not is_encoder(config):
        return None
    return InputEncoder(config, tokenizer, "pair", checked_max_length(model, config, tokenizer, None))


class ClassifierEncodeStage(EncodeStage):
    """For an encoder, the pairs of texts that the `classifier` reward will give it, split behind the prompt."""

    def setup(self) -> None:
        """Load the tokenizer, and see which kind of model it belongs to."""
        super().setup()
        self._pairs = pair_encoder(self.model, self._tokenizer)

    def _one(self, row: Any) -> Encoded | Failure:
        if self._pairs is None:
            return super()._one(row)
        try:
            encoded = self._pairs.encode(row, [(text, True) for text in ("", *row.responses)])
        except RewardError:
            detail = f"a prompt with its response has more than {self._pairs.max_length} tokens"
            return failure_of(row.prompt_id, "group longer than the context", detail)
        empty, *whole = (np.array(ids, dtype=np.int32) for ids in encoded.input_ids)
        start = len(empty) - 1  # of the second text, which one special token follows
        if any(types != [0] * start + [1] * (len(types) - start) for types in encoded.token_type_ids or ()):
            raise ModelError(
                f"Model '{self.model}' cannot become a reward model: its token types are not BERT's."
            )
        return Encoded(
            prompt_id=row.prompt_id,
            prompt_token_ids=empty[:start],
            responses=row.responses,
            token_ids=tuple(ids[start:] for ids in whole),
            accepted=np.arange(len(whole), dtype=np.int32),
            pairs=row.pairs,
            rewards=row.rewards,
            finish_reasons=row.finish_reasons,
        )


@dataclass(kw_only=True)
class RankerEncodeStage(ShardStage):
    """Writes each pair in both orders; training draws one for each epoch."""

    model: str

    reads = Example
    writes = Comparisons

    @property
    def models(self) -> tuple[str, ...]:
        """The model, whose tokenizer is used."""
        return (self.model,)

    def identity(self) -> dict[str, Any]:
        """The orders."""
        return {"orders": 2}

    def setup(self) -> None:
        """Load the tokenizer, and look up how long a text may be."""
        config, tokenizer = read_config(self.model), load_tokenizer(self.model)
        self._prompt = RankerPrompt(config, tokenizer)
        self._letters = self._prompt.labels
        self._context = context_length(self.model)
        if self._prompt.form != "causal":
            self._context = checked_max_length(self.model, config, tokenizer, None)

    async def process(self, rows: Sequence[Example]) -> Sequence[Comparisons | Failure]:
        """Row by row; one with a text that does not fit the model is a failure, and nothing is cut."""
        return [self.comparisons(row) for row in rows]

    def comparisons(self, row: Example) -> Comparisons | Failure:
        """The inputs of one row's pairs."""
        texts = []
        for chosen, rejected in row.pairs:
            for first, second in ((chosen, rejected), (rejected, chosen)):
                shown = row.responses[first], row.responses[second]
                texts.append(self._prompt.token_ids(row, *shown))
        fitting = fit(max(texts, key=len), [self._letters[:1]], self._context)
        if not fitting:
            return failure_of(row.prompt_id, "comparison longer than the context", fitting.detail)
        return Comparisons(
            prompt_id=row.prompt_id,
            pairs=row.pairs,
            comparison_token_ids=tuple(texts),
            letters=np.array(self._letters * len(row.pairs), dtype=np.int32),
        )

    def count_tokens(self, rows: Sequence[Comparisons]) -> int:
        """Tokens of all texts, the letter included."""
        return sum(len(ids) + 1 for row in rows for ids in row.comparison_token_ids)


class RankerTrainStage(TrainStage):
    """Trains a model to name the better response: a group is a text, with its label as a one-token response.

    Each epoch shows each pair in an order drawn anew, so that no ranker learns to prefer a place.

    Source: RSO (arXiv:2309.06657) section 3.3: pairs and labels are flipped at random.
    """

    orders = 2

    def training_groups(self, sources: list[Artifact], wanted: Needs) -> Iterator[TrainingGroup]:
        """Two groups per pair, one for each order, one shard in memory at a time."""
        from rayflow.training.dataset import TrainingGroup

        for index in each_shard(sources):
            for row in read_rows(sources, index, Comparisons):
                shown = [pair for pair in row.pairs for _ in range(self.orders)]
                for pair, text, letter in zip(shown, row.comparison_token_ids, row.letters, strict=True):
                    yield TrainingGroup(
                        prompt_id=pair_id(row.prompt_id, *pair.tolist()),
                        prompt_token_ids=text,
                        response_token_ids=(np.array([letter], dtype=np.int32),),
                        rewards=np.full(1, np.nan),
                        ref_logprobs=np.full(1, np.nan, dtype=np.float32),
                        pairs=np.zeros((0, 2), dtype=np.int32),
                    )


@dataclass(kw_only=True)
class JudgeStage(ShardStage):
    """Uses a reward model as a run would: through the reward that loads its folder.

    Attributes:
        inputs: the rows, then the stage that trained the model, whose fingerprint stands for its content.
        model: what was trained; its tokenizer counts the responses' tokens.
        reward_options: the reward that loads it.
    """

    model: str
    reward_options: KindOptions

    reads = Example
    writes = Judged

    def identity(self) -> dict[str, Any]:
        """The reward's settings, but not where its folder lies."""
        settings = self.reward_options.identity()
        return {"reward": {key: value for key, value in settings.items() if key != "model"}}

    def setup(self) -> None:
        """Load the reward."""
        self._tokenizer = load_tokenizer(self.model)
        self._reward = build("reward", self.reward_options)
        self._reward.setup()

    async def process(self, rows: Sequence[Example]) -> Sequence[Judged | Failure]:
        """Row by row: all responses, or all pairs, in one call."""
        return [self._one(row) for row in rows]

    def _one(self, row: Example) -> Judged | Failure:
        pairs, scores = np.stack(row.pairs), np.empty(0)
        try:
            if reward_needs(self._reward).pairwise and pairs[0, 0] == pairs[0, 1]:
                margins = np.zeros(len(pairs))
            elif reward_needs(self._reward).pairwise:
                margins = logit(preferences(self._reward, row, row.responses, pairs, row.cut))
            else:
                scores = scores_of(self._reward, row, row.responses, row.cut)
                margins = scores[pairs[:, 0]] - scores[pairs[:, 1]]
        except Exception as error:
            return row_failure(row.prompt_id, "reward failed", error, (self._reward,), RewardError, DataError)
        ids = self._tokenizer(list(row.responses), add_special_tokens=False)["input_ids"]
        num_tokens = np.array([len(each) for each in ids], dtype=np.int32)
        return Judged(prompt_id=row.prompt_id, margins=margins, scores=scores, num_tokens=num_tokens)

    def count_tokens(self, rows: Sequence[Judged]) -> int:
        """Responses' tokens."""
        return sum(int(row.num_tokens.sum()) for row in rows)

    def close(self) -> None:
        """End what the reward has started, and drop its model."""
        close_reward(self._reward)
        self._reward = None


@dataclass(frozen=True, kw_only=True)
class JudgedRow(Prompt):
    """View: a row's pairs with what the model says of them."""

    pairs: tuple[np.ndarray, ...]
    rewards: np.ndarray
    margins: np.ndarray
    scores: np.ndarray
    num_tokens: np.ndarray


@dataclass(kw_only=True)
class QualityStage(WholeStage):
    """Measures accuracy, calibration and what length has to do with it."""

    options: QualityOptions
    seed: int

    def identity(self) -> dict[str, Any]:
        """The interval's and the bins' settings."""
        return {"evaluate": self.options.identity(), "seed": self.seed}

    def run(self, context: StageContext) -> dict[str, Any]:
        """The numbers, for the manifest.

        Raises:
            DataError: no pair was judged.
        """
        context.artifact.begin(context.identity, num_shards=0)
        pairs = judged_pairs([context.artifacts[name] for name in self.inputs])
        settings = self.options.values_of(QualityOptions)
        return {"quality": asdict(reward_quality(pairs, seed=self.seed, **settings))}


def judged_pairs(sources: list[Artifact]) -> JudgedPairs:
    """All pairs of all shards.

    Args:
        sources: artifacts that together hold the columns of `JudgedRow`, the judge's last.
    """
    return pairs_of(judged_rows(sources))


def pairs_of(judged: Iterable[JudgedRow]) -> JudgedPairs:
    """The pairs of these rows. Responses with a single rating are paired across prompts, so that chance stays 50%."""
    rows = list(judged)
    rows = [*(row for row in rows if not _is_single(row)), *_across_prompts(list(filter(_is_single, rows)))]
    names: dict[str, int] = {}
    prompts = [names.setdefault(name_of(row), len(names)) for row in rows for _ in row.pairs]

    def of(column: str, side: int) -> np.ndarray:
        """The column's value of each pair's chosen (0) or rejected (1) response."""
        each = ((getattr(row, column), pair) for row in rows for pair in row.pairs)
        return np.array([values[pair[side]] for values, pair in each if len(values)])

    return JudgedPairs(
        prompts=np.array(prompts, dtype=np.int64),
        margins=np.concatenate([np.empty(0), *(row.margins for row in rows)]),
        chosen_tokens=of("num_tokens", 0),
        rejected_tokens=of("num_tokens", 1),
        chosen_scores=of("scores", 0),
        rejected_scores=of("scores", 1),
        scores=np.concatenate([np.empty(0), *(row.scores for row in rows)]),
        score_tokens=np.concatenate([np.empty(0), *(row.num_tokens for row in rows if len(row.scores))]),
    )


def _is_single(row: JudgedRow) -> bool:
    return bool(row.pairs[0][0] == row.pairs[0][1])


def _across_prompts(rows: list[JudgedRow]) -> Iterator[JudgedRow]:
    """Each prompt with the more frequent label meets one with the rarer label, under whose name it is counted."""
    scored = sorted((row for row in rows if len(row.scores)), key=lambda row: row.prompt_id)
    rare, frequent = sorted(([row for row in scored if row.rewards[0] == label] for label in (0, 1)), key=len)
    for index, row in enumerate(frequent if rare else ()):
        other = rare[index % len(rare)]
        good, bad = (row, other) if row.rewards[0] else (other, row)
        scores = np.array([good.scores[0], bad.scores[0]])
        yield replace(
            other,
            pairs=(np.array([0, 1]),),
            margins=scores[:1] - scores[1:],
            scores=scores,
            num_tokens=np.array([good.num_tokens[0], bad.num_tokens[0]]),
        )


def judged_rows(sources: list[Artifact]) -> Iterator[JudgedRow]:
    """See `judged_pairs`."""
    for index in each_shard(sources):
        yield from read_rows(sources, index, JudgedRow)
