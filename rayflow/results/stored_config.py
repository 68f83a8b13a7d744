"""The configuration that a job's directory was made from, and the kind of job that it holds."""

from __future__ import annotations

import difflib
from collections.abc import Sequence
from typing import Any

from rayflow.config import Config, JobConfig, RunConfig, as_override, load_config, override
from rayflow.config.job_kinds import RUN, JobKind
from rayflow.config.load import kind_of_file, overridden, read_settings
from rayflow.core.events import warn
from rayflow.errors import ArtifactError
from rayflow.migrate import door
from rayflow.migrate.defaults import kept_settings
from rayflow.results.data_versions import with_data_versions
from rayflow.rounds.history import ROUND_NAME, read_history, round_folders, round_name
from rayflow.storage.paths import Place


def job_of(folder: Place) -> JobKind:
    """The kind of job whose folder this is; a run, where nothing says otherwise."""
    door.migrate(folder)
    path = folder / "config.yaml"
    return kind_of_file(path) if path.exists() else RUN


def stored_config(folder: Place, schema: type[Config], overrides: Sequence[str] = ()) -> Config:
    """The configuration in a job's folder, wherever the folder lies now.

    Args:
        folder: the job's.
        schema: the kind of job.
        overrides: "a.b=value" settings, as in `load_config`.

    Raises:
        ArtifactError: it holds none.
    """
    door.migrate(folder)
    path = folder / "config.yaml"
    if not path.exists():
        if read_history(folder) is not None:
            raise ArtifactError(
                f"{folder} holds rounds whose job's settings are not stored. Name its YAML "
                "file. After one `rayflow run` with that file, the directory is enough."
            )
        raise no_job(folder)
    here = folder.absolute()
    place = [as_override("runs_dir", here.parent), as_override("name", here.name)]
    # The stored value may be an earlier command's --set, which decided about an earlier edit.
    on_code_change = as_override("on_code_change", schema.model_fields["on_code_change"].default)
    return load_config(path, [*place, on_code_change, *overrides], schema, stored=True)


def keep_defaults(config: Config, begun: Place | None = None) -> Config:
    """A configuration that goes on with its folder: what it leaves open stays as it was, where a default has changed.

    Args:
        config: as it was given.
        begun: the stored configuration; that of the job's folder, or of its first round, if None.
    """
    path = begun or next(iter(begun_configs(config.root)), None)
    kept = kept_defaults(config, path) if path else {}
    return with_data_versions(override(config, kept) if kept else config, path)


def begun_configs(root: Place) -> list[Place]:
    """The stored configuration of a job's folder, or of each round that was begun; none of a new one."""
    door.migrate(root)
    if (own := root / "config.yaml").exists():
        return [own]
    return [path for folder in round_folders(root) if (path := folder / "config.yaml").exists()]


def kept_defaults(config: JobConfig, begun: Place) -> dict[str, Any]:
    """Those settings, by dotted path; `begun` is the stored configuration."""
    door.migrate(begun.parent)
    kept = kept_settings(config, read_settings(begun))
    for note in kept.notes:
        warn(note)
    return kept.settings


def no_job(folder: Place) -> ArtifactError:
    """What to say of a path that is not a job's folder."""
    if not folder.exists():
        siblings = [path.parent.name for path in folder.parent.glob("*/config.yaml")]
        near = difflib.get_close_matches(folder.name, siblings, n=1, cutoff=0.7)
        hint = f" Did you mean {folder.parent / near[0]}?" if near else ""
        return ArtifactError(f"{folder} does not exist.{hint}")
    if not folder.is_dir():
        return ArtifactError(f"{folder} is a file: give a run directory.")
    if (folder / "refresh.json").exists():
        return ArtifactError(
            f"{folder} is a nightly table, not a run directory: `rayflow table {folder}` shows it."
        )
    if inside := sorted(str(path.parent) for path in folder.glob("*/config.yaml")):
        return ArtifactError(f"{folder} is not a run directory, but contains runs, such as {inside[0]}.")
    return ArtifactError(f"{folder} is not a run directory: it has no config.yaml.")


def config_of(given: Place, overrides: Sequence[str], schema: type[Config]) -> Config:
    """The configuration in a YAML file, or the one that a job's folder was made from, to go on with it.

    Raises:
        ConfigError: it cannot be used.
        ArtifactError: a folder of no job.
    """
    if not given.is_dir():
        return load_config(given, list(overrides), schema)
    stored = read_settings(path).get("prompts") if (path := given / "config.yaml").is_file() else None
    if stored and names_other_file(overrides, ["prompts", "evaluation"], stored.get("evaluation")):
        overrides = ["prompts.evaluation.hash_range=null", "prompts.evaluation.limit=null", *overrides]
    return stored_config(given, schema, overrides)


def names_other_file(overrides: Sequence[str], keys: Sequence[str], stored: dict[str, Any] | None) -> bool:
    """Whether overrides replace a stored dataset. Its split and its limit must not thin out the new one."""
    source: Any = overridden({}, [each for each in overrides if each.startswith(keys[0])])
    for key in keys:
        source = source.get(key) if isinstance(source, dict) else None
    return bool(stored and isinstance(source, dict) and source.get("path", stored["path"]) != stored["path"])


def first_round_config(run: Place) -> RunConfig | None:
    """Of the job that a round belongs to; None for any other run."""
    first = run.parent / round_name(1)
    is_round = ROUND_NAME.fullmatch(run.name) and (first / "config.yaml").exists()
    return stored_config(first, RunConfig) if is_round else None
