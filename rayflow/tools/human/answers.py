"""Raters' answers to ratings of systems: files of the rating page or of a crowd platform, and the key.

Row in: JSON as the page saves it, or a table with `task_id, rater, quality_a, quality_b, .., best`, in whatever form a
spreadsheet has saved it, or an export of Label Studio or Argilla. Row out: `Rating`.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

import numpy as np

from rayflow.errors import ArtifactError, DataError
from rayflow.sources.annotations import annotated_task
from rayflow.sources.files.csv_reader import SheetRow
from rayflow.sources.files.readers import values_of
from rayflow.sources.files.suffixes import is_table
from rayflow.storage.encoding import read_text
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place, local
from rayflow.tools.human.feedback import write_feedback
from rayflow.tools.human.page import LETTERS, write_human_report
from rayflow.tools.human.result import (
    NO_PREFERENCE,
    NOT_GIVEN,
    QUALITIES,
    HumanResult,
    Rating,
    human_result,
)
from rayflow.tools.human.tasks import FORMAT, KEY

_RATER = ("rater", "workerid", "worker_id", "rater_id")
_NONE = ("none", "no preference", "no_preference", "n")


@dataclass(frozen=True)
class Said:
    """One rater on one task as it stands in a file, in the order that was shown.

    Attributes:
        where: file and row, for a message.
        rater, task: as written.
        quality: one value per response; None or "" where not given.
        best: a letter, "none", or None or "" where not given.
        ranks: see `AnnotatedTask`; empty unless the responses were ranked.
    """

    where: str
    rater: str
    task: str
    quality: tuple[Any, ...]
    best: Any
    ranks: tuple[float | None, ...] = ()


def import_human(folder: Place, files: Sequence[Place]) -> tuple[HumanResult, Place]:
    """Aggregate answers and write the report beside the key.

    Args:
        folder: what `export_human` wrote.
        files: raters' files; none takes those in the folder whose names begin with "answers".

    Returns:
        The result, and the report's path.

    Raises:
        ArtifactError: the folder has no key.
        DataError: no file, one that cannot be read or belongs to other tasks, or a rating twice.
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
    ratings, seen = [], {}
    for path in paths:
        for said in _read(path, key):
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
    result = human_result(key["systems"], ratings, seed=key["seed"])
    feedback = asdict(write_feedback(folder, key, ratings))
    facts = {
        "export": key["export"],
        "runs": key["runs"],
        "files": [path.name for path in paths],
        "feedback": feedback,
    }
    _write_ratings(folder / "ratings.jsonl", ratings)
    return result, write_human_report(result, facts, folder)


def _read(path: Place, key: dict[str, Any]) -> list[Said]:
    if not path.exists():
        raise DataError(f"{path} does not exist. Name the files that the raters sent back, .json or .csv.")
    try:
        if said := _of_tool(path):
            return said
        return _of_table(path, key) if is_table(path.name) else _of_page(path, read_text(path), key)
    except (OSError, UnicodeDecodeError, json.JSONDecodeError) as error:
        raise DataError(f"{path} cannot be read as ratings: {error}") from error


def _of_tool(path: Place) -> list[Said]:
    """The rankings in an annotation tool's export of tasks.csv; none for any other file."""
    found = []
    for number, row in enumerate(_objects_in(path), start=1):
        where = f"{path}, row {number}"
        try:
            task = annotated_task(row)
        except DataError as error:
            raise DataError(f"{where}: {error}.") from None
        for rater, ranks in task.rankings if task else ():
            assert task is not None
            lowest = min(rank for rank in ranks if rank is not None)
            best = LETTERS[ranks.index(lowest)] if ranks.count(lowest) == 1 else "none"
            if not (name := str(task.fields.get("task_id") or "")):
                raise DataError(
                    f"{where} has no task_id. Upload raters/tasks.csv with that column. An export of other tasks "
                    "needs no import: name it in the data of `rayflow train-reward`."
                )
            found.append(Said(where, rater, name, (None,) * len(ranks), best, tuple(ranks)))
    return found


def _objects_in(path: Place) -> list[dict[str, Any]]:
    try:
        return [row for _, row in values_of(local(path)) if isinstance(row, dict)]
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
            Said(f"{path}, answer {i}", str(data["rater"]), a["task"], tuple(a["quality"]), a["best"])
            for i, a in enumerate(data["answers"], start=1)
        ]
    except (KeyError, TypeError) as error:
        raise DataError(f"{path} is not a file that the rating page saved: {error!r}.") from error


def _of_table(path: Place, key: dict[str, Any]) -> list[Said]:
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
    return [
        Said(
            f"{path}, row {number}",
            str(row[rater] or ""),
            str(row[names["task_id"]] or ""),
            tuple(row[names[f"quality_{x}"]] for x in letters),
            row[names["best"]],
        )
        for number, row in enumerate(rows, start=1)
    ]


def _plain(column: str) -> str:
    return column.strip().lower().removeprefix("input.").removeprefix("answer.")


def _rating(said: Said, key: dict[str, Any]) -> Rating:
    """What was said, of the systems rather than of places on the page.

    Raises:
        DataError: an unknown task, a quality or a letter that the page does not have, or no rater.
    """
    task = key["tasks"].get(said.task)
    if task is None:
        raise DataError(f"{said.where}: '{said.task}' is not a task of this export.")
    if not said.rater.strip():
        raise DataError(f"{said.where}: the rater's name is empty.")
    order = task["order"]
    if len(said.quality) != len(order):
        raise DataError(f"{said.where}: {len(said.quality)} quality ratings for {len(order)} responses.")
    quality = np.full(len(order), np.nan)
    for place, value in enumerate(said.quality):
        quality[order[place]] = _quality(value, said.where)
    ranks = np.array(said.ranks, float)[np.argsort(order)] if said.ranks else None
    return Rating(said.rater.strip(), said.task, quality, _best(said.best, order, said.where), ranks)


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
        lines.append(
            json.dumps(
                {"rater": each.rater, "task": each.task, "quality": quality, "best": best}, ensure_ascii=False
            )
        )
    path.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")
