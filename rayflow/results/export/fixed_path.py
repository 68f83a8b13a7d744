"""`JOB/model`, which exists exactly if the job has finished and its model has earned its place.

It is a directory and not a link, so that it works in a bucket, and so that `cp`, `rsync` and `tar` take the weights.
"""

from __future__ import annotations

from rayflow.core.events import warn
from rayflow.errors import ArtifactError
from rayflow.models.resolve import CHECKSUMS
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.prompt_format import FILE as PROMPT_FORMAT
from rayflow.pipeline.run_dir import run_name
from rayflow.results.export.files import CARD, LAST, write_export
from rayflow.results.export.origin import ORIGIN
from rayflow.results.result import has_earned_place, keeps_start
from rayflow.rounds.history import ROUND_NAME, read_history
from rayflow.storage.files import read_json, sha256_of, write_json, writing
from rayflow.storage.paths import Place, as_place, delete, names_in


def offered_path(root: Place, model: Place) -> Place:
    """Where the user is sent for a trained model: the job's fixed path if that holds it, and else `model` itself."""
    fixed = root / "model"
    is_exported = (fixed / ORIGIN).is_file() and (model / CHECKSUMS).is_file()
    return (
        fixed if is_exported and _origin(root, model).items() <= read_json(fixed / ORIGIN).items() else model
    )


def offered_model(model: str) -> str:
    """The same for any name of a model, whose job is found from its path."""
    place = as_place(model)
    return model if (offered := offered_path(_job_of(place), place)) == place else str(offered)


def export_for_service(model: str) -> None:
    """Give a night's training the fixed path. Its gate or a person has chosen the model, and not its verdict."""
    place = as_place(model)
    if all((place / name).is_file() for name in (CHECKSUMS, CARD, PROMPT_FORMAT)):
        _update(_job_of(place) / "model", place)


def update_fixed_path(root: Place, plan: Plan) -> None:
    """Export a job's result, or delete an export that is no longer the result.

    Args:
        root: the job's directory. It does nothing for a round, a night's training or a study's row.
        plan: of the run that stands for the job, whose model card has been written.
    """
    history = read_history(root)
    if "/" in run_name(root) or (history is not None and history.stop is None):
        return  # while rounds continue, the earlier result stays
    _update(root / "model", _result(root, plan))


def _job_of(model: Place) -> Place:
    run = model.parent.parent
    return run.parent if ROUND_NAME.fullmatch(run.name) else run


def _update(fixed: Place, model: Place | None) -> None:
    try:
        with writing(fixed):
            _delete(fixed) if model is None else _export(model, fixed)
    except ArtifactError as error:  # the trained model and its report do not depend on the export
        warn(f"{fixed} was not updated. {error}", "Warning:")


def _export(model: Place, fixed: Place) -> None:
    is_own = (fixed / ORIGIN).is_file()
    if not is_own and (fixed.is_file() or names_in(fixed)):
        raise ArtifactError(
            "It holds files that rayflow has not exported. Move them, and run `rayflow report`."
        )
    stored, origin = read_json(fixed / ORIGIN) if is_own else {}, _origin(fixed.parent, model)
    texts = {name: sha256_of(model / name) for name in (CARD, PROMPT_FORMAT)}
    is_complete = all((fixed / name).is_file() for name in read_json(model / CHECKSUMS))
    has_weights = is_complete and origin.items() <= stored.items()
    if has_weights and stored == origin | texts:
        return
    if not has_weights:
        _delete(fixed)
        fixed.mkdir(exist_ok=True)
        write_json(fixed / ORIGIN, {})  # after a kill, the next call knows that the remains are its own
    write_export(model, fixed, with_weights=not has_weights)
    write_json(fixed / ORIGIN, origin | texts)


def _result(root: Place, plan: Plan) -> Place | None:
    train = plan.artifacts.get("train")
    if train is None or not train.committed or plan.is_untrained or plan.left() or keeps_start(root):
        return None
    model = train.folder / "model"
    return model if (model / CHECKSUMS).is_file() and has_earned_place(plan.config.root) else None


def _origin(root: Place, model: Place) -> dict[str, str]:
    relative = str(model.absolute()).removeprefix(f"{root.absolute()}/")
    return {"model": relative, "checksums": sha256_of(model / CHECKSUMS)}


def _delete(fixed: Place) -> None:
    if (fixed / ORIGIN).is_file():
        write_json(fixed / ORIGIN, {})
        files = [name for name in names_in(fixed) if name != ORIGIN and (fixed / name).is_file()]
        delete(fixed, first=(*LAST, *files))
