"""The user's code in a study: a finished row is not run again, so its stages are looked at here."""

from __future__ import annotations

from rayflow.core.events import warn
from rayflow.core.formatting import count
from rayflow.errors import ArtifactError
from rayflow.pipeline.user_code.changes import IGNORE_ADVICE, Changes, CurrentCode, changes_in_words
from rayflow.storage.artifact import CODE, Artifact
from rayflow.storage.paths import Place
from rayflow.study.configs import Study


def edited_stages(study: Study) -> dict[Place, Changes]:
    """The directories of the stages whose code has changed since they were begun."""
    config, code = study.config, CurrentCode(study.config.on_code_change, study.config)
    runs = [f"rows/{name}/seed-{seed}{end}" for name, seed in _rows(study) for end in ("", "-evaluation")]
    runs += ["*", *(f"gold/{name}/candidates" for name in config.all_rows)]
    stages = (path.parent for run in runs for path in config.root.glob(f"{run}/[0-9][0-9]-*/{CODE}"))
    return {stage: found for stage in stages if (found := code.changes_in(Artifact(stage)))}


def edited_rows(study: Study, stages: dict[Place, Changes]) -> list[tuple[str, int]]:
    """The rows and seeds to which these stages belong."""
    runs = {str(stage.parent).removesuffix("-evaluation") for stage in stages}
    root = study.config.root / "rows"
    return [(name, seed) for name, seed in _rows(study) if str(root / name / f"seed-{seed}") in runs]


def check_study_code(study: Study) -> dict[Place, Changes]:
    """Say what has changed, and what the study does about it; returns `edited_stages`. Nothing is written.

    Raises:
        ArtifactError: the code has changed, and the study is to stop.
    """
    if not (stages := edited_stages(study)):
        return {}
    rows = ", ".join(dict.fromkeys(name for name, _ in edited_rows(study, stages)))
    where = f"{count(len(stages), 'stage')} of {study.config.root}" + (f" (rows: {rows})" if rows else "")
    what = f"{changes_in_words(stages.values())} since it computed {where}."
    is_ignored = study.config.on_code_change == "ignore"
    if not is_ignored and study.proxies_are_made and any(s.parent.name == "preferences" for s in stages):
        raise ArtifactError(
            f"{what} The proxy was trained on preferences from the old code, and all rows depend on it. Give the "
            f"study a new name: --set name=NEW. {IGNORE_ADVICE}"
        )
    if study.config.on_code_change == "stop":
        raise ArtifactError(
            f"{what} Nothing was computed, so old and new results are not mixed. To recompute them and their "
            f"downstream stages, run with --set on_code_change=recompute. {IGNORE_ADVICE}"
        )
    then = "The results are kept (on_code_change: ignore)." if is_ignored else "They are recomputed."
    warn(f"{what} {then}")
    return stages


def accept_code(study: Study, stages: dict[Place, Changes]) -> None:
    """Store today's digests in these stages."""
    code = CurrentCode("ignore", study.config)
    for artifact in map(Artifact, stages):
        stored = artifact.stored_code
        artifact.code = stored | code.of_stored(stored)
        artifact.store_code()


def _rows(study: Study) -> list[tuple[str, int]]:
    return [(name, seed) for name in study.config.all_rows for seed in study.config.seeds_of(name)]
