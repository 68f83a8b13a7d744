"""Select: which candidates go on. Row in: their rewards (and texts, if the rule asks). Row out: `Accepted`.

`JudgedSelectStage` selects by new comparisons of candidates instead. A rule that scales all prompts alike
needs the lowest and the highest stored reward of the run first: `RangeStage` finds them, as `beta.BetaStage` finds a
beta that follows from the scores.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from rayflow.core.options import KindOptions, build
from rayflow.core.outcomes import reaches
from rayflow.core.rows import (
    Accepted,
    Endings,
    Episodes,
    Failure,
    Orders,
    Responses,
    Row,
    Scores,
    Task,
    Texts,
    never_answered,
)
from rayflow.core.schema import flat, view
from rayflow.core.seeds import derive, rng
from rayflow.environments.transcript import whole_texts
from rayflow.errors import DataError, NothingToLearnError, RewardError
from rayflow.pipeline.stages.base import (
    ShardStage,
    StageContext,
    WholeStage,
    check_answered,
    failure_of,
    read_table,
    row_failure,
)
from rayflow.pipeline.stages.pair import ALL_WRONG_ADVICE, Verdicts
from rayflow.rewards.base import close_reward, reward_needs
from rayflow.selection.base import distinct, min_reward_of, selection_needs
from rayflow.selection.threshold import Threshold
from rayflow.sources.base import UNANSWERED
from rayflow.storage.artifact import Artifact, each_shard
from rayflow.storage.paths import Place

NOTHING = "nothing accepted"
MEASURED = {"range": ("low", "high"), "beta": ("beta",)}
"""Settings of a rule that a stage of this name measures over all rewards of the run."""


@dataclass(frozen=True, kw_only=True)
class Drawn(Endings):
    """View: candidates without rewards, of which only the number is looked at, and how they ended."""

    logprobs: np.ndarray

    @property
    def rewards(self) -> np.ndarray:
        """Zeros [n] float64, for a rule that uses none."""
        return np.zeros(len(self.logprobs))


@dataclass(kw_only=True)
class SelectStage(ShardStage):
    """Applies the selection rule to the prompts of a shard together, each with a seed of its own.

    `inputs` end with the stage that scores; those before it hold the texts, and are left out unless the rule
    needs them. If they hold no rewards (`scored` is False), the rule sees zeros.

    Attributes:
        measured: the stage of `MEASURED` that measures settings of the rule over all rewards; None if none does.
        measured_at: its folder.
        thoughts: whether some responses may have ended in their thoughts (see `with_answers`).
        imitated: whether the loss learns to say whatever is accepted.
        verifier: whether the reward is one. A prompt without an accepted response is then an outcome, not a failure.
        by_task: whether the scores name each prompt's task, which has settings of its own.
    """

    options: KindOptions
    seed: int
    scored: bool = True
    measured: str | None = None
    measured_at: Place | None = None
    thoughts: bool = False
    imitated: bool = False
    verifier: bool = False
    by_task: bool = False

    writes = Accepted
    actor = False

    def __post_init__(self) -> None:
        self._needs = selection_needs(self.options)
        self._min_reward = min_reward_of(self.options)
        columns = self.inputs if self._needs.needs_keys or self.thoughts else self.inputs[-1:]
        self.inputs = (*columns, *((self.measured,) if self.measured else ()))

    @property
    def reads(self) -> type[Row]:
        """The rewards; finish reasons where some responses may have no answer; texts where equal ones matter."""
        task = Task if self.by_task and self.scored else None
        if self._needs.needs_keys:
            return view(Scores, Endings, Texts, Episodes, task)
        return view(Scores, Endings if self.thoughts else None, task) if self.scored else Drawn

    def identity(self) -> dict[str, Any]:
        """The rule, its settings, and the seed where it draws."""
        seed = {"seed": self.seed} if self._needs.draws else {}
        imitated = {"imitated": True} if self.imitated and self._min_reward is not None else {}
        return {"select": self.options.identity(), **seed, **imitated}

    async def process(self, rows: Sequence[Scores]) -> Sequence[Accepted | Failure]:
        """See `outcomes`."""
        return self.outcomes(rows)

    def outcomes(self, rows: Sequence[Scores]) -> list[Accepted | Failure]:
        """One decision per prompt. An empty one is a failure, unless the prompt's answers are simply wrong."""
        eligible = [self._eligible(row) for row in rows]
        shown = [
            row if only is None else _subset(row, only) for row, only in zip(rows, eligible, strict=True)
        ]
        outcomes: dict[int, Accepted | Failure] = {}
        for selector, places in self._batches(shown):
            outcomes |= zip(places, self._select(selector, [shown[i] for i in places]), strict=True)
        for place, only in enumerate(eligible):
            outcome = outcomes[place]
            if only is not None and not len(only):
                outcomes[place] = _none_accepted(outcome.prompt_id)
            elif only is not None and isinstance(outcome, Accepted):
                outcomes[place] = replace(outcome, accepted=only[outcome.accepted])
        return [outcomes[i] for i in range(len(rows))]

    def _eligible(self, row: Scores) -> np.ndarray | None:
        """The candidates that reach `min_reward`, where the rule is to see no others; None where it sees all.

        A rule that accepts a fixed number would otherwise spend it on responses that are dropped afterwards.
        """
        counts = self._needs.num_accepted is not None and not self._needs.stops_early
        if self._min_reward is None or not (self.imitated and counts and np.isfinite(row.rewards).all()):
            return None
        return np.flatnonzero(reaches(row.rewards, self._min_reward)).astype(np.int32)

    def _batches(self, rows: Sequence[Scores]) -> Iterator[tuple[Any, list[int]]]:
        """Positions of the rows of one task with equally many candidates, each with the rule for that task."""
        groups: dict[tuple[str, int], list[int]] = {}
        for position, row in enumerate(rows):
            groups.setdefault((row.task if isinstance(row, Task) else "", len(row.rewards)), []).append(
                position
            )
        rules = {task: build("selection", self.options_for(task)) for task in {task for task, _ in groups}}
        for (task, _), places in groups.items():
            yield rules[task], places

    def options_for(self, task: str) -> KindOptions:
        """The rule's settings for the prompts of a task, with those that were measured."""
        given = self._needs.task_betas or {}
        if task in given:
            return self.options.model_copy(update={"beta": given[task]})
        if self.measured is None or self.measured_at is None:
            return self.options
        extra = Artifact(self.measured_at).manifest().extra
        values = extra["tasks"][task] if self.by_task else extra
        return self.options.model_copy(update={name: values[name] for name in MEASURED[self.measured]})

    def _select(self, selector: Any, rows: Sequence[Scores]) -> list[Accepted | Failure]:
        """Outcomes of rows with equally many candidates."""
        rewards = np.stack([row.rewards for row in rows])
        finite = np.isfinite(rewards).all(axis=1) if rewards.size else np.zeros(len(rows), bool)
        good = iter(self._decide(selector, [row for row, ok in zip(rows, finite, strict=True) if ok]))
        return [next(good) if ok else unusable(row) for row, ok in zip(rows, finite, strict=True)]

    def _decide(self, selector: Any, rows: Sequence[Scores]) -> list[Accepted | Failure]:
        if not rows:
            return []
        try:
            chosen = selector.select(*self._columns(rows))
        except Exception as error:
            if len(rows) == 1:
                return [row_failure(rows[0].prompt_id, "selection failed", error, (selector,), ValueError)]
            # Rows are independent, so one by one the others come out as they would have.
            return [outcome for row in rows for outcome in self._decide(selector, [row])]
        numbers = (chosen.num_rounds.tolist(), chosen.num_visits.tolist())
        parts = zip(rows, chosen.per_prompt(), *numbers, strict=True)
        return [self._outcome(row, *part) for row, *part in parts]

    def _columns(self, rows: Sequence[Scores]) -> list[np.ndarray]:
        """What a rule reads of rows with equally many candidates: rewards, seeds, and keys where it asks for them."""
        seeds = [derive(self.seed, "select", row.prompt_id) for row in rows]
        columns = [np.stack([row.rewards for row in rows]), np.array(seeds, np.uint64)]
        if self._needs.needs_keys:
            # A further draw that could not be scored has texts, and no rewards.
            scored = (_compared(row)[: len(row.rewards)] for row in rows)
            columns.append(np.array([text_keys(texts) for texts in scored], np.int64))
        return columns

    def _outcome(self, row: Scores, accepted: np.ndarray, rounds: int, visits: int) -> Accepted | Failure:
        finish_reasons = row.finish_reasons if isinstance(row, Endings) else ()
        if self._min_reward is not None:
            good = accepted[reaches(row.rewards[accepted], self._min_reward)]
            accepted = good if self.imitated or not len(good) else accepted
        if not len(accepted) and (self.verifier or self._min_reward is not None or self._all_zero(row)):
            return _none_accepted(row.prompt_id)
        learned = with_answers(accepted, finish_reasons, self.imitated)
        if not len(learned):
            return _nothing(row.prompt_id, accepted, len(row.rewards))
        accepted = learned
        if len(accepted) < self._wanted and self._needs.shortfall == "skip":
            detail = f"{len(accepted)} of {self._wanted}, from {len(row.rewards)} candidates"
            return failure_of(row.prompt_id, "fewer accepted than asked for", detail)
        return Accepted(
            prompt_id=row.prompt_id,
            accepted=accepted,
            num_rounds=rounds,
            acceptance_rate=len(accepted) / max(1, visits),
        )

    def _all_zero(self, row: Scores) -> bool:
        """All wrong, under a reward of 0 and 1 that is not declared as a verifier. A plug-in has its own reasons."""
        return isinstance(self.options, Threshold.Config) and not row.rewards.any()

    def check_all(self, artifact: Artifact) -> None:
        """Stop where no prompt has an answer (see `check_answered`), or none has an accepted response.

        Raises:
            StageError: what to change.
        """
        check_answered(artifact)
        if not artifact.committed or not (num_prompts := artifact.manifest().num_rows):
            return
        shards = (artifact.shards.read(index, ("accepted",)) for index in range(artifact.num_shards))
        if not any(flat(shard.column("accepted"))[1].any() for shard in shards):
            needed = (
                "is right" if self._min_reward is None else f"reaches select.min_reward={self._min_reward:g}"
            )
            raise NothingToLearnError(
                f"Nothing was accepted for any of the {num_prompts:,} prompts: no selected response {needed}. "
                f"{ALL_WRONG_ADVICE}"
            )

    @property
    def _wanted(self) -> int:
        return self._needs.num_accepted or 1

    def missing(self, rows: Sequence[Scores], most: int) -> list[int]:
        """How many candidates to draw again for each prompt: 0 for one with enough, else `most`, or what will do."""
        if not self._needs.stops_early or self._min_reward is not None:
            return [most if self._is_short(outcome) else 0 for outcome in self.outcomes(rows)]
        found = [0] * len(rows)  # more candidates cannot mend a reward that is no number
        usable = [
            place for place, row in enumerate(rows) if len(row.rewards) and np.isfinite(row.rewards).all()
        ]
        for selector, places in self._batches([rows[place] for place in usable]):
            group = [usable[place] for place in places]
            counts = selector.missing(*self._columns([rows[place] for place in group]))
            for place, count in zip(group, counts.tolist(), strict=True):
                found[place] = min(count, most)
        return found

    def _is_short(self, outcome: Accepted | Failure) -> bool:
        """Whether more candidates could mend an outcome."""
        if isinstance(outcome, Failure):
            return outcome.reason in (NOTHING, UNANSWERED)
        return len(outcome.accepted) < self._wanted


def _compared(row: Any) -> Sequence[str]:
    return whole_texts(row.responses, row.episodes if isinstance(row, Episodes) else ())


def _subset(row: Any, candidates: np.ndarray) -> Any:
    """The row with only these candidates."""
    columns: dict[str, Any] = {"rewards": row.rewards[candidates]}
    if isinstance(row, Texts):
        columns["responses"] = tuple(row.responses[i] for i in candidates)
    if isinstance(row, Episodes) and row.episodes:
        columns["episodes"] = tuple(row.episodes[i] for i in candidates)
    if isinstance(row, Endings) and row.finish_reasons:
        columns["finish_reasons"] = tuple(row.finish_reasons[i] for i in candidates)
    return replace(row, **columns)


def _none_accepted(prompt_id: str) -> Accepted:
    return Accepted(prompt_id=prompt_id, accepted=np.empty(0, np.int32), num_rounds=1, acceptance_rate=0.0)


def unusable(row: Scores) -> Failure:
    """Why a row cannot be decided: no candidate, or a reward that is not a number."""
    bad = np.flatnonzero(~np.isfinite(row.rewards))
    if not bad.size:
        return failure_of(row.prompt_id, NOTHING, "of 0 candidates")
    detail = f"{row.rewards[bad[0]]} for candidate {bad[0]} ({bad.size} of {len(row.rewards)} not finite)"
    return failure_of(row.prompt_id, "reward is not finite", detail)


def _nothing(prompt_id: str, accepted: np.ndarray, num_candidates: int) -> Failure:
    """Why nothing of a prompt goes on, though a rule may have accepted something."""
    if len(accepted):
        return failure_of(
            prompt_id,
            UNANSWERED,
            f"all accepted responses (of {num_candidates} candidates) ended inside the reasoning trace, or are "
            "episodes that failed",
        )
    return failure_of(prompt_id, NOTHING, f"of {num_candidates} candidates")


def with_answers(accepted: np.ndarray, finish_reasons: Sequence[str], imitated: bool) -> np.ndarray:
    """The accepted without responses that never came to an answer, which nothing should learn to say.

    Beside others they may stay, to be rejected for them, unless whatever is accepted is `imitated`.
    """
    if not finish_reasons:
        return accepted
    answered = ~never_answered(finish_reasons)[accepted]
    return accepted if answered.any() and not imitated else accepted[answered]


def text_keys(responses: Sequence[str]) -> list[int]:
    """A number per candidate: the place where its text comes first, so equal exactly where texts are."""
    first: dict[str, int] = {}
    return [first.setdefault(text, place) for place, text in enumerate(responses)]


@dataclass(kw_only=True)
class JudgedSelectStage(ShardStage):
    """Holds a pairwise reward for a selection rule that asks it (`asks = True`), such as `knockout`.

    Attributes:
        scored: whether the candidates have rewards; the rule gets NaN if not.
        imitated: as of `SelectStage`.
    """

    options: KindOptions
    ranker: KindOptions
    seed: int
    scored: bool = True
    imitated: bool = False

    @property
    def writes(self) -> type[Row]:
        """With both orders' judgements where the ranker tells them."""
        return view(Accepted, Orders if reward_needs(build("reward", self.ranker)).orders else None)

    @property
    def reads(self) -> type[Row]:
        """Texts, and rewards where there are any."""
        return view(Responses, Scores if self.scored else None)

    @property
    def models(self) -> tuple[str, ...]:
        """The ranker's."""
        return build("reward", self.ranker).models

    def identity(self) -> dict[str, Any]:
        """The rule, the seed, and who judges."""
        return {"select": self.options.identity(), "seed": self.seed, "judge": self.ranker.identity()}

    def setup(self) -> None:
        """Build the rule; load the ranker."""
        self._rule = build("selection", self.options)
        self._ranker: Any = build("reward", self.ranker)
        self._ranker.setup()

    async def process(self, rows: Sequence[Any]) -> Sequence[Accepted | Failure]:
        """Prompt by prompt; an empty choice is a failure, since nothing could follow from it."""
        return [self._one(row) for row in rows]

    def _one(self, row: Any) -> Accepted | Failure:
        rewards = row.rewards if self.scored else np.full(len(row.responses), np.nan)
        verdicts = Verdicts(self._ranker, row)
        try:
            chosen = self._rule.select_one(rewards, rng(self.seed, "select", row.prompt_id), verdicts)
            chosen = distinct(chosen, len(row.responses))
            accepted = with_answers(chosen, row.finish_reasons, self.imitated)
        except Exception as error:
            parts = (self._rule, self._ranker)
            return row_failure(row.prompt_id, "selection failed", error, parts, RewardError, DataError)
        if not len(accepted):
            return _nothing(row.prompt_id, chosen, len(row.responses))
        rate = len(accepted) / len(row.responses)
        columns = {"accepted": accepted, "num_rounds": 1, "acceptance_rate": rate}
        record = view(Accepted, Orders if verdicts.orders else None)
        return record(prompt_id=row.prompt_id, **columns, **verdicts.orders)

    def check_all(self, artifact: Artifact) -> None:
        """See `check_answered`."""
        check_answered(artifact)

    def close(self) -> None:
        """End what the ranker has started, and drop its model."""
        close_reward(self._ranker)
        self._ranker = None


@dataclass(kw_only=True)
class RangeStage(WholeStage):
    """One pass over the finished scores, one shard in memory at a time. The two numbers are in its manifest.

    Attributes:
        by_task: whether each task has a range of its own, under the manifest's key `tasks`.
    """

    by_task: bool = False

    def identity(self) -> dict[str, Any]:
        """Nothing but the scores decides."""
        return {}

    def run(self, context: StageContext) -> dict[str, Any]:
        """`low` and `high`, in units of the reward, for the manifest.

        Raises:
            DataError: there is no score.
        """
        context.artifact.begin(context.identity, num_shards=0)
        scored = context.artifacts[self.inputs[0]]
        ranges: dict[str, dict[str, float]] = {}
        for index in each_shard([scored]):
            table = read_table([scored], index, view(Scores, Task))
            rewards, sizes = flat(table.column("rewards"))
            tasks = np.repeat(table.column("task").to_pylist() if self.by_task else [""] * len(sizes), sizes)
            for task in np.unique(tasks).tolist():
                own, known = rewards[tasks == task], ranges.get(task, {"low": np.inf, "high": -np.inf})
                ranges[task] = {
                    "low": float(own.min(initial=known["low"])),
                    "high": float(own.max(initial=known["high"])),
                }
        if not ranges:
            raise DataError(f"{scored.folder} holds no scores: every prompt failed. See its failures.jsonl.")
        return {"tasks": dict(sorted(ranges.items()))} if self.by_task else ranges[""]
