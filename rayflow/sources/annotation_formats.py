"""The shapes in which Label Studio and Argilla export a project. Row in: as the file has it. Row out: `ExportRow`."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from rayflow.sources.columns.names import is_empty, standard
from rayflow.sources.columns.paths import decoded
from rayflow.sources.columns.winners import as_list, number

_BOOKKEEPING = ("id", "annotator", "annotation_id", "created_at", "updated_at", "lead_time", "agreement")
"""The columns that Label Studio adds to each row of a flat export."""
_CONTROLS = frozenset(("selected", "ranker", "pairwise", "rating", "choices"))
"""Keys that only the value of a Label Studio control has."""


@dataclass(frozen=True)
class Answer:
    """One rater's answer to one question.

    Attributes:
        status: "submitted", "draft" or "discarded"; None if the export does not have it.
        serial: is higher for a rater's later annotation of the same task.
    """

    rater: str
    question: str
    value: Any
    status: str | None = "submitted"
    serial: float = 0


@dataclass(frozen=True)
class ExportRow:
    """A task with all of its answers, or with those of one annotation.

    Attributes:
        task: the tool's id of the task; None if the export has none.
        is_pending: Argilla still waits for submitted answers to this record.
    """

    task: Any
    fields: dict[str, Any]
    answers: list[Answer]
    is_pending: bool = False


def export_row(row: dict[str, Any]) -> ExportRow | None:
    """None unless the row is from one of the two tools."""
    if not _may_be_export(tuple(row)):
        return None
    return _label_studio(row) or _flat_label_studio(row) or _nested_argilla(row) or _flat_argilla(row)


def objects(value: Any) -> list[dict[str, Any]]:
    """The objects in a list, which a table's cell may hold as text."""
    return [each for each in as_list(value) or () if isinstance(each, dict)]


@lru_cache(maxsize=256)
def _may_be_export(names: tuple[str, ...]) -> bool:
    """Every row of every dataset is asked, and most have the columns of the row before."""
    marks = ("annotations", "annotator", "fields")
    return any(
        standard(name) in marks or name.endswith(("_server_id", ".responses", "-suggestion"))
        for name in names
    )


def _label_studio(row: dict[str, Any]) -> ExportRow | None:
    """JSON, which has a row for each task."""
    if not (isinstance(row.get("data"), dict) and isinstance(row.get("annotations"), list)):
        return None
    answers = [
        Answer(
            _rater(annotation.get("completed_by")),
            str(result.get("from_name")),
            _unwrapped(result.get("value")),
            serial=_serial(annotation.get("id")),
        )
        for annotation in objects(row["annotations"])
        if not (annotation.get("was_cancelled") or annotation.get("skipped"))
        for result in objects(annotation.get("result"))
    ]
    return ExportRow(row.get("id"), row["data"], answers)


def _unwrapped(value: Any) -> Any:
    """A TextArea's text or a single choice as a string, which is how the flat exports have them."""
    if isinstance(value, dict) and isinstance(value.get("text"), list):
        return "\n".join(map(str, value["text"]))
    if isinstance(value, dict) and len(value.get("choices") or ()) == 1:
        return value["choices"][0]
    return value


def _flat_label_studio(row: dict[str, Any]) -> ExportRow | None:
    """JSON-MIN, CSV and TSV, which have a row for each annotation that was not cancelled.

    They do not tell the task's data from a rater's choice or text, so such a cell is both a field and an answer.
    """
    own = {standard(name): cell for name, cell in row.items()}
    if "annotator" not in own or "annotation_id" not in own:
        return None
    rater, serial = _rater(own["annotator"]), _serial(own["annotation_id"])
    fields, answers = {}, []
    for name, cell in row.items():
        values = [each for each in objects(cell) or [decoded(cell)] if _is_control(each)]
        if not values:
            fields[name] = cell
            values = [] if standard(name) in _BOOKKEEPING or is_empty(cell) else [_unwrapped(cell)]
        answers += [Answer(rater, name, value, serial=serial) for value in values]
    is_annotated = not is_empty(own["annotation_id"])
    return ExportRow(own.get("id"), fields, answers if is_annotated else [])


def _is_control(value: Any) -> bool:
    return isinstance(value, dict) and bool(value) and value.keys() <= _CONTROLS


def _rater(user: Any) -> str:
    return str(user.get("email") or user.get("id") if isinstance(user, dict) else user)


def _serial(annotation_id: Any) -> float:
    serial = number(annotation_id)
    return serial if isinstance(serial, int | float) else 0


def _nested_argilla(row: dict[str, Any]) -> ExportRow | None:
    """`to_json` and `to_list` of Argilla 2's client."""
    if not (isinstance(row.get("fields"), dict) and isinstance(row.get("responses"), dict)):
        return None
    answers = [each for question, cell in row["responses"].items() for each in _answers(question, cell)]
    return ExportRow(row.get("id"), row["fields"], answers, row.get("status") == "pending")


def _flat_argilla(row: dict[str, Any]) -> ExportRow | None:
    """The Hub datasets of Argilla 1 and 2, and the flattened records of the client."""
    if "_server_id" not in row and not any(name.endswith((".responses", "-suggestion")) for name in row):
        return None
    questions, answers = set(), list[Answer]()
    for name, cell in row.items():
        if name.endswith(".responses"):
            question = name.removesuffix(".responses")
            questions.add(question)
            users, states = (
                dict(enumerate(as_list(row.get(name + end)) or ())) for end in (".users", ".status")
            )
            for index, value in enumerate(as_list(cell) or ()):
                answers.append(Answer(str(users.get(index, index)), question, value, states.get(index)))
        elif f"{name}-suggestion" in row:
            questions.add(name)
            answers += _answers(name, cell)
    own = (*(f"{each}." for each in questions), *(f"{each}-suggestion" for each in questions))
    fields = {name: cell for name, cell in row.items() if name not in questions and not name.startswith(own)}
    return ExportRow(row.get("id"), fields, answers, row.get("status") == "pending")


def _answers(question: str, responses: Any) -> list[Answer]:
    return [
        Answer(str(each.get("user_id") or index), question, each.get("value"), each.get("status"))
        for index, each in enumerate(objects(responses))
    ]
