"""Raters' answers to ratings of systems: files of the rating page or of a crowd platform, and the key.

Row in: JSON as the page saves it, or a table with `task_id, rater, quality_a, quality_b, .., best`, in whatever form a
spreadsheet has saved it, or an export of Label Studio or Argilla. Row out: `Rating`.
"""

from __future__ import annotations

import json
from collections.abc import Container, Sequence
from dataclasses import asdict, dataclass
from typing import Any

import numpy as np

from rayflow.core.events import emit_all, inform, warn
from rayflow.core.formatting import count
from rayflow.errors import ArtifactError, DataError
from rayflow.evaluation.human_result import (
    NO_PREFERENCE,
    NOT_GIVEN,
    QUALITIES,
    HumanResult,
    Rating,
    human_result,
)
from rayflow.human.feedback import write_feedback
from rayflow.human.shown import ShownTasks
from rayflow.human.tasks import FORMAT, KEY
from rayflow.report.human import LETTERS, human_findings, write_human_report
from rayflow.sources.annotations import AnnotatedTask, annotated_tasks
from rayflow.sources.files.csv_reader import SheetRow
from rayflow.sources.files.locate import RawRow
from rayflow.sources.files.readers import values_of
from rayflow.sources.files.suffixes import is_table
from rayflow.storage.encoding import read_text
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place, local

_RATINGS = "ratings.jsonl"
_RATER = ("rater", "workerid", "worker_id", "rater_id")
_TASK_COLUMNS = ("task_id", "prompt")
_NONE = ("none", "no preference", "no_preference", "n")


@dataclass(frozen=True)
class Said:
    """One rater on one task as it stands in a file, in the order that was shown.

    Attributes:
        where: file and row, for a message.
        rater: as written.
        task: its name; None if the rater saw texts that are no task of this export.
        quality: one value per response; None or "" where not given.
        best: a letter, "none", or None or "" where not given.
        ranks: see `AnnotatedTask`; empty unless the responses were ranked.
        comment: the rater's own words.
    """

    where: str
    rater: str
    task: str | None
    quality: tuple[Any, ...]
    best: Any
    ranks: tuple[float | None, ...] = ()
    comment: str = ""

    @property
    def is_blank(self) -> bool:
        """Whether the rater has left the task alone."""
        return all(each in (None, "") for each in (*self.quality, self.best, self.comment))


def import_human(folder: Place, files: Sequence[Place]) -> tuple[HumanResult, Place]:
    """Aggregate answers, write the report beside the key, and emit the findings.

    Args:
        folder: what `export_human` wrote.
        files: raters' files; none takes those in the folder whose names begin with "answers".

    Returns:
        The result, and the report's path.

    Raises:
        ArtifactError: the folder has no key.
        DataError: no file, one that cannot be read or belongs to other tasks, a rating twice, or files that lack
            ratings of the last import.
    """
    if not (folder / KEY).exists():
        raise ArtifactError(f"{folder} has no {KEY}. Give the directory that `rayflow human export` wrote.")
    key = FORMAT.checked(read_json(folder / KEY), folder / KEY)
    known = (
        p for p in folder.glob("answers*") if p.suffix in (".json", ".jsonl", ".parquet") or is_table(p.name)
    )
    paths = list(files) or sorted(known)
    if not paths:
        raise DataError(
            f"No ratings in {folder}: name the raters' files, or put them there as answers*.json."
        )
    ratings, foreign, seen = [], [], dict[tuple[str, str], str]()
    shown = ShownTasks(folder)
    for path in paths:
        for said in _read(path, key, shown):
            if said.is_blank:
                continue
            if said.task is None:
                foreign.append(said.where)
                continue
            name = said.rater.strip(), said.task
            if name in seen:
                raise DataError(
                    f"{said.where}: rater '{said.rater}' already rated {said.task} in {seen[name]}. Keep only the "
                    "newer file, or give the two raters different names."
                )
            seen[name] = said.where
            ratings.append(_rating(said, key))
    if not ratings:
        raise DataError(
            f"No ratings in {', '.join(map(str, paths))}: name files in which raters have answered at least one task."
        )
    _check_nothing_is_lost(folder / _RATINGS, seen)
    result = human_result(key["systems"], ratings, seed=key["seed"])
    feedback = write_feedback(folder, key, ratings)
    if foreign:
        feedback.warnings.append(
            f"Skipped {count(len(foreign), 'rating')} of texts that are not in {shown.path}. The first: {foreign[0]}."
        )
    facts = {
        "export": key["export"],
        "runs": key["runs"],
        "files": [path.name for path in paths],
        "feedback": asdict(feedback),
    }
    _write_ratings(folder / _RATINGS, ratings)
    page = write_human_report(result, facts, [each for each in ratings if each.comment], folder)
    emit_all(human_findings(result))
    for sentence in feedback.sentences:
        inform(sentence)
    for warning in feedback.warnings:
        warn(warning, "Warning:")
    inform(str(page), "Report:")
    return result, page


def _check_nothing_is_lost(path: Place, imported: Container[tuple[str, str]]) -> None:
    """An import replaces the last one, so it must have every (rater, task) that the last one had."""
    stored = map(json.loads, path.read_bytes().splitlines()) if path.is_file() else ()
    rated = (each for each in stored if each["best"] is not None or any(each["quality"]))
    lost = [each["rater"] for each in rated if (each["rater"], each["task"]) not in imported]
    if lost:
        raise DataError(
            f"These files lack {count(len(lost), 'rating')} of the last import, by {', '.join(sorted(set(lost)))}. "
            f"Name all raters' files in one command. To drop those ratings, delete {path} first."
        )


def _read(path: Place, key: dict[str, Any], shown: ShownTasks) -> list[Said]:
    if not path.exists():
        raise DataError(f"{path} does not exist. Name the files that the raters sent back, .json or .csv.")
    try:
        if tasks := [(row, task) for row, task in annotated_tasks(_rows_in(path)) if task]:
            return _of_tool(path, tasks, shown)
        return _of_table(path, key, shown) if is_table(path.name) else _of_page(path, read_text(path), key)
    except (OSError, UnicodeDecodeError, json.JSONDecodeError) as error:
        raise DataError(f"{path} cannot be read as ratings: {error}") from error


def _of_tool(path: Place, tasks: Sequence[tuple[RawRow, AnnotatedTask]], shown: ShownTasks) -> list[Said]:
    """An annotation tool's export of tasks.csv. It has the texts that the raters saw, so those identify a task."""
    answers = []
    for row, task in tasks:
        where = f"{path}, row {row.number}"
        if task.fault:
            raise DataError(f"{where}: {task.fault}.")
        name, places = shown.find(task.fields.values(), list(task.responses.values()))
        for rater in task.rankings | task.texts:
            ranks = tuple(task.rankings[rater][place] for place in places) if rater in task.rankings else ()
            texts = task.texts.get(rater, {})
            comment = "\n".join(f"{q}: {text}" for q, text in texts.items() if _plain(q) not in _TASK_COLUMNS)
            answers.append(Said(where, rater, name, (None,) * len(places), _first(ranks), ranks, comment))
    if answers and all(each.task is None for each in answers):
        raise DataError(
            f"{path} belongs to another export: none of its rated rows has the prompt and the responses of a task in "
            f"{shown.path}. An export of your own tasks needs no import: name it in the data of `rayflow train-reward`."
        )
    return answers


def _first(ranks: Sequence[float | None]) -> str | None:
    """The letter of the response that alone has the best rank."""
    given = [rank for rank in ranks if rank is not None]
    if not given:
        return None
    return LETTERS[ranks.index(min(given))] if given.count(min(given)) == 1 else "none"


def _rows_in(path: Place) -> list[RawRow]:
    try:
        rows = enumerate(values_of(local(path)), start=1)
        return [RawRow(path_in, number, row) for number, (path_in, row) in rows if isinstance(row, dict)]
    except (DataError, ValueError):  # the reader of the page's files says why
        return []


def _of_page(path: Place, text: str, key: dict[str, Any]) -> list[Said]:
    data = json.loads(text)
    if not isinstance(data, dict) or not isinstance(data.get("answers"), list):
        raise DataError(f"{path} is not a file that the rating page saved: it has no 'answers'.")
    if data.get("export") != key["export"]:
        raise DataError(
            f"{path} belongs to another export ({data.get('export')}) than this directory's ({key['export']})."
        )
    try:
        return [
            Said(
                f"{path}, answer {i}",
                str(data["rater"]),
                a["task"],
                tuple(a["quality"]),
                a["best"],
                comment=str(a.get("comment") or "").strip(),
            )
            for i, a in enumerate(data["answers"], start=1)
        ]
    except (KeyError, TypeError) as error:
        raise DataError(f"{path} is not a file that the rating page saved: {error!r}.") from error


def _of_table(path: Place, key: dict[str, Any], shown: ShownTasks) -> list[Said]:
    """Also as Mechanical Turk names its columns: `Input.task_id`, `Answer.quality_a`, `WorkerId`."""
    rows = [row for _, row in values_of(local(path)) if not (isinstance(row, SheetRow) and row.is_empty)]
    names = {_plain(name): name for row in rows[:1] for name in row}
    letters = [letter.lower() for letter in LETTERS[: len(key["systems"])]]
    rater = next((names[name] for name in _RATER if name in names), None)
    missing = [n for n in ("task_id", "best", *(f"quality_{x}" for x in letters)) if n not in names]
    if rows and (missing or rater is None):
        raise DataError(
            f"{path} has no column '{missing[0] if missing else 'rater'}'. It needs task_id, rater (or WorkerId), "
            f"{', '.join(f'quality_{x}' for x in letters)} and best."
        )
    # A table that was not copied from tasks.csv may name a task by its number alone, as t001.
    by_number = {name.partition("-")[0]: name for name in key["tasks"]}
    written = [str(row[names["task_id"]] or "").strip() for row in rows]
    tasks = [by_number.get(name, name) for name in written]
    texts = [names.get(name) for name in ("prompt", *(f"response_{x}" for x in letters))]
    if None not in texts:
        # Not every row must match: a spreadsheet changes some texts, and cuts others.
        matches = [
            shown.is_task(task, [row[name] for name in texts]) for task, row in zip(tasks, rows, strict=True)
        ]
        if 2 * sum(matches) < len(rows):
            raise DataError(
                f"{path} belongs to another export: most of its rows have other texts than {shown.path}."
            )
    comment = names.get("comment") or names.get("comments")
    return [
        Said(
            f"{path}, row {number}",
            str(row[rater] or ""),
            task,
            tuple(row[names[f"quality_{x}"]] for x in letters),
            row[names["best"]],
            comment=str(row.get(comment) or "").strip(),
        )
        for number, (task, row) in enumerate(zip(tasks, rows, strict=True), start=1)
    ]


def _plain(column: str) -> str:
    return column.strip().lower().removeprefix("input.").removeprefix("answer.")


def _rating(said: Said, key: dict[str, Any]) -> Rating:
    """What was said, of the systems rather than of places on the page.

    Raises:
        DataError: an unknown task, a quality or a letter that the page does not have, or no rater.
    """
    if said.task is None or said.task not in key["tasks"]:
        raise DataError(
            f"{said.where}: '{said.task}' is not a task of this export. Import the file into the directory that "
            "its tasks came from."
        )
    if not said.rater.strip():
        raise DataError(f"{said.where}: the rater's name is empty.")
    order = key["tasks"][said.task]["order"]
    if len(said.quality) != len(order):
        raise DataError(f"{said.where}: {len(said.quality)} quality ratings for {len(order)} responses.")
    quality = np.full(len(order), np.nan)
    for place, value in enumerate(said.quality):
        quality[order[place]] = _quality(value, said.where)
    ranks = np.array(said.ranks, float)[np.argsort(order)] if said.ranks else None
    return Rating(
        said.rater.strip(), said.task, quality, _best(said.best, order, said.where), ranks, said.comment
    )


def _quality(value: Any, where: str) -> float:
    if value is None or value == "":
        return float("nan")
    try:
        number = float(value.replace(",", ".") if isinstance(value, str) else value)
    except (TypeError, ValueError):
        number = float("nan")
    if isinstance(value, bool) or number not in QUALITIES:
        raise DataError(f"{where}: quality {value!r} is not one of 1, 2, 3, 4, 5.")
    return number


def _best(value: Any, order: list[int], where: str) -> int:
    if value is None or value == "":
        return NOT_GIVEN
    word = str(value).strip().lower()
    if word in _NONE:
        return NO_PREFERENCE
    letters = LETTERS[: len(order)].lower()
    if len(word) != 1 or word not in letters:
        raise DataError(f"{where}: best {value!r} is neither {', '.join(letters.upper())} nor none.")
    return order[letters.index(word)]


def _write_ratings(path: Place, ratings: Sequence[Rating]) -> None:
    """The ratings with the systems in the key's order, for one's own statistics; null where not given."""
    lines = []
    for each in ratings:
        quality = [None if np.isnan(value) else int(value) for value in each.quality]
        best = {NO_PREFERENCE: "none", NOT_GIVEN: None}.get(each.best, each.best)
        line = {"rater": each.rater, "task": each.task, "quality": quality, "best": best}
        lines.append(
            json.dumps(line | ({"comment": each.comment} if each.comment else {}), ensure_ascii=False)
        )
    path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
