"""The jobs that are stored in a runs_dir. A cluster's own list of jobs ends with its head."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any

from rayflow.config.load import read_settings
from rayflow.core.registry import shown_kind
from rayflow.errors import ArtifactError, ConfigError
from rayflow.pipeline.verdict.record import read_verdict
from rayflow.redaction import HIDDEN, hide, names_a_secret
from rayflow.results.result import result_run
from rayflow.results.status import read_status
from rayflow.results.stored_config import begun_configs, job_of
from rayflow.rounds.history import REWARD, read_history
from rayflow.storage.inputs import short_name
from rayflow.storage.owner import is_table
from rayflow.storage.paths import Place, names_in

_NOT_COMPARED = frozenset({"name", "runs_dir", "on_code_change", "notify", "track", "output"})


@dataclass(frozen=True)
class StoredRun:
    """One job's directory.

    Attributes:
        command: the command of rayflow that works in it.
        state, stage, started, updated: see `status.Status`; the state is "unreadable" if its files are damaged.
        verdict: the outcome for its model; for rounds, that of the result, or else of the round that came closest.
        baseline_reward, policy_reward, win_rate: on the evaluation prompts, under the reward that decides.
        scored_on: "evaluation"; or "validation" for rounds that have only those rewards, and no win rate.
        settings: by dotted path, those in which it differs from another job of the same command.
    """

    name: str
    root: str
    command: str
    state: str
    stage: str | None = None
    started: float | None = None
    updated: float | None = None
    verdict: str | None = None
    baseline_reward: float | None = None
    policy_reward: float | None = None
    win_rate: float | None = None
    scored_on: str | None = None
    settings: dict[str, Any] = field(default_factory=dict)


def stored_runs(runs_dir: Place) -> list[StoredRun]:
    """The most recently active first. Other directories and files are left out.

    Raises:
        ArtifactError: there is no such directory.
    """
    if not runs_dir.is_dir():
        raise ArtifactError(f"{runs_dir} is not a directory. Give the runs_dir of your configuration.")
    roots = (runs_dir / name for name in sorted(names_in(runs_dir)) if not name.startswith("."))
    found = [_stored_run(root) for root in roots if root.is_dir() and _is_job(root)]
    found = [replace(run, settings=_differences(run, found)) for run in found]
    return sorted(found, key=lambda run: run.updated or 0, reverse=True)


def _is_job(root: Place) -> bool:
    return is_table(root) or (root / "run.json").is_file() or any(root.glob("round-*/run.json"))


def _stored_run(root: Place) -> StoredRun:
    try:
        command = "refresh" if is_table(root) else job_of(root).command
        status = read_status(root)
        scores, configs = ({}, []) if is_table(root) else (_scores(root), begun_configs(root))
        settings = dict(_flattened(read_settings(configs[0]))) if configs else {}
    except (ArtifactError, ConfigError, OSError):  # one damaged run must not hide the others
        return StoredRun(root.name, str(root), "-", "unreadable")
    return StoredRun(
        root.name,
        str(root),
        command,
        status.state,
        status.stage,
        status.started,
        status.updated,
        **scores,
        settings=settings,
    )


def _scores(root: Place) -> dict[str, Any]:
    verdict, history = read_verdict(run := result_run(root)), read_history(root)
    scores: dict[str, Any] = {"verdict": str(verdict.outcome)} if verdict else {}
    if opinion := verdict and (verdict.deciding or verdict.against_targets):
        rewards = {"baseline_reward": opinion.baseline_reward, "policy_reward": opinion.policy_reward}
        return scores | rewards | {"win_rate": opinion.win_rate, "scored_on": "evaluation"}
    number = next((each.number for each in history.rounds if each.name == run.name), 0) if history else 0
    if history is None or number not in history.results or REWARD not in history.scores_of(number).rewards:
        return scores
    before, after = history.start_of(number).rewards.get(REWARD), history.scores_of(number).rewards[REWARD]
    part = "evaluation" if history.validation is None else "validation"
    return scores | {"baseline_reward": before, "policy_reward": after, "scored_on": part}


def _flattened(settings: dict[str, Any], above: str = "") -> Iterator[tuple[str, Any]]:
    """By dotted path. A block stands for its kind, so that it differs from another kind and from null."""
    for key, value in settings.items():
        if (path := f"{above}{key}") in _NOT_COMPARED or key == "kind":
            continue
        if isinstance(value, list) and any(isinstance(each, dict) for each in value):
            yield path, f"{len(value)} entries"
            yield from _flattened(dict(enumerate(value)), f"{path}.")  # type: ignore[arg-type]
        elif isinstance(value, dict):
            yield path, shown_kind(value.get("kind", "set")) if value else None
            yield from _flattened(value, f"{path}.")
        elif isinstance(value, str):
            yield path, HIDDEN if names_a_secret(str(key)) else hide(short_name(value))
        else:
            yield path, value


def _differences(run: StoredRun, runs: list[StoredRun]) -> dict[str, Any]:
    """A setting that the other job lacks is no difference: it belongs to another kind, or to a later release."""
    others = [each.settings for each in runs if each.command == run.command]
    return {
        key: value
        for key, value in run.settings.items()
        if any(each.get(key, value) != value for each in others)
    }
