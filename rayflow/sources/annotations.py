"""The votes in an export of Label Studio or Argilla. Rows in: a file's. Out: an `AnnotatedTask` for each task.

An export does not have the types of its questions, and some lack ranks or statuses. Only all rows of a file together
show which question compares the responses, and whether its answers can be trusted. So a file is read as a whole.

- Label Studio: `Pairwise`, a `Ranker` without buckets, or `Choices` named `best`; exported as JSON, JSON-MIN, CSV or
  TSV. A `Ranker` that is submitted untouched is a vote for the order that was shown.
- Argilla 1 and 2: `RankingQuestion`, or a `LabelQuestion` named `best`; exported as a Hub dataset.

A project has one question that compares the responses. Ticked boxes, buckets and star ratings make no pairs. The
responses are numbered fields, such as `answer1` and `answer2`, or `response_a` and `response_b`. A label is a field's
name, or ends in the same number or letter, or is `tie`.

A rater has one vote on a task, from the latest annotation. Cancelled, draft and discarded answers are skipped, and so
are tasks without a majority. Suggestions and predictions are never read.

Argilla's Python client drops the ranks in `to_json`, `to_list`, `to_datasets` and `to_hub`. A list without ranks is
read as a ranking only if every rater's order varies between records. `to_json` and `to_list` also lack an answer's
status. They are read only if all completed records have equally many raters, and no pending record can have a
submitted answer. Any other such file fails with an error that names the export to use.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby, permutations
from typing import Any

from rayflow.errors import DataError
from rayflow.sources.annotation_formats import Answer, ExportRow, export_row, objects
from rayflow.sources.base import NO_PREFERENCE, WRONG_TYPE, RowError
from rayflow.sources.columns.names import by_role, is_asked, is_empty, is_verdict, standard
from rayflow.sources.columns.winners import Verdicts, named
from rayflow.sources.files.locate import RawRow

_NUMBERED = re.compile(r"(?P<stem>.*?)(?:[-_ ]?(?P<digits>\d+)|[-_ ](?P<letter>[a-h]))", re.IGNORECASE)
_RESPONSE_STEMS = (
    re.compile(r"(model_?)?(response|answer|reply|completion|output|generation|summary|candidate)"),
    re.compile(r".*(response|answer|reply|completion|output|generation|summary|candidate).*"),
    re.compile(r"(?!input|prompt|question|source)(.*_)?text"),
)
"""What the numbered fields with the responses are called. The first pattern that matches any fields decides."""
_OTHER_VERDICTS = ("scores", "ranks", "better", "chosen", "rejected")
"""Roles of columns that would compete with the raters' votes."""
_ARGILLA_EXPORT = (
    "Use \"Export to Hub\" on the dataset's page in Argilla, which keeps each answer's ranks and status."
)
Ranks = list[float | None]
"""A rank for each response. The lowest is the best, and None is unranked."""


@dataclass
class AnnotatedTask:
    """One task of an export.

    Attributes:
        fields: the task's data, without the responses.
        responses: the texts, by the name of their field or the id of their item.
        rankings: by rater.
        texts: by rater and question, the other answers that are text.
        fault: why its answers cannot be read.
    """

    fields: dict[str, Any]
    responses: dict[str, Any]
    rankings: dict[str, Ranks] = field(default_factory=dict)
    texts: dict[str, dict[str, str]] = field(default_factory=dict)
    fault: RowError | None = None

    def group(self) -> dict[str, Any]:
        """As a row of the layout `groups`.

        Raises:
            RowError: the answers cannot be read, or the raters prefer no response.
        """
        if self.fault:
            raise self.fault
        responses = list(self.responses.values())
        pairs = majority_pairs(list(self.rankings.values()), responses)
        if not pairs:
            raise RowError(NO_PREFERENCE, "the raters tie" if self.rankings else "nobody has rated it")
        roles = by_role(tuple(self.fields))
        verdicts = {name for role in _OTHER_VERDICTS for name in roles[role]}
        data = {name: cell for name, cell in self.fields.items() if name not in verdicts}
        return data | {"responses": responses, "pairs": pairs}


def majority_pairs(rankings: Sequence[Ranks], responses: Sequence[Any]) -> list[list[int]]:
    """[chosen, rejected] for every two different responses that more raters put in this order than in the opposite."""

    def votes(first: int, second: int) -> int:
        ranks = ((each[first], each[second]) for each in rankings)
        return sum(a is not None and b is not None and a < b for a, b in ranks)

    texts = [str(each).strip() for each in responses]
    orders = permutations(range(len(texts)), 2)
    return [[i, j] for i, j in orders if votes(i, j) > votes(j, i) and texts[i] != texts[j]]


def task_data(row: dict[str, Any]) -> dict[str, Any]:
    """The data of an export's row without its responses, for a reader of prompts; any other row as it is."""
    if (exported := export_row(row)) is None:
        return row
    labels = {label for answer in exported.answers for label in _ranks(answer.value) or _listed(answer.value)}
    data, responses = _split(exported.fields, labels)
    return data if responses else row


def annotated_tasks(rows: Iterable[RawRow]) -> Iterator[tuple[RawRow, AnnotatedTask | None]]:
    """Each task with its first row, and None with every row that is not from an export of comparisons.

    Raises:
        DataError: an export does not show what its raters said.
    """
    tasks: dict[Any, tuple[RawRow, AnnotatedTask]] = {}
    serials: dict[tuple[Any, str], float] = {}
    for path, of_file in groupby(rows, key=lambda row: row.path):
        exported = []
        for row in of_file:
            if (each := export_row(row.values)) is None:
                yield row, None
            else:
                exported.append((row, each))
        if not exported:
            continue
        try:
            project = _Project([each for _, each in exported])
        except DataError as error:
            raise DataError(f"{path} {error}") from None
        for (row, _), each in zip(exported, project.rows, strict=True):
            if (task := project.task(each)) is None:
                yield row, None
                continue
            key = _identity(each, task) or (path, row.number)
            task = tasks.setdefault(key, (row, task))[1]
            for answer in each.answers:
                # A rater has one vote on a task: that of the latest annotation.
                if project.is_vote(answer) and answer.serial >= serials.get((key, answer.rater), 0):
                    serials[key, answer.rater] = answer.serial
                    project.add_vote(task, answer)
                elif isinstance(answer.value, str) and answer.question not in task.responses:
                    task.texts.setdefault(answer.rater, {})[answer.question] = answer.value
    yield from tasks.values()


def _identity(row: ExportRow, task: AnnotatedTask) -> str | None:
    """Is equal for the rows of one task. Two projects number their tasks alike, so the id is not enough."""
    if is_empty(row.task):
        return None
    prompts = sorted(str(cell) for name, cell in task.fields.items() if is_asked(name))
    return json.dumps([str(row.task), prompts, task.responses], default=str)


class _Project:
    """The rows of one export with their submitted answers, and the question that compares the responses.

    Raises:
        DataError: see `annotated_tasks`. The message continues a sentence that begins with the file's name.
    """

    def __init__(self, rows: Sequence[ExportRow]) -> None:
        # A nested export omits the fields that a flat export leaves empty.
        self._columns = dict.fromkeys(name for row in rows for name in row.fields)
        self.rows, uncertain = _submitted(rows)
        answers = defaultdict(list)
        for row in self.rows:
            for answer in row.answers:
                answers[answer.question].append(answer)
        fields = self._columns | rows[0].fields
        rankings = [name for name, each in answers.items() if any(_ranks(a.value) for a in each)]
        lists = [name for name, each in answers.items() if _lists_all_responses(each, fields)]
        choices = [name for name in answers if is_verdict(name) and _split(fields, set())[1]]
        questions = rankings or lists or choices
        if len(questions) > 1:
            raise DataError(f"has several comparisons ({', '.join(questions)}): export only one of them.")
        self._question = questions[0] if questions else None
        self._is_choice = not (rankings or lists)
        votes = answers[questions[0]] if questions else []
        self._labels = {label for each in votes for label in _ranks(each.value) or _listed(each.value)}
        responses = _split(fields, self._labels)[1]
        self._verdicts = Verdicts()
        self._verdicts.look([{"responses": list(responses), each.question: each.value} for each in votes])
        if lists and not rankings:
            _check_order(votes)
        if uncertain and responses:
            raise DataError(
                f"does not show which answers to record {uncertain[0].task} were submitted: Argilla's to_json and "
                f"to_list also write drafts and discarded answers. {_ARGILLA_EXPORT}"
            )

    def task(self, row: ExportRow) -> AnnotatedTask | None:
        """The row's task, still without votes; None if the project does not compare responses."""
        data, responses = _split(self._columns | row.fields, self._labels)
        if self._question is None and not responses:
            return None
        task = AnnotatedTask(data, responses)
        if not responses:
            task.fault = RowError(
                WRONG_TYPE, "has a ranking, but no fields for it: name them like response_1 and response_2"
            )
        elif self._question is None and row.answers:
            task.fault = RowError(
                WRONG_TYPE,
                "has no answer that compares the responses: use a Pairwise, a Ranker without buckets, a "
                "RankingQuestion, or a single choice that is named 'best'",
            )
        return task

    def is_vote(self, answer: Answer) -> bool:
        """Whether an answer is to the question that compares the responses."""
        return answer.question == self._question

    def add_vote(self, task: AnnotatedTask, answer: Answer) -> None:
        """Store the answer as its rater's ranking, or as the task's fault."""
        try:
            if self._is_choice:
                task.rankings[answer.rater] = self._chosen(answer, task)
            elif ranks := _ranks(answer.value) or _listed(answer.value):
                task.rankings[answer.rater] = _placed(ranks, task.responses)
        except RowError as error:
            task.fault = task.fault or error

    def _chosen(self, answer: Answer, task: AnnotatedTask) -> Ranks:
        """The chosen response before all others. Several ticked boxes are a tie."""
        value, names, best = answer.value, list(task.responses), None
        if isinstance(value, list) and len(value) == 1:
            value = value[0]
        if value in names:
            best = names.index(value)
        elif isinstance(value, str | int | float):
            which, texts = [_number(name) for name in names], list(task.responses.values())
            try:
                best = named(value, answer.question, which, texts, task.fields, self._verdicts)
            except RowError as error:
                if error.reason != NO_PREFERENCE:
                    raise
        return [float(index != best) for index in range(len(names))]


def _submitted(rows: Sequence[ExportRow]) -> tuple[list[ExportRow], list[ExportRow]]:
    """The rows with only their submitted answers, and the rows for which those are unknown.

    Argilla's nested exports have a status only for the record. It is completed once a fixed number of raters has
    submitted. That number is taken to be the fewest raters of any completed record.
    """
    num_raters = [len({each.rater for each in row.answers if each.status is None}) for row in rows]
    completed = (count for row, count in zip(rows, num_raters, strict=True) if count and not row.is_pending)
    required = min(completed, default=0)
    kept, uncertain = [], []
    for row, count in zip(rows, num_raters, strict=True):
        if count and (required != 1 if row.is_pending else count > required):
            uncertain.append(row)
        counted = ("submitted",) if row.is_pending else ("submitted", None)
        answers = [each for each in row.answers if each.status in counted and not is_empty(each.value)]
        kept.append(replace(row, answers=answers))
    return kept, uncertain


def _lists_all_responses(answers: Sequence[Answer], fields: dict[str, Any]) -> bool:
    """Whether a question's answers may be rankings without ranks. Ticked boxes differ in the labels that they list."""
    label_sets = {frozenset(_listed(each.value)) for each in answers}
    labels = label_sets.pop()
    names = _split(fields, set(labels))[1]
    return not label_sets and len(labels) > 1 and set(map(_number, labels)) == set(map(_number, names))


def _check_order(answers: Sequence[Answer]) -> None:
    """Argilla's page stores the options in the question's order, each with a rank, and its client drops the ranks."""
    orders = defaultdict(set)
    for answer in answers:
        orders[answer.rater].add(tuple(_listed(answer.value)))
    for rater, seen in orders.items():
        if len(seen) == 1:
            raise DataError(
                f"has no ranks for '{answers[0].question}': rater {rater} always lists the responses in the same "
                f"order. Argilla's Python client drops the ranks, and ticked boxes have none. {_ARGILLA_EXPORT}"
            )


def _ranks(value: Any) -> dict[str, float]:
    """The rank of each label, if the answer states ranks."""
    if not isinstance(value, dict):
        return {
            str(v["value"]): v["rank"] for v in objects(value) if "value" in v and v.get("rank") is not None
        }
    if value.get("selected") in ("left", "right"):
        return {"#1": value["selected"] == "right", "#2": value["selected"] == "left"}
    # A Ranker with buckets has a list for each bucket. It sorts the items into classes, and does not rank them.
    if isinstance(value.get("ranker"), dict) and len(value["ranker"]) == 1:
        (items,) = value["ranker"].values()
        return {str(label): rank for rank, label in enumerate(items or ())}
    if isinstance(value.get("rank"), list):
        return _ranks(
            [{"value": v, "rank": r} for v, r in zip(value.get("value", ()), value["rank"], strict=False)]
        )
    return {}


def _listed(value: Any) -> dict[str, float]:
    """The position of each label in a list without ranks."""
    items = value.get("value") if isinstance(value, dict) else value
    if not isinstance(items, list):
        return {}
    return {str(each.get("value") if isinstance(each, dict) else each): i for i, each in enumerate(items)}


def _split(fields: dict[str, Any], labels: set[str]) -> tuple[dict[str, Any], dict[str, Any]]:
    """The other fields, and each response by its name. There are at least two responses, or none."""
    for name, cell in fields.items():
        items = objects(cell)
        if len(items) > 1 and all("id" in each and "body" in each for each in items):
            data = {other: fields[other] for other in fields if other != name}
            return data, {str(each["id"]): _text(each["body"]) for each in items}
    names = labels if len(labels) > 1 and labels <= fields.keys() else _numbered_responses(fields)
    data = {name: cell for name, cell in fields.items() if name not in names}
    return data, {name: _text(fields[name]) for name in sorted(names, key=lambda n: (_number(n).zfill(9), n))}


def _numbered_responses(names: Iterable[str]) -> set[str]:
    series = defaultdict(set)
    for name in names:
        if match := _NUMBERED.fullmatch(name):
            series[standard(match["stem"])].add(name)
    for pattern in _RESPONSE_STEMS:
        if matching := [each for stem, each in series.items() if len(each) > 1 and pattern.fullmatch(stem)]:
            return matching[0] if len(matching) == 1 else set()
    return set()


def _text(cell: Any) -> Any:
    """Label Studio makes numbers of the numerals in an uploaded table, and a null of an empty cell."""
    if isinstance(cell, str):
        return cell
    if is_empty(cell):
        return ""
    return str(cell) if isinstance(cell, int | float) else cell


def _number(name: str) -> str:
    match = _NUMBERED.fullmatch(name)
    return (match["digits"] or match["letter"] if match else name).lower()


def _placed(ranks: dict[str, float], responses: dict[str, Any]) -> Ranks:
    """A label is a response's name, or ends like it: "reply-2" is `response_2`."""
    names = list(responses)
    if "#1" in ranks and len(names) > 1 and not any(responses[name] for name in names[2:]):
        return [*ranks.values(), *[None] * (len(names) - 2)]
    if not ranks.keys() <= responses.keys():
        labels, ranks, names = ranks, {_number(k): v for k, v in ranks.items()}, list(map(_number, names))
        if "#1" in labels or not ranks.keys() <= set(names):
            raise RowError(
                WRONG_TYPE, f"its ranking does not name its responses, which are {', '.join(responses)}"
            )
    return [ranks.get(name) for name in names]
