"""The plan of a job that is stored, from the configuration in its folder."""

from __future__ import annotations

from rayflow.config.job_kinds import RUN, JobKind
from rayflow.errors import ArtifactError
from rayflow.pipeline.plan import Plan
from rayflow.results.result import keeps_start, result_run
from rayflow.results.stored_config import job_of, stored_config
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place, as_place


def open_any(folder: Place) -> Plan:
    """The plan of a stored run, reward model's training or evaluation. For rounds, that of `result_run`.

    Raises:
        ArtifactError: not the folder of one.
    """
    folder = result_run(folder)
    kind = job_of(folder)
    if kind.plan_name is None:
        raise _not_read(folder, kind)
    return kind.plan(stored_config(folder, kind.schema))


def open_plan(folder: Place) -> Plan:
    """The plan of a stored run.

    Raises:
        ArtifactError: not a run's folder.
    """
    kind = job_of(folder)
    if kind is not RUN:
        raise _not_read(folder, kind)
    return open_any(folder)


def served_run(folder: Place) -> Place:
    """For a nightly table, the run that trained its model in service. Any other directory stays as it is."""
    if not (folder / "serving.json").is_file():
        return folder
    pointer = read_json(folder / "serving.json")
    if pointer["version"]:
        run = folder / "trained" / f"version-{pointer['version']}"
        return result_run(run) if keeps_start(run) else run  # a person or a tolerant gate has promoted it
    run = as_place(pointer["served"][0]["path"]).parent.parent
    if not (run / "run.json").is_file():
        raise ArtifactError(f"{folder} has not promoted a model yet. It serves {pointer['model']}.")
    return run


def _not_read(folder: Place, kind: JobKind) -> ArtifactError:
    return ArtifactError(
        f"{folder} holds {kind.name}, which this command does not read. Commands that read it: {kind.read_by}."
    )
