"""The record that tells which trained model a job's `model` directory was exported from."""

from __future__ import annotations

import re

from rayflow.models.resolve import CHECKSUMS
from rayflow.storage.files import read_json, sha256_of
from rayflow.storage.paths import Place

ORIGIN = "origin.json"
_TRAINED = re.compile(r"(round-\d+/)?\d+-train/model")


def trained_original(place: Place) -> Place | None:
    """For `JOB/model`, the train stage's model with the same weights. None for any other directory."""
    if place.name != "model" or not (place / ORIGIN).is_file():
        return None
    origin = read_json(place / ORIGIN)
    if not _TRAINED.fullmatch(str(origin.get("model"))):
        return None
    model = place.parent / origin["model"]
    is_same = (model / CHECKSUMS).is_file() and sha256_of(model / CHECKSUMS) == origin.get("checksums")
    return model if is_same else None
