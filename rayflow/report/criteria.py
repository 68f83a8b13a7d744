"""The section on a judge's criteria: how far responses meet each one before and after training."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from typing import Any

import numpy as np

from rayflow.config import RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.core.rows import Criteria, Float32s, Float64s
from rayflow.core.seeds import rng
from rayflow.core.stats import bootstrap_mean
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.measure import MeasureStage
from rayflow.pipeline.stages.rubric import CriterionWeights, on_same_criteria
from rayflow.report.compared import compared_stages
from rayflow.storage.artifact import each_shard

SHOWN = 30
"""Rows of each table on the page. Of a longer one, these are the most frequent and then the most changed."""
LISTED = 1000
"""The same in `summary.json`."""
_MAX_TRACKED = 20_000
"""Distinct criteria whose means over the training candidates are kept; rubrics by prompt have millions."""
_RESAMPLES = 2000


@dataclass(frozen=True, kw_only=True)
class _Scored(CriterionWeights):
    """View: `Criteria` without the rationales, which are large."""

    criterion_tags: tuple[tuple[str, ...], ...] = ()
    criterion_scores: tuple[Float64s, ...] = ()
    label_masses: tuple[Float32s, ...] = ()


@dataclass(frozen=True)
class CriterionResult:
    """One criterion, or all criteria with one tag. Scores are means over prompts; None where there are none.

    Attributes:
        name: its text, or the tag.
        weight: the mean; None for a tag.
        num_prompts: the held-out prompts that have it on both sides; before the evaluation, the training prompts.
        candidates, before, after: of the training candidates, the baseline and the policy. For a tag, a flaw counts
            where it is avoided.
        change, low, high: the mean paired difference, and its bootstrap interval over at least two prompts.
    """

    name: str
    weight: float | None
    num_prompts: int
    candidates: float | None = None
    before: float | None = None
    after: float | None = None
    change: float | None = None
    low: float | None = None
    high: float | None = None


@dataclass(frozen=True)
class CriteriaSection:
    """The criteria of one reward.

    Attributes:
        reward: its name in an evaluation; "" in a run.
        criteria, tags: at most `LISTED` of each.
        num_criteria, num_tags: how many there are.
        is_compared: whether both sides of the held-out prompts are scored.
        num_answers: the judge's, about one response and one criterion each, in the rows that did not fail.
        num_missing: those among them that could not be read.
        mean_label_mass: over all answers; None without any.
        num_incomparable: held-out prompts that the win rate leaves out, since their sides lack different criteria.
    """

    reward: str
    criteria: tuple[CriterionResult, ...]
    tags: tuple[CriterionResult, ...]
    num_criteria: int
    num_tags: int
    is_compared: bool
    num_answers: int
    num_missing: int
    mean_label_mass: float | None
    num_incomparable: int


_Key = tuple[bool, str]
"""Whether it is a tag, and its name."""


class _Tally:
    """Reads score stages row by row, and counts the judge's answers on the way."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self.weights: dict[_Key, np.ndarray] = {}  # their sum, and their number
        self.num_answers, self.num_missing, self.mass = 0, 0, 0.0

    def rows(self, stage: str | None) -> Iterator[tuple[_Scored, dict[_Key, float]]]:
        """Each row of a stage with its mean score for every criterion and tag."""
        if stage is None:
            return
        artifact = self._plan.artifacts[stage]
        for index in each_shard([artifact]):
            for row in read_rows([artifact], index, _Scored):
                yield row, self._means(row)

    def _means(self, row: _Scored) -> dict[_Key, float]:
        means: dict[_Key, list[float]] = defaultdict(list)
        columns = (
            row.criteria,
            row.criterion_tags,
            row.criterion_weights,
            row.criterion_scores,
            row.label_masses,
        )
        for name, tags, weight, scores, masses in zip(*columns, strict=True):
            asked, read = ~np.isnan(masses), ~np.isnan(scores)
            self.num_answers += int(asked.sum())
            self.num_missing += int((asked & ~read).sum())
            self.mass += float(masses[asked].sum())
            if weight == 0 or not read.any():
                continue
            mean = float(scores[read].mean())
            means[False, name].append(mean)
            for tag in tags:
                means[True, tag].append(mean if weight > 0 else 1 - mean)
            if (False, name) in self.weights or len(self.weights) < _MAX_TRACKED:
                self.weights[False, name] = self.weights.get((False, name), 0) + np.array([weight, 1.0])
        return {key: sum(values) / len(values) for key, values in means.items()}


def criteria_sections(plan: Plan) -> tuple[CriteriaSection, ...]:
    """One section for each reward of a run or an evaluation that has a judge and has scored something."""

    def stage(name: str | None) -> str | None:
        if name not in plan.stages or not plan.artifacts[name].committed:
            return None
        writes = plan.stages[name].writes
        return name if writes is not None and issubclass(writes, Criteria) else None

    config = plan.config
    sides: dict[str, tuple[str | None, str | None, str | None]] = {}
    confidence = 0.95
    if isinstance(config, RunConfig):
        confidence = config.evaluate.confidence
        held_out = compared_stages(plan.roles, "evaluation").scores
        sides[""] = stage("score"), stage(held_out.get("baseline")), stage(held_out.get("policy"))
    elif isinstance(config, EvaluateConfig) and isinstance(
        measure := plan.stages.get("measure"), MeasureStage
    ):
        confidence = config.interval.confidence
        sides = {
            name: (None, stage(verdict.baseline[-1]), stage(verdict.policy[-1]))
            for name, verdict in measure.verdicts.items()
        }
    sections = (_section(plan, name, stages, confidence) for name, stages in sides.items() if any(stages))
    return tuple(section for section in sections if section.criteria)


def criteria_summary(sections: Sequence[CriteriaSection]) -> list[dict[str, Any]]:
    """The sections for `summary.json`."""
    return [asdict(section) for section in sections]


def _section(plan: Plan, reward: str, stages: Sequence[str | None], confidence: float) -> CriteriaSection:
    candidates, before, after = stages
    tally, num_incomparable = _Tally(plan), 0
    pairs: dict[_Key, list[tuple[float, float]]] = defaultdict(list)
    baseline = {row.prompt_id: (row, means) for row, means in tally.rows(before if after else None)}
    for row, means in tally.rows(after if before else None):
        if row.prompt_id in baseline:
            other, earlier = baseline[row.prompt_id]
            num_incomparable += not on_same_criteria(row, other)
            for key, mean in means.items():
                if key in earlier:
                    pairs[key].append((earlier[key], mean))
    sums: dict[_Key, np.ndarray] = {}
    for _, means in tally.rows(candidates):
        for key, mean in means.items():
            if key in pairs if pairs else key in sums or len(sums) < _MAX_TRACKED:
                sums[key] = sums.get(key, 0) + np.array([mean, 1.0])

    def result(key: _Key) -> CriterionResult:
        weight, trained = (
            float(np.divide(*each[key])) if key in each else None for each in (tally.weights, sums)
        )
        if key not in pairs:
            return CriterionResult(key[1], weight, int(sums[key][1]), trained)
        old, new = np.array(pairs[key]).T
        change, low, high = bootstrap_mean(
            new - old,
            rng(plan.config.seed, "criteria", key[1]),
            num_resamples=_RESAMPLES,
            confidence=confidence,
        )
        interval = (low, high) if len(old) > 1 else ()
        return CriterionResult(
            key[1], weight, len(old), trained, float(old.mean()), float(new.mean()), change, *interval
        )

    def rank(key: _Key) -> tuple[float, float]:
        if key not in pairs:
            return -sums[key][1], 0.0
        return -len(pairs[key]), -abs(sum(new - old for old, new in pairs[key]))

    criteria, tags = ([key for key in pairs or sums if key[0] == is_tag] for is_tag in (False, True))
    # A short table keeps the rubric's order among equally frequent rows.
    listed = [
        sorted(keys, key=rank if len(keys) > SHOWN else lambda key: rank(key)[:1])[:LISTED]
        for keys in (criteria, tags)
    ]
    return CriteriaSection(
        reward=reward,
        criteria=tuple(map(result, listed[0])),
        tags=tuple(map(result, listed[1])),
        num_criteria=len(criteria),
        num_tags=len(tags),
        is_compared=bool(pairs),
        num_answers=tally.num_answers,
        num_missing=tally.num_missing,
        mean_label_mass=tally.mass / tally.num_answers if tally.num_answers else None,
        num_incomparable=num_incomparable,
    )
