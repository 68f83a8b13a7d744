"""The judge rewards inside a stage's reward: their stored columns (`Criteria`), and their checks."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np

from rayflow.config import ComputeOptions, PoolOptions
from rayflow.config.run import check_engine
from rayflow.core.options import KindOptions
from rayflow.core.rows import Failure, Float64s, Row
from rayflow.engines.base import engine_needs, engine_within
from rayflow.errors import ConfigError, StageError
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.checks.models import check_served
from rayflow.pipeline.stages.base import failure_of
from rayflow.rewards.base import reward_needs
from rayflow.rewards.by_task import ByTaskReward
from rayflow.rewards.judge.reward import MISSING, Assessment, JudgeReward
from rayflow.runtime.native_libs import lacking
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.paths import as_place

Assessments = Sequence[tuple[JudgeReward, Assessment]]


@dataclass(frozen=True, kw_only=True)
class CriterionWeights(Row):
    """View: which of a judge's criteria count in a group's rewards (see `Criteria`); none under other rewards."""

    criteria: tuple[str, ...] = ()
    criterion_weights: Float64s = field(default_factory=lambda: np.zeros(0))


def judges_in(reward: Any) -> dict[JudgeReward, str]:
    """The judge rewards within a reward, each with the names of the members that lead to it."""
    return dict(_judges(reward, ()))


def _judges(reward: Any, path: tuple[str, ...]) -> Iterator[tuple[JudgeReward, str]]:
    if isinstance(reward, JudgeReward):
        yield reward, "/".join(path)
    needs = reward_needs(reward)
    names = list(reward.options.tasks if isinstance(reward, ByTaskReward) else needs.components)
    for index, member in enumerate(needs.members):
        name = names[index] if len(names) == len(needs.members) else str(index + 1)
        yield from _judges(member, (*path, name))


def criteria_columns(
    judges: dict[JudgeReward, str], assessments: Assessments, responses: Sequence[str]
) -> dict[str, Any]:
    """The columns of `Criteria` for a group, of which each judge may have seen only some responses."""
    names: list[str] = []
    tags: list[tuple[str, ...]] = []
    weights: list[float] = []
    scores: list[np.ndarray] = []
    masses: list[np.ndarray] = []
    rationales: list[list[str]] = [[] for _ in responses]
    for judge, assessment in assessments:
        prefix = f"{judges.get(judge, '')}: " if len(judges) > 1 else ""
        places = _places(assessment.responses, responses)
        names += [prefix + each.criterion for each in assessment.criteria]
        tags += [each.tags for each in assessment.criteria]
        weights += assessment.weights.tolist()
        scores += [np.append(row, np.nan)[places] for row in assessment.scores]
        masses += [np.append(row, np.nan)[places].astype(np.float32) for row in assessment.masses]
        for own, place in zip(rationales, places, strict=True):
            if judge.options.store_rationales and place >= 0:
                own.append(prefix + assessment.rationales[place])
    is_stored = any(judge.options.store_rationales for judge in judges)
    return {
        "criteria": tuple(names),
        "criterion_tags": tuple(tags),
        "criterion_weights": np.array(weights, np.float64),
        "criterion_scores": tuple(scores),
        "label_masses": tuple(masses),
        "rationales": tuple("\n\n".join(each) for each in rationales) if is_stored else (),
    }


def _places(seen: Sequence[str], responses: Sequence[str]) -> list[int]:
    """Each response's index among those that a judge saw; -1 for one that it did not."""
    index = {key: place for place, key in enumerate(_numbered(seen))}
    return [index.get(key, -1) for key in _numbered(responses)]


def _numbered(texts: Sequence[str]) -> list[tuple[str, int]]:
    """Each text with the number of its occurrence, which tells equal ones apart."""
    counts: Counter[str] = Counter()
    numbered = []
    for text in texts:
        counts[text] += 1
        numbered.append((text, counts[text]))
    return numbered


def missing_answer(prompt_id: str, assessments: Assessments) -> Failure | None:
    """The failure of a row that a judge has left without a reward; None if none has."""
    for judge, assessment in assessments:
        if np.isnan(assessment.rewards).any():
            return failure_of(prompt_id, MISSING, why_missing(judge, assessment))
    return None


def dropped_criteria(prompt_id: str, assessments: Assessments) -> str:
    """A warning about a row whose reward lacks criteria because answers are missing; "" for a complete row."""
    for judge, assessment in assessments:
        if dropped := int((assessment.weights == 0).sum()):
            return (
                f"Warning: the reward of prompt {prompt_id} omits {dropped} of {len(assessment.weights)} criteria. The "
                f"{MISSING} {why_missing(judge, assessment)}. The report counts all missing answers."
            )
    return ""


def why_missing(judge: JudgeReward, assessment: Assessment) -> str:
    """What the judge said instead of a label, and what to change."""
    is_missing = np.isnan(assessment.scores)
    first = int(is_missing.sum(axis=0).argmax())
    mass, options = np.nanmin(assessment.masses[:, first]), judge.options
    seen = f"{mass:.0%} of its samples could be read"
    if judge.calls.uses_probabilities:
        seen = f"its labels had a probability of {mass:.2f}"
    advice = (
        "Raise the reward's max_tokens"
        if options.reasoning
        else "Set reasoning: true if it explains or reasons first"
    )
    said = assessment.rationales[first]
    return (
        f"for {is_missing.any(axis=0).sum()} of {len(assessment.responses)} responses. For one, {seen} (min_label_mass "
        f"is {options.min_label_mass:g}). {advice}, or use a stronger judge. It wrote: "
        f"{said[-160:] if options.reasoning else said[:160]!r}"
    )


def on_same_criteria(first: Any, second: Any) -> bool:
    """Whether two groups' `CriterionWeights` leave out the same criteria, so that their rewards can be compared."""
    weights = dict(zip(_numbered(first.criteria), first.criterion_weights, strict=True))
    others = zip(_numbered(second.criteria), second.criterion_weights, strict=True)
    return all(weights.get(key, weight) == weight for key, weight in others)


def grown_criteria(earlier: Any, later: Any) -> dict[str, Any] | Failure:
    """The columns of `Criteria` for a group that has been sampled again, from the scores of both parts."""
    if not on_same_criteria(earlier, later):
        detail = "the further responses would be scored on other criteria than the first ones"
        return failure_of(later.prompt_id, MISSING, detail)
    parts = [(row, {key: i for i, key in enumerate(_numbered(row.criteria))}) for row in (earlier, later)]
    owners = {key: (row, i) for row, places in parts for key, i in places.items()}

    def joined(column: str, dtype: type[np.floating[Any]]) -> tuple[np.ndarray, ...]:
        return tuple(
            np.concatenate(
                [
                    vars(row)[column][places[key]]
                    if key in places
                    else np.full(len(row.rewards), np.nan, dtype)
                    for row, places in parts
                ]
            )
            for key in owners
        )

    return {
        "criteria": tuple(name for name, _ in owners),
        "criterion_tags": tuple(row.criterion_tags[i] for row, i in owners.values()),
        "criterion_weights": np.array([row.criterion_weights[i] for row, i in owners.values()], np.float64),
        "criterion_scores": joined("criterion_scores", np.float64),
        "label_masses": joined("label_masses", np.float32),
        "rationales": earlier.rationales + later.rationales,
    }


class JudgeEngine(NamedTuple):
    """The engine of a local judge: its key in the configuration, its settings, and the judge's models."""

    key: str
    options: KindOptions
    models: tuple[str, ...]


def engines_of(judges: Sequence[JudgeReward]) -> Iterator[JudgeEngine]:
    """The engines that these rewards start."""
    for reward in judges:
        for (key, options), judge in zip(reward.judge_options.items(), reward.judges, strict=True):
            if (engine := engine_within(options)) is not None:
                yield JudgeEngine(f"reward.{key}.engine", engine, judge.models)


def check_judges(judges: Sequence[JudgeReward], pool: PoolOptions, compute: ComputeOptions) -> None:
    """Refuse engines that do not fit the scoring workers, and a rubric store that they would not share.

    Raises:
        ConfigError, ModelError, StageError: with what to change.
    """
    share = 0.0
    for engine in engines_of(judges):
        share += engine_needs(engine.options).gpu_memory_utilization or 0.0
        try:
            check_engine(engine.key, engine.options, "compute.score", pool)
        except ValueError as error:
            raise ConfigError(f"{error}.") from None
        if engine.options.kind == "vllm":
            if not (compute.address or os.environ.get("RAY_ADDRESS")):
                for seen, remedy in lacking():
                    raise StageError(f"{seen} {remedy}")
            for model in engine.models:
                check_served(resolve_model(model))
    for judge in judges:
        rubric = judge.options.rubric
        if rubric is not None and rubric.generate is not None:
            _check_store(rubric.generate.store, compute)
    if pool.num_gpus and share > min(1.0, pool.num_gpus) + 1e-9:
        raise ConfigError(
            f"The reward's judges share a worker, and their engines together take {share:g} of a GPU's memory. Lower "
            f"their gpu_memory_utilization to {min(1.0, pool.num_gpus):g} in total."
        )


def _check_store(store: str, compute: ComputeOptions) -> None:
    place = as_place(store).expanduser()
    if isinstance(place, Bucket):
        return
    if place.is_file():
        raise ConfigError(f"rubric.generate.store is '{store}', which is a file. Name a directory.")
    if not place.is_absolute() and compute.runner == "ray" and (compute.address or compute.nodes):
        raise ConfigError(
            f"rubric.generate.store is the relative path '{store}', so each node of the cluster might write its own "
            "rubrics. Name a bucket, or an absolute path on storage that all nodes share."
        )
