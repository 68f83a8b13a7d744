"""Rubrics: weighted criteria, as the configuration or a dataset's column gives them, and their weighted score.

With a `scale`, a criterion's score is the expected rating, rescaled to [0, 1]. With only negative weights, the reward
is between -1 and 0.

Sources: HealthBench (arXiv:2505.08775) for the score; RLCF (arXiv:2507.18624) for verifiers beside a judge.
"""

from __future__ import annotations

import json
from typing import Annotated, Any, ClassVar

import numpy as np
from pydantic import BeforeValidator, Field, ValidationError, model_validator

from rayflow.core.options import JudgeOptions, MemberOptions, Options
from rayflow.core.rows import Prompt
from rayflow.errors import RewardError

MAX_CRITERIA = 100
"""Of one row. HealthBench has up to 48."""
_TEXT_KEYS = ("criterion", "description", "text")
_WEIGHT_KEYS = ("weight", "points")


def _as_tuple(value: Any) -> Any:
    return () if value is None else (value,) if isinstance(value, str) else value


class Criterion(Options):
    """One criterion of a rubric. A plain string is a criterion of weight 1.

    Attributes:
        criterion: a statement about the response.
        weight: the points for meeting the criterion; negative for a flaw. `points` is an alias.
        tags: labels by which the report groups criteria.
        verifier: a reward from 0 to 1 that scores the criterion instead of the judge.
        judged: score the criterion with both the judge and the verifier, and use the mean.
    """

    criterion: str = Field(pattern=r"\S")
    weight: float = 1.0
    tags: Annotated[tuple[str, ...], BeforeValidator(_as_tuple)] = ()
    verifier: MemberOptions | None = None
    judged: bool = False

    @model_validator(mode="before")
    @classmethod
    def _from_text_or_points(cls, data: Any) -> Any:
        if isinstance(data, str):
            return {"criterion": data}
        if isinstance(data, dict) and "weight" not in data:
            return {"weight" if key == "points" else key: value for key, value in data.items()}
        return data

    @model_validator(mode="after")
    def _has_weight(self) -> Criterion:
        if self.weight == 0:
            raise ValueError("a criterion of weight 0 changes no reward: remove it")
        return self

    @property
    def needs_judge(self) -> bool:
        """Whether the judge is asked about it."""
        return self.verifier is None or self.judged

    def identity(self) -> dict[str, Any]:
        """With what the verifier says of itself."""
        return {**super().identity(), "verifier": self.verifier and self.verifier.identity()}


class GenerateOptions(Options):
    """Settings of `rubric.generate`: a model writes each prompt's criteria once.

    Attributes:
        store: the directory or bucket URL for generated rubrics, one JSON file per prompt. Every worker needs access.
        judge: the model that generates the rubrics. If unset, the reward's judge.
        instructions: the aspects that the criteria should cover.
        max_criteria: the maximum number of generated criteria per prompt.
        max_tokens: the maximum length of a generated rubric, including any reasoning trace.
    """

    HARDWARE: ClassVar[frozenset[str]] = frozenset({"store"})

    store: str = Field(min_length=1)
    judge: JudgeOptions | None = None
    instructions: str = ""
    max_criteria: int = Field(default=6, gt=0, le=MAX_CRITERIA)
    max_tokens: int = Field(default=1024, gt=0)


class RubricOptions(Options):
    """Settings of `rubric`. A plain list is short for `criteria`.

    Attributes:
        criteria: criteria for every prompt, in addition to the row's own criteria.
        column: the column with each row's criteria, such as HealthBench's `rubrics`. It holds up to 100 criteria: a
            list of strings or objects, that list as JSON text, or an object of lists. An object's text is under
            `criterion`, `description` or `text`, and its weight under `points` or `weight`.
        generate: a model generates the criteria of each row that has none in `column`.
        verifiers: rewards by name. A criterion in `column` selects a verifier with `verifier: NAME`. Data can only
            name a verifier, never configure one.
    """

    criteria: tuple[Criterion, ...] = ()
    column: str | None = Field(default=None, min_length=1)
    generate: GenerateOptions | None = None
    verifiers: dict[str, MemberOptions] = {}

    @model_validator(mode="before")
    @classmethod
    def _from_list(cls, data: Any) -> Any:
        if isinstance(data, str):
            raise ValueError(f"write {{column: {data}}} for a column, or a list of criteria")
        return {"criteria": data} if isinstance(data, list | tuple) else data

    @model_validator(mode="after")
    def _has_criteria(self) -> RubricOptions:
        if not (self.criteria or self.column or self.generate):
            raise ValueError("needs 'criteria', a 'column' or 'generate'")
        if self.verifiers and not self.column:
            raise ValueError(
                "'verifiers' applies only to the criteria of a 'column'. In 'criteria', set 'verifier' on the criterion"
            )
        return self

    def of_column(self, prompt: Prompt) -> tuple[Criterion, ...]:
        """The row's own criteria; none without a `column`, or where they are to be generated.

        Raises:
            RewardError: the row has none, or they cannot be read.
        """
        if self.column is None:
            return ()
        columns = prompt.columns
        entries = _entries(columns.get(self.column), self.column)
        criteria = tuple(
            filter(None, (self._criterion(entry, i) for i, entry in enumerate(entries, start=1)))
        )
        if len(criteria) > MAX_CRITERIA:
            raise RewardError(
                f"the column '{self.column}' has {len(criteria)} criteria, and {MAX_CRITERIA} is the limit"
            )
        if not criteria and self.generate is None:
            raise RewardError(
                f"the row has no criteria in a column '{self.column}' (its columns: {', '.join(columns) or 'none'}). "
                "Add them, correct rubric.column, or set rubric.generate"
            )
        return criteria

    def _criterion(self, entry: Any, number: int) -> Criterion | None:
        """None for one of weight 0. Data names a verifier and never configures one, which could run any code."""
        where = f"criterion {number} of the column '{self.column}'"
        entry = {"criterion": entry} if isinstance(entry, str) else entry
        if not isinstance(entry, dict):
            raise RewardError(f"{where} is neither a string nor an object")
        given = {key: value for key, value in entry.items() if value is not None}
        text = next((given[key] for key in _TEXT_KEYS if key in given), None)
        if text is None:
            raise RewardError(f"{where} has none of the keys {', '.join(_TEXT_KEYS)}")
        weight = next((given[key] for key in _WEIGHT_KEYS if key in given), None)
        if weight is None and entry.keys() & set(_WEIGHT_KEYS):
            raise RewardError(f"{where} has null for its weight")
        # Under another name, such as "score", a weight would silently become 1.
        others = [
            key for key, value in given.items() if type(value) in (int, float) and key not in ("id", "index")
        ]
        if weight is None and others:
            raise RewardError(
                f"{where} has no 'points' or 'weight'. If '{others[0]}' is its weight, rename it"
            )
        if weight == 0:
            return None
        name = given.get("verifier") or None
        if name is not None and not (isinstance(name, str) and name in self.verifiers):
            known = ", ".join(self.verifiers) or "none"
            raise RewardError(
                f"{where} names the verifier {name!r:.60}, which is not in rubric.verifiers ({known})"
            )
        try:
            return Criterion(
                criterion=text,
                weight=1.0 if weight is None else weight,
                tags=given.get("tags", ()),
                verifier=self.verifiers[name] if name else None,
                judged=given.get("judged", False),
            )
        except ValidationError as error:
            first = error.errors()[0]
            raise RewardError(f"{where}: {'.'.join(map(str, first['loc']))}: {first['msg']}") from None


def _entries(value: Any, column: str) -> list[Any]:
    """A list; also one as JSON text, as in a CSV file, or as an object of lists, as `datasets` stores a Sequence."""
    if isinstance(value, str) and value.strip():
        try:
            value = json.loads(value)
        except (ValueError, RecursionError):
            raise RewardError(
                f"the column '{column}' holds a string that is not a JSON list of criteria"
            ) from None
    if isinstance(value, dict):
        lists = [each for each in value.values() if isinstance(each, list)]
        if len(lists) < len(value):
            return [value]
        if len({len(each) for each in lists}) > 1:
            raise RewardError(f"the lists in the column '{column}' differ in length")
        return [dict(zip(value, each, strict=True)) for each in zip(*lists, strict=True)]
    if value is None or isinstance(value, str):
        return []
    if not isinstance(value, list):
        raise RewardError(f"the column '{column}' holds {value!r:.60}, not a list of criteria")
    return value


def counted_weights(weights: np.ndarray, scores: np.ndarray) -> np.ndarray:
    """`weights` [c], with 0 for each criterion whose score [c, n] is missing for any response.

    Responses that were scored on different criteria could not be compared.
    """
    return np.where(np.isnan(scores).any(axis=1), 0.0, weights)


def weighted_score(weights: np.ndarray, scores: np.ndarray) -> np.ndarray:
    """[n] float64: the points earned over the points possible, from `weights` [c] and `scores` [c, n] in [0, 1].

    Negative weights can take it below 0. With only negative ones it lies in [-1, 0]. It is NaN if no criterion counts.
    """
    counted = weights != 0
    if not counted.any():
        return np.full(scores.shape[1], np.nan)
    possible = weights[weights > 0].sum() or -weights.sum()
    return np.asarray(weights[counted] @ scores[counted] / possible)
