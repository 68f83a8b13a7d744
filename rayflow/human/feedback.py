"""What follows from ratings: preference pairs, the reward's agreement with them, and models that they find worse.

Two responses are a pair if more raters put them in one order than in the other. A vote for the best response takes
precedence over the quality ratings. A pair may have an empty response.

Pairs of evaluation prompts have `from_evaluation: true`. They train a reward only if its data has no other rows, and
a verdict by that reward then skips those prompts.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.core.formatting import count, percent
from rayflow.core.stats import sign_flip_p
from rayflow.evaluation.agreement import Agreement, agreement_of, fall_of, prompt_shares
from rayflow.evaluation.human_result import NO_PREFERENCE, Rating
from rayflow.evaluation.measures import Interval
from rayflow.report.page import replace_file
from rayflow.results.rated_models import raters_objection, store_rating
from rayflow.sources.annotations import majority_pairs
from rayflow.sources.preferences import EVALUATION_COLUMN
from rayflow.storage.paths import Place

PAIRS = "pairs.jsonl"
_SIGNIFICANCE = 0.025
"""One side of a 95% interval."""


@dataclass(frozen=True)
class Feedback:
    """The result of an import, beside the comparison of its systems.

    Attributes:
        agreement: None unless a reward has scored the responses.
    """

    num_pairs: int
    agreement: Agreement | None
    sentences: list[str]
    warnings: list[str]


def write_feedback(folder: Place, key: dict[str, Any], ratings: Sequence[Rating]) -> Feedback:
    """Write the pairs, and tell each rated run what the raters think of its model."""
    if any("row" not in task for task in key["tasks"].values()):
        return Feedback(0, None, ["This export has no texts for pairs."], [])
    by_task = defaultdict(list)
    for rating in ratings:
        by_task[rating.task].append(_ranks(rating))
    tasks = [
        (task, majority_pairs(rankings, task["row"]["responses"]))
        for name, rankings in sorted(by_task.items())
        for task in [key["tasks"][name]]
    ]
    marks = {EVALUATION_COLUMN: True} if key["prompts"] == "evaluation" else {}
    rows = [task["row"] | {"pairs": pairs} | marks for task, pairs in tasks if pairs]
    replace_file(folder / PAIRS, "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in rows))

    num_pairs = sum(len(row["pairs"]) for row in rows)
    sentences = [f"{count(num_pairs, 'pair')} for train-reward and check-judge: {folder / PAIRS}"]
    if marks:
        sentences.append(
            "They are of evaluation prompts. For pairs to train on, export with --prompts training."
        )
    warnings = _objections(key, [pairs for _, pairs in tasks])
    if agreement := _agreement(tasks):
        sentences.append(f"The reward agrees with the raters on {agreement.text}. Chance is 50%.")
        if fall := fall_of(agreement, key["accuracy"] and Interval(**key["accuracy"])):
            warnings.append(f"{fall} Retrain or correct it before you optimize against it further.")
    return Feedback(num_pairs, agreement, sentences, warnings)


def _ranks(rating: Rating) -> list[float | None]:
    """The vote for the best response goes before the qualities."""
    if rating.ranks is not None:
        return [None if np.isnan(each) else float(each) for each in rating.ranks]
    ranks = [None if np.isnan(each) else -float(each) for each in rating.quality]
    if rating.best == NO_PREFERENCE and len(ranks) == 2:
        return [None, None]
    if rating.best >= 0:
        ranks = [0.0] * len(ranks) if None in ranks else ranks
        ranks[rating.best] = -np.inf
    return ranks


def _agreement(tasks: Sequence[tuple[dict[str, Any], list[list[int]]]]) -> Agreement | None:
    scored = [
        (task["rewards"][chosen] - task["rewards"][rejected], number)
        for number, (task, pairs) in enumerate(tasks)
        for chosen, rejected in (pairs if task["rewards"] else ())
    ]
    return agreement_of(prompt_shares(*np.array(scored).T)) if scored else None


def _objections(key: dict[str, Any], pairs_by_task: Sequence[list[list[int]]]) -> list[str]:
    found = []
    for name, (model, digest) in key["models"].items():
        system, objection = key["systems"].index(name), ""
        losses = np.array([([0, system] in each) - ([system, 0] in each) for each in pairs_by_task], float)
        if losses.sum() > 0 and sign_flip_p(losses) < _SIGNIFICANCE:
            objection = (
                f"The raters find the model of {name} worse than its baseline: it wins "
                f"{percent((1 - losses.mean()) / 2, 0)} of {count(len(losses), 'task')}."
            )
        store_rating(model, digest, key["export"], objection)
        if objection and raters_objection(model):
            found.append(f"{objection} It will not be deployed.")
        elif objection:
            found.append(
                f"{objection} The rated model is no longer in {model}, so a copy of it can still be deployed."
            )
    return found
