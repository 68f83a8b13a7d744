"""What a directory holds: a job of some kind, or further jobs."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any

from rayflow.core import formatting as words
from rayflow.errors import ArtifactError
from rayflow.pipeline.verdict.decision import Decision
from rayflow.results.result import history_of_round, keeps_start, result_round, result_run
from rayflow.results.status import read_status
from rayflow.rounds.history import REWARD, START, History, read_history, round_name
from rayflow.runtime.threads import ahead
from rayflow.storage.files import read_json
from rayflow.storage.owner import owner_of
from rayflow.storage.paths import Place, names_in, width_of
from rayflow.viewer.stages import STAGE_DIRECTORY

RUN, EVALUATION, REWARD_MODEL, STUDY = "run", "evaluation", "reward model", "study"
TABLE, ROUNDS = "table", "rounds"
_BY_BLOCK = {"data": REWARD_MODEL, "policy": EVALUATION, "rows": STUDY}
_KEEPS_START = "The result is the starting model."
_ROUND = re.compile(r"round-\d+")
_PARTS = {
    TABLE: ("attempts/*/run/run.json", "trained/*/run.json", "trained/*/rounds.json"),
    STUDY: ("*/run.json", "rows/*/*/run.json", "rows/*/*/round-*/run.json", "gold/*/*/run.json"),
}
"""Where a job keeps the runs that it makes."""


@dataclass(frozen=True)
class Entry:
    """One line of a list of jobs.

    Attributes:
        path: below the listed directory.
        state: "running", "killed", "finished", "stopped", or "" where it does not apply.
        result: its headline, or what is wrong with it.
        is_result: whether it is the round whose model is its job's result.
    """

    path: str
    kind: str
    state: str = ""
    created: datetime | None = None
    method: str = ""
    result: str = ""
    is_result: bool = False


def kind_of(directory: Place) -> str | None:
    """The kind of job in a directory; None if there is none."""
    names = names_in(directory)
    if "refresh.json" in names:
        return TABLE
    if "run.json" in names or any(
        STAGE_DIRECTORY.fullmatch(name) and name.endswith("-prompts") for name in names
    ):
        # The top-level keys tell the kind. Loading the configuration would import the user's plug-ins.
        blocks = re.findall(r"^(\w+):", _config_of(directory), re.MULTILINE)
        if any(name.endswith("-prompts") for name in names) or not any(map(_ROUND.fullmatch, names)):
            return next((kind for block, kind in _BY_BLOCK.items() if block in blocks), RUN)
    return ROUNDS if any(map(_ROUND.fullmatch, names)) else None


def rounds_in(directory: Place) -> list[str]:
    """The names of a run's rounds, in order."""
    return sorted(filter(_ROUND.fullmatch, names_in(directory)), key=lambda name: int(name.partition("-")[2]))


def list_jobs(directory: Place, kind: str | None) -> list[Entry]:
    """The jobs in a directory of runs, the newest first; or the parts of a job of this kind, in their order."""
    if kind in _PARTS:
        found = (marker.parent for pattern in _PARTS[kind] for marker in directory.glob(pattern))
        paths = sorted({str(each).removeprefix(f"{directory}/") for each in found})
    elif kind == ROUNDS:
        paths = rounds_in(directory)
    else:
        paths = sorted(name for name in names_in(directory) if not name.startswith("."))
    entries = [
        each for each in ahead(lambda path: _entry(directory, path), paths, width_of(directory)) if each
    ]
    if kind == ROUNDS:
        result = result_of(directory)
        entries = [replace(each, is_result=each.path == result) for each in entries]
    if kind in (None, TABLE):
        entries.sort(key=lambda each: each.created.timestamp() if each.created else 0, reverse=True)
    return entries


def result_of(job: Place) -> str | None:
    """The name of the round that is a job's result; None while that is the starting model."""
    history = read_history(job)
    number = result_round(job, history) if history else START
    return None if number == START else round_name(number)


def notices_of_rounds(job: Place) -> list[str]:
    """Why a job of rounds has ended, and that it has kept its starting model."""
    stop = (read_history(job) or History()).stop
    return [*([_KEEPS_START] if keeps_start(job) else []), *([stop.text] if stop else [])]


def outcome_of_round(run: Place) -> str:
    """A finished round's reward and outcome, as its job's page has them; "" for any other run."""
    if (number := _finished_round(run)) is None or (history := history_of_round(run)) is None:
        return ""
    from rayflow.report.rounds import outcome_of  # a second of imports that other jobs do not need

    mean, start = (each.rewards.get(REWARD) for each in (history.scores_of(number), history.start_of(number)))
    before = "" if start is None else f" (start {words.reward(start, mean)})"
    reward = "" if mean is None else f"Reward {words.reward(mean, start)}{before}. "
    return f"{reward}{outcome_of(history, number)}".strip()


def _finished_round(run: Place) -> int | None:
    finished = (history_of_round(run) or History()).results
    return next((number for number in finished if round_name(number) == run.name), None)


def _headline(job: Place, shown: Place, kind: str, summary: dict[str, Any]) -> str:
    """A win rate alone would make a model look good that has broken a limit, or has lost to another round."""
    if kind == ROUNDS and keeps_start(job):
        return _KEEPS_START
    if outcome := outcome_of_round(job):
        return outcome
    verdict = Decision.read(shown) if kind in (RUN, ROUNDS, EVALUATION) else None
    outcome = "" if verdict is None or verdict.better is None else f"verdict: {verdict.outcome}"
    return ", ".join(filter(None, (_result(kind, summary), outcome)))


def _entry(directory: Place, path: str) -> Entry | None:
    job, kind = directory / path, None
    try:
        if (kind := kind_of(job)) is None:
            return None
        shown = result_run(job) if kind == ROUNDS else job
        created = _optional_json(shown / ("refresh.json" if kind == TABLE else "run.json")).get("created")
        summary = _optional_json(shown / "summary.json")
        return Entry(
            path,
            kind,
            "" if kind == TABLE else read_status(job).state if kind == ROUNDS else state_of(job),
            datetime.fromtimestamp(created, UTC) if created else None,
            summary.get("method") or "",
            _headline(job, shown, kind, summary),
        )
    except (ArtifactError, OSError) as error:
        return Entry(path, kind, result=str(error)) if kind else None


def state_of(job: Place) -> str:
    """See `Entry.state`. It lists no shards, so a list of many large runs stays quick."""
    if (state := owner_of(job).state) != "released":
        return state
    if (job / "study.json").is_file() or _finished_round(job):
        return "finished"
    summary = _optional_json(job / "summary.json")
    stages = [job / name for name in names_in(job) if STAGE_DIRECTORY.fullmatch(name)]
    is_stored = all(ahead(lambda stage: (stage / "manifest.json").is_file(), stages, width_of(job)))
    if job.name == "run" and job.parent.parent.name == "attempts":  # a refresh's run ends with the pairs
        return "finished" if (job.parent / "done.json").is_file() else "stopped"
    missing = set(summary.get("missing", ()))
    if "training" not in missing and re.search(r"^  evaluation: null$", _config_of(job), re.MULTILINE):
        missing -= {"evaluation", "samples"}  # a run without held-out prompts never has them
    return "finished" if is_stored and summary and not missing else "stopped"


def _result(kind: str, summary: dict[str, Any]) -> str:
    if kind == TABLE:
        return (
            "" if summary.get("version") is None else f"version {summary['version']} of {summary.get('date')}"
        )
    rates = {"": summary.get("evaluation") or {}}
    rates |= {
        f" by {name}": each.get("win_rate") or {} for name, each in (summary.get("rewards") or {}).items()
    }
    return ", ".join(
        f"win rate {words.percent(rate['win_rate'])}{name}"
        for name, rate in rates.items()
        if "win_rate" in rate
    )


def _config_of(job: Place) -> str:
    path = job / "config.yaml"
    return path.read_bytes().decode(errors="replace") if path.is_file() else ""


def _optional_json(path: Place) -> dict[str, Any]:
    return read_json(path) if path.is_file() else {}
