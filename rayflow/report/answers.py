"""The section on gold answers: the figures of a classifier, and the rows that the model got most wrong."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.core.formatting import count, percent
from rayflow.core.rows import Answered, Candidates
from rayflow.evaluation.classification import NO_LABEL, Classification, classification, is_closed
from rayflow.evaluation.confidence import Kept, confidence_curve, confidence_of
from rayflow.evaluation.constant import gold_text, gold_verifier
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.prompt_format import first_prompts
from rayflow.pipeline.stages.base import read_rows
from rayflow.report.charts import Axis, Chart, Figure, Point, Series
from rayflow.report.compared import compared_stages
from rayflow.rewards.verifiers.exact import ExactVerifier
from rayflow.storage.artifact import each_shard

_NUM_WRONG, _NUM_DRAWN, _TRAINING_ROWS = 12, 20, 5000
_OTHER = "(another label)"


@dataclass(frozen=True)
class WrongRow:
    """A held-out prompt with the model's first response."""

    prompt: str
    gold: str
    response: str
    reward: float


@dataclass(frozen=True)
class AnswersSection:
    """Of the held-out prompts.

    Attributes:
        wrong: those with the lowest rewards.
        labels: None unless the gold answers are a closed set.
        untested: the training rows' labels that no held-out row has.
        confidence: see `confidence_curve`.
    """

    wrong: list[WrongRow]
    labels: Classification | None
    untested: tuple[str, ...] = ()
    confidence: Sequence[Kept] = ()

    def section_values(self) -> dict[str, Any]:
        """What the page shows beyond the summary's numbers."""
        return {
            "lead": self.lead,
            "matrix": self.matrix if self.labels else None,
            "figures": self.figures if self.confidence else [],
            "wrong": self.wrong,
        }

    @property
    def figures(self) -> list[Figure]:
        """Accuracy against the fraction kept."""
        points = [
            Point(each.fraction, each.accuracy, f"confidence {each.min_confidence:.4f}")
            for each in self.confidence
        ]
        title = "Accuracy by confidence"
        chart = Chart(
            title,
            Axis("responses kept, most confident first", 0, 1, is_percent=True),
            Axis("accuracy", max(0.0, min(point.y for point in points) - 0.1), 1, is_percent=True),
            [Series(points, "after", "circle", line="solid")],
            size=(420, 220),
        )
        return [Figure(title, "With partial credit, accuracy is the mean reward.", [chart])]

    @property
    def lead(self) -> str:
        """A classifier's result beyond its accuracy; "" for another task."""
        if self.labels is None:
            return ""
        lowest = min(self.labels.labels, key=lambda each: each.recall)
        line = f"Macro-F1: {percent(self.labels.macro_f1)} over {count(len(self.labels.labels), 'label')}."
        if lowest.recall < 1:
            line += f' The lowest recall is {percent(lowest.recall, 0)}, for "{lowest.label}".'
        if self.untested:
            names = ", ".join(self.untested[:_NUM_DRAWN]) + (", …" if len(self.untested) > _NUM_DRAWN else "")
            line += f" No held-out row tests {count(len(self.untested), 'label')}: {names}."
        return line

    @property
    def matrix(self) -> dict[str, dict[str, int]]:
        """The confusions of the commonest labels, each row with the same columns."""
        assert self.labels is not None
        drawn = list(self.labels.confusions)[:_NUM_DRAWN]
        rows = {label: Counter[str]() for label in drawn}
        for label, row in rows.items():
            for prediction, number in self.labels.confusions[label].items():
                row[prediction if prediction in (*drawn, NO_LABEL) else _OTHER] += number
        columns = drawn + [name for name in (_OTHER, NO_LABEL) if any(row[name] for row in rows.values())]
        return {label: {name: row[name] for name in columns} for label, row in rows.items()}


def answers_section(plan: Plan, rows: Sequence[Answered]) -> AnswersSection | None:
    """Of the trained model's scored responses; None unless the run's reward compares them with gold answers."""
    reward = plan.method.reward if plan.method else None
    if not rows or reward is None or gold_verifier(reward, rows[0]) is not reward:
        return None
    lowest = sorted(
        (row for row in rows if row.rewards[0] < 1), key=lambda row: (row.rewards[0], row.prompt_id)
    )
    wrong = [
        WrongRow(row.question, gold_text(row, reward) or "", row.responses[0], float(row.rewards[0]))
        for row in lowest[:_NUM_WRONG]
    ]
    is_text = isinstance(reward, ExactVerifier) and reward.options.extraction == "whole"
    labels = _labels(plan, reward, rows) if is_text and not reward.options.separator else {}
    if not labels:
        return AnswersSection(wrong, None, (), _confidence(plan, rows))
    result = _classification(labels, reward, rows)
    return AnswersSection(
        wrong, result, tuple(sorted(set(labels.values()) - result.confusions.keys())), _confidence(plan, rows)
    )


def _confidence(plan: Plan, rows: Sequence[Answered]) -> list[Kept]:
    sources = [plan.artifacts[compared_stages(plan.roles, "evaluation").responses["policy"]]]
    logprobs = {
        row.prompt_id: row.logprobs for i in each_shard(sources) for row in read_rows(sources, i, Candidates)
    }
    confidences = confidence_of(np.concatenate([logprobs[row.prompt_id] for row in rows]))
    return confidence_curve(confidences, np.concatenate([row.rewards for row in rows]).clip(0, 1))


def _labels(plan: Plan, verifier: ExactVerifier, rows: Sequence[Answered]) -> dict[str, str]:
    """By their normalized text; none unless the answers are a closed set."""
    # The training prompts count too: a few held-out rows seldom repeat a label.
    texts = Counter(
        filter(None, (gold_text(row, verifier) for row in (*rows, *first_prompts(plan, _TRAINING_ROWS))))
    )
    labels = {verifier.normalized(text): text for text, _ in reversed(texts.most_common())}
    return labels if is_closed(len(labels), texts.total()) else {}


def _classification(
    labels: dict[str, str], verifier: ExactVerifier, rows: Sequence[Answered]
) -> Classification:
    pairs = []
    for row in rows:
        gold = labels[verifier.normalized(verifier.gold_response(row))]
        for text, reward in zip(row.responses, row.rewards, strict=True):
            given = labels.get(verifier.normalized(text), NO_LABEL)
            if reward >= 1:
                given = gold
            elif given == gold:  # truncated
                given = NO_LABEL
            pairs.append((gold, given))
    return classification(pairs)
