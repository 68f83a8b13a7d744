"""Grades the rows in batches and stores each batch, so that the same command resumes.

check.json      what decides the results
parts/*.jsonl   the results of each batch
spend/          the ledger, and the paid answers of the batch in progress (see `endpoints.ledger`)
pairs.jsonl, summary.json

Rows that failed with an error are retried. An endpoint's responses are stored as they arrive; a local judge loses at
most 64 rows to a kill.
"""

from __future__ import annotations

import contextvars
import json
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import asdict
from typing import Any

from rayflow.core.rows import Example
from rayflow.endpoints.ledger import fold, read_ledger, total
from rayflow.endpoints.meter import Limits, Meter
from rayflow.endpoints.options import endpoints_in
from rayflow.endpoints.scope import Account, charged_to
from rayflow.errors import ArtifactError
from rayflow.models.resolve import model_digest
from rayflow.pipeline.checks.trial_progress import Progress
from rayflow.pipeline.stages.prompts import source_identity
from rayflow.pipeline.user_code.digests import read_user_code, targets_in
from rayflow.runtime.waiting import cancellable
from rayflow.storage.artifact import differences
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.bucket_lock import PROBE, bucket_lock
from rayflow.storage.files import read_json, replacing, write_json, writing
from rayflow.storage.lock import folder_lock
from rayflow.storage.paths import Place, delete, names_in
from rayflow.workflows.check_judge.graders import Grader
from rayflow.workflows.check_judge.pairs import PairResult
from rayflow.workflows.check_judge.settings import CheckSettings

STAGE = "check-judge"
BATCH_ROWS = 64
_MARKER = "check.json"

Results = dict[str, list[PairResult]]
"""By the id of the row."""


def identity_of(settings: CheckSettings, grader: Grader) -> dict[str, Any]:
    """What decides the results: the settings, and the content of the data, the models and the user's code."""
    own = grader.identity()
    identity = {
        **own,
        "models": [model_digest(model) for model in grader.models],
        "code": {target: read_user_code(target).digests for target in targets_in(own)},
        "data": source_identity(settings.data),
        "seed": settings.seed,
    }
    return json.loads(json.dumps(identity))


def stored_results(directory: Place, identity: dict[str, Any], force: bool) -> Results:
    """The rows that need not be graded again; none with `force`.

    Raises:
        ArtifactError: the directory holds something else, or without `force` another check.
    """
    if not (directory / _MARKER).is_file():
        others = [
            name for name in names_in(directory) if not name.startswith((".lock", f".{_MARKER}", PROBE))
        ]
        if others or directory.is_file():
            raise ArtifactError(
                f"{directory} exists and is not an output of check-judge. Give another --output."
            )
        return {}
    if force:
        return {}
    if changed := differences(read_json(directory / _MARKER), identity):
        raise ArtifactError(
            f"{directory} holds a check with other settings ({'; '.join(changed)}). Give another --output, or --force."
        )
    found: Results = {}
    parts: list[Place] = sorted((directory / "parts").glob("*.jsonl"), key=str)
    for part in parts:
        in_part: Results = {}
        for line in part.read_bytes().splitlines():
            result = PairResult(**json.loads(line))
            in_part.setdefault(result.id, []).append(result)
        found |= in_part
    return {name: results for name, results in found.items() if not results[0].failed}


@contextmanager
def opened(directory: Place, identity: dict[str, Any], force: bool) -> Iterator[Results]:
    """Lock the directory; yields `stored_results`. With `force` the results are discarded, and the ledger stays."""
    with writing(directory):
        directory.mkdir(parents=True, exist_ok=True)
    with bucket_lock(directory) if isinstance(directory, Bucket) else folder_lock(directory):
        stored = stored_results(directory, identity, force)
        if force:
            delete(directory / "parts")
            fold(directory, [STAGE])
        write_json(directory / _MARKER, identity)
        yield stored


def grade_rows(
    rows: Sequence[Example],
    stored: Results,
    grader: Grader,
    settings: CheckSettings,
    directory: Place,
) -> Results:
    """Grade and store the rows that are not in `stored`.

    A row's batch follows from its position in `rows`, so a resume finds its paid answers whatever else is left.

    Raises:
        StageError: the server or the budget stops the check; finished batches and paid answers are kept.
    """
    batches: dict[int, list[Example]] = {}
    for position, row in enumerate(rows):
        if row.prompt_id not in stored:
            batches.setdefault(position // BATCH_ROWS, []).append(row)
    if not batches:
        return {}
    limits = [Limits.of(options) for _, options in endpoints_in(settings)]
    account = Account(directory, Meter(settings.budget, total(read_ledger(directory)), limits))
    with writing(directory):
        (directory / "parts").mkdir(exist_ok=True)
    number = max((int(path.name[:-6]) + 1 for path in (directory / "parts").glob("*.jsonl")), default=0)
    found: Results = {}
    grader.setup()
    progress = Progress("Judged", sum(map(len, batches.values())))
    threads = ThreadPoolExecutor(BATCH_ROWS, "grade")
    try:
        for part, (index, batch) in enumerate(batches.items(), start=number):
            with cancellable(), charged_to(account, STAGE, f"batch-{index:05d}") as scope:
                found |= {results[0].id: results for results in _graded(batch, grader, threads, progress)}
            lines = [asdict(result) for row in batch for result in found[row.prompt_id]]
            write_lines(directory / "parts" / f"{part:05d}.jsonl", lines)
            assert scope is not None
            scope.journal.settle()
    finally:
        grader.close()
        threads.shutdown(cancel_futures=True)
    fold(directory, [STAGE])
    return found


def _graded(
    rows: Sequence[Example], grader: Grader, threads: ThreadPoolExecutor, progress: Progress
) -> Iterator[list[PairResult]]:
    if not grader.overlaps:
        for row in rows:
            yield grader.grade(row)
            progress.update(finished=1, running=0)
        return
    running = {threads.submit(contextvars.copy_context().run, grader.grade, row) for row in rows}
    while running:
        finished, running = wait(running, progress.seconds_to_next_line, FIRST_COMPLETED)
        yield from (future.result() for future in finished)
        progress.update(len(finished), len(running))


def write_lines(path: Place, lines: Sequence[Mapping[str, Any]]) -> None:
    """A JSONL file, whole or not at all."""
    with replacing(path) as pending:
        pending.write_text("".join(json.dumps(line) + "\n" for line in lines), encoding="utf-8")
