"""A prompt as the page shows it: its turns, the responses of each side by reward, pairs, verdicts and failures."""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import fmean
from typing import Any

from rayflow.core.outcomes import TOLERANCE
from rayflow.core.rows import SOURCE_COLUMN, THINKING
from rayflow.environments.episode import SampledEpisode, read_episode, read_start
from rayflow.environments.transcript import ENDINGS, transcript
from rayflow.viewer.dataset import (
    AFTER,
    BEFORE,
    CANDIDATES,
    JUDGE,
    PAIR,
    PROMPTS,
    SELECT,
    SOURCES,
    VERDICT,
    Columns,
    Dataset,
    Position,
    StageFailure,
    StoredRow,
    other_scores_of,
    scores_of,
)

SOURCE_COLUMNS = (SOURCE_COLUMN, "source", "data_source")
"""A prompt's source is that of the mixture, or else the dataset's own column."""
TRUNCATED = ("length", THINKING)


@dataclass(frozen=True)
class Turn:
    """A turn of a conversation; `role` is "" for plain text, and `calls` are its tool calls as JSON.

    Each line of a sampled episode's transcript is a turn, with the line's kind as its role.
    """

    role: str
    content: str
    calls: tuple[str, ...] = ()


@dataclass(frozen=True)
class Criterion:
    """A judge's score of one response by one criterion; None where the judge gave none."""

    text: str
    tags: Sequence[str]
    weight: float | None
    score: float | None
    label_mass: float | None


@dataclass(frozen=True, kw_only=True)
class Response:
    """One response. What is not stored, or not yet, is None or empty.

    Attributes:
        turns: of a response of several turns, in the place of `text`.
        episode: what a sampled episode's `turns` were made from.
        accepted_as: its place in the order of acceptance, from 1.
        rewards: the parts of its reward, and an evaluation's other rewards.
        chosen_over, rejected_for: the other responses of its pairs.
    """

    index: int
    text: str
    thoughts: str
    turns: Sequence[Turn]
    episode: SampledEpisode | None
    finish_reason: str
    num_tokens: int | None
    logprob: float | None
    reward: float | None
    rewards: Sequence[tuple[str, float | None]]
    reason: str
    rationale: str
    criteria: Sequence[Criterion]
    origin: str
    origin_model: str
    accepted_as: int | None
    chosen_over: Sequence[int]
    rejected_for: Sequence[int]

    @property
    def is_truncated(self) -> bool:
        return self.finish_reason in TRUNCATED

    @property
    def warning(self) -> str:
        """How it ended, unless with an answer."""
        if self.episode and self.episode.ending != "answer":
            return ENDINGS[self.episode.ending]
        return {"length": "truncated", THINKING: "no answer"}.get(self.finish_reason, "")

    @property
    def has_errors(self) -> bool:
        return bool(self.episode and self.episode.errors)

    @property
    def texts(self) -> list[str]:
        """What a search can find in it."""
        texts = [self.text, self.thoughts, self.reason, self.rationale, self.origin, self.origin_model]
        return texts + [turn.content for turn in self.turns]


@dataclass(frozen=True)
class Side:
    """The responses of one model, or all candidates, the highest reward first."""

    key: str
    label: str
    responses: Sequence[Response]

    @property
    def rewards(self) -> list[float]:
        return [each.reward for each in self.responses if each.reward is not None]

    @property
    def mean_reward(self) -> float | None:
        return fmean(self.rewards) if self.rewards else None


@dataclass(frozen=True)
class Pair:
    """A preference; `margin` is in units of the reward, or a ranker's log-odds."""

    chosen: Response
    rejected: Response
    margin: float | None


@dataclass(frozen=True)
class Judgement:
    """What a side-by-side judge wrote about response `item` of both sides. `verdict` is 1 for the policy."""

    item: int
    text: str
    policy_first: bool
    verdict: float | None


@dataclass(frozen=True)
class ShownFailure:
    """Why a stage has no row for a prompt; `is_dropped` if it was left out on purpose."""

    stage: str
    reason: str
    detail: str
    is_dropped: bool


@dataclass(frozen=True, kw_only=True)
class Group:
    """One prompt with all that is stored about it.

    Attributes:
        number: None for a row that was refused while the data was read.
        columns: the dataset's other columns, as text.
        facts: short (name, value) pairs, such as its task.
        change: positive where the policy did better than the baseline; None where they were not compared.
    """

    position: Position
    prompt_id: str
    number: int | None = None
    turns: Sequence[Turn] = ()
    tools: Sequence[str] = ()
    target: str | None = None
    source: str = ""
    columns: dict[str, str] = field(default_factory=dict)
    facts: Sequence[tuple[str, str]] = ()
    sides: Sequence[Side] = ()
    pairs: Sequence[Pair] = ()
    label_source: str = ""
    is_selected: bool = False
    is_paired: bool = False
    is_new: bool = False
    change: float | None = None
    judgements: Sequence[Judgement] = ()
    failures: Sequence[ShownFailure] = ()

    @property
    def rewards(self) -> list[float]:
        return [reward for side in self.sides for reward in side.rewards]


def source_of(metadata: Columns) -> str:
    """The source of a prompt with these columns; "" if it has none."""
    return next((_as_text(metadata[name]) for name in SOURCE_COLUMNS if metadata.get(name) is not None), "")


def shown_failure(found: StageFailure) -> ShownFailure:
    """A stored failure for the page."""
    from rayflow.sources.read import DROPPED  # imports every reader; most pages have no failure

    failure = found.failure
    return ShownFailure(found.stage, failure.reason, failure.detail, failure.reason in DROPPED)


def refused_group(position: Position, found: StageFailure) -> Group:
    """A row that never became a prompt."""
    return Group(position=position, prompt_id=found.failure.prompt_id, failures=[shown_failure(found)])


def group_of(dataset: Dataset, position: Position, row: StoredRow, failures: Sequence[StageFailure]) -> Group:
    """A stored prompt; `failures` are those of its shard."""
    prompt, pair, verdict = (_merged(row, role) for role in (PROMPTS, PAIR, VERDICT))
    metadata = json.loads(prompt.get("metadata") or "{}")
    several = json.loads(prompt.get("several_turns") or "{}")
    sides = [
        Side(key, label, _responses(dataset, row, key, several.get("answers", ())))
        for key, label in dataset.sides.items()
    ]
    if stored := next(filter(None, (_merged(row, key).get("episode_start") for key in dataset.sides)), ""):
        start = read_start(stored)
        several = {"tools": start.tools, "context": start.messages(prompt["messages"])}
    by_index = {each.index: each for each in sides[0].responses}
    judgements = _judgements(_merged(row, JUDGE))
    tasks = (_merged(row, scores_of(side.key)).get("task") for side in sides)
    facts = {
        "task": next(filter(None, tasks), None),
        "day": prompt.get("date"),
        "policy": prompt.get("policy"),
    }
    return Group(
        position=position,
        prompt_id=prompt["prompt_id"],
        number=dataset.number_of(position),
        turns=_prompt_turns(prompt, several),
        tools=[_as_text(tool) for tool in several.get("tools", ())],
        target=prompt.get("target"),
        source=source_of(metadata),
        columns={name: _as_text(value) for name, value in metadata.items() if not _is_internal(name)},
        facts=[(name, value) for name, value in facts.items() if value],
        sides=sides,
        pairs=[
            Pair(by_index[chosen], by_index[rejected], _number(_at(pair, "margins", place)))
            for place, (chosen, rejected) in enumerate(pair.get("pairs", ()))
            if chosen in by_index and rejected in by_index
        ],
        label_source=pair.get("label_source", ""),
        is_selected=bool(row.get(SELECT)),
        is_paired=bool(pair),
        is_new=dataset.attempt is not None and prompt.get("attempt") == dataset.attempt,
        change=_change(verdict, {side.key: side.mean_reward for side in sides}, judgements),
        judgements=judgements,
        failures=[
            shown_failure(each)
            for each in failures
            if each.refused is None and each.failure.prompt_id == prompt["prompt_id"]
        ],
    )


def _responses(
    dataset: Dataset, row: StoredRow, side: str, answers: Sequence[Sequence[Columns]]
) -> list[Response]:
    said, scores = _merged(row, side) or _unmerged_sources(row), _merged(row, scores_of(side))
    # A pairwise reward stores both sides' rewards with its verdict. A reward model's own scores replace the data's.
    compared = _merged(row, VERDICT).get("policy_rewards" if side == AFTER else "baseline_rewards")
    scores["rewards"] = compared or scores.get("scores") or scores.get("rewards")
    accepted = _merged(row, SELECT).get("accepted", ())
    pairs = _merged(row, PAIR).get("pairs", ()) if side == CANDIDATES else ()
    names = dataset.component_names(side)
    rewards = [
        (names[place] if place < len(names) else f"part {place + 1}", values)
        for place, values in enumerate(scores.get("component_rewards", ()))
    ]
    rewards += [(name, other["rewards"]) for name, other in row.get(other_scores_of(side), ())]
    episodes = {index: read_episode(each) for index, each in enumerate(said.get("episodes", ()))}
    turns = {index: [_turn(turn) for turn in each] for index, each in enumerate(answers)}
    for index, episode in episodes.items():
        turns[index] = [Turn(line.kind, line.text) for line in transcript(episode)]
    found = [
        Response(
            index=index,
            text=text,
            thoughts="" if episodes else _at(said, "thoughts", index) or "",
            turns=turns.get(index, ()),
            episode=episodes.get(index),
            finish_reason=_at(said, "finish_reasons", index) or "",
            num_tokens=_at(said, "num_tokens", index),
            logprob=_number(_at(said, "logprobs", index)),
            reward=_number(_at(scores, "rewards", index)),
            rewards=[(name, _number(values[index])) for name, values in rewards if index < len(values)],
            reason=_at(scores, "reasons", index) or "",
            rationale=_at(scores, "rationales", index) or "",
            criteria=_criteria(scores, index),
            origin=_at(said, "origins", index) or "",
            origin_model=_at(said, "origin_models", index) or "",
            accepted_as=accepted.index(index) + 1 if index in accepted else None,
            chosen_over=[rejected for chosen, rejected in pairs if chosen == index],
            rejected_for=[chosen for chosen, rejected in pairs if rejected == index],
        )
        for index, text in enumerate(said.get("responses", ()))
    ]
    return sorted(
        found, key=lambda each: (each.reward is None, -(each.reward or 0), each.accepted_as is None)
    )


def _unmerged_sources(row: StoredRow) -> Columns:
    """The responses of the sources that have answered so far, one after the other."""
    merged: Columns = {}
    for source, columns in row.get(SOURCES, ()):
        count = len(columns["responses"])
        named: Columns = {"origins": [source] * count} | columns
        for name in ("responses", "thoughts", "finish_reasons", "num_tokens", "origins", "origin_models"):
            merged.setdefault(name, []).extend(named.get(name) or [None] * count)
    return merged


def _criteria(scores: Columns, index: int) -> list[Criterion]:
    def value(name: str, place: int) -> float | None:
        values = _at(scores, name, place) or ()
        return _number(values[index]) if index < len(values) else None

    return [
        Criterion(
            text,
            _at(scores, "criterion_tags", place) or (),
            _number(_at(scores, "criterion_weights", place)),
            value("criterion_scores", place),
            value("label_masses", place),
        )
        for place, text in enumerate(scores.get("criteria", ()))
    ]


def _judgements(judged: Columns) -> list[Judgement]:
    answers = judged.get("judge_answers", ())
    return [
        Judgement(
            place * judged["num_items"] // len(answers),
            text,
            not judged["judge_swapped"][place],
            _number(judged["judge_verdicts"][place]),
        )
        for place, text in enumerate(answers)
    ]


def _change(
    verdict: Columns, means: dict[str, float | None], judgements: Sequence[Judgement]
) -> float | None:
    """The same order of precedence as in the filters `better` and `worse`."""
    before, after = means.get(BEFORE), means.get(AFTER)
    verdicts = [each.verdict for each in judgements if each.verdict is not None]
    if "win_rate" in verdict:
        change = verdict["win_rate"] - 0.5
    elif before is not None and after is not None:
        change = after - before
    elif verdicts:
        change = fmean(verdicts) - 0.5
    else:
        return None
    return change if abs(change) > TOLERANCE else 0.0


def _prompt_turns(prompt: Columns, several: Columns) -> list[Turn]:
    if prompt.get("prompt") is not None:
        return [Turn("", prompt["prompt"])]
    return [_turn(turn) for turn in several.get("context") or prompt.get("messages", ())]


def _turn(turn: Columns) -> Turn:
    calls = tuple(_as_text(call.get("function", call)) for call in turn.get("tool_calls") or ())
    return Turn(turn["role"], _as_text(turn.get("content") or ""), calls)


def _merged(row: StoredRow, role: str) -> Columns:
    """A table has nulls in the columns that were added after a row was written; they count as absent."""
    return {
        name: value
        for _, columns in row.get(role, ())
        for name, value in columns.items()
        if value is not None
    }


def _at(columns: Columns, name: str, index: int) -> Any:
    """A further draw is stored before its scores, so lists of one prompt can differ in length."""
    values = columns.get(name) or ()
    return values[index] if index < len(values) else None


def _number(value: float | None) -> float | None:
    return value if value is not None and math.isfinite(value) else None


def _as_text(value: Any) -> str:
    if isinstance(value, str):
        return value
    short = json.dumps(value, ensure_ascii=False)
    return short if len(short) <= 100 else json.dumps(value, ensure_ascii=False, indent=2)


def _is_internal(name: str) -> bool:
    return name.startswith("__") and name.endswith("__")
