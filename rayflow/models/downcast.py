"""A model that was trained in float32 can lose its whole update when it is loaded in half precision.

Its starting weights are usually bfloat16 numbers, and a small update leaves them nearest to those same numbers.
"""

from __future__ import annotations

from typing import Literal

from rayflow.models.resolve import CHECKSUMS, base_of, config_path, file_of
from rayflow.runtime.waiting import notify
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place


def is_trained_in_float32(model: Place | str) -> bool:
    """Whether rayflow saved this model in float32, or the base of this adapter. Only rayflow writes the checksums."""
    full = base_of(str(model)) or str(model)
    config = config_path(full)
    # The configuration comes first: it is in the cache, and asking the Hub for a missing file takes a request.
    is_float32 = config is not None and read_json(config).get("dtype") == "float32"
    return is_float32 and file_of(full, CHECKSUMS) is not None


def default_dtype(model: Place | str) -> Literal["bfloat16", "float32"]:
    """What a model is loaded, trained further and served in, unless the user sets a dtype."""
    return "float32" if is_trained_in_float32(model) else "bfloat16"


def warn_of_downcast(model: str, dtype: object, setting: str = "dtype from its engine") -> None:
    """`dtype` is what the model computes in, and `setting` is the user's setting that asked for it."""
    name = str(dtype).removeprefix("torch.")
    if name != "float32" and is_trained_in_float32(model):
        notify(
            f"Warning: a model that was trained in float32 is loaded in {name}, which can round its update away. "
            f"To keep the update, remove {setting}, or set it to float32."
        )
