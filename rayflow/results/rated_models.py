"""The record that raters have found a run's model worse than its baseline. Such a model is not deployed."""

from __future__ import annotations

from rayflow.models.resolve import is_hub_id, model_digest
from rayflow.results.export.origin import trained_original
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place, as_place


def store_rating(model: str, digest: str, export: str, objection: str) -> None:
    """Replace what an export's ratings say against a model with this content; "" is nothing."""
    if (original := _original(model)) != model and digest == model_digest(model):
        model, digest = original, model_digest(original)
    if (path := _record_of(model)) is None:
        return
    stored = read_json(path) if path.is_file() else {}
    kept = {name: each for name, each in stored.items() if name != export}
    kept |= {export: {"digest": digest, "objection": objection}} if objection else {}
    if kept != stored:
        write_json(path, kept)


def raters_objection(model: str) -> str:
    """Why the ratings speak against a model, and how to overrule them; "" if they do not."""
    path = _record_of(model := _original(model))
    if path is None or not path.is_file() or not as_place(model).is_dir():
        return ""
    digest = model_digest(model)
    found = [each["objection"] for each in read_json(path).values() if each["digest"] == digest]
    return f"{found[0]} To overrule the raters, delete {path}." if found else ""


def _original(model: str) -> str:
    """A job's exported model shares the record of the trained one."""
    return model if is_hub_id(model) else str(trained_original(as_place(model)) or model)


def _record_of(model: str) -> Place | None:
    run = None if is_hub_id(model) else as_place(model).parent.parent
    return run / "rated-worse.json" if run is not None and (run / "run.json").is_file() else None
