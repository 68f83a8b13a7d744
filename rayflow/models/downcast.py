"""A model that was trained in float32 can lose its whole update when it is loaded in half precision.

Its starting weights are usually bfloat16 numbers, and a small update leaves them nearest to those same numbers.
"""

from __future__ import annotations

from rayflow.models.resolve import CHECKSUMS
from rayflow.runtime.waiting import notify
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place, as_place


def is_trained_in_float32(folder: Place) -> bool:
    """Whether it holds a full model that rayflow saved in float32. Only rayflow writes the checksums."""
    config = folder / "config.json"
    return (folder / CHECKSUMS).is_file() and config.is_file() and read_json(config).get("dtype") == "float32"


def warn_of_downcast(path: str, dtype: object) -> None:
    """`path` is the local directory that an engine loads, and `dtype` the torch dtype that it computes in."""
    name = str(dtype).removeprefix("torch.")
    if name != "float32" and is_trained_in_float32(as_place(path)):
        notify(
            f"Warning: a model that was trained in float32 is loaded in {name}, which can round its update away. "
            "Set dtype: float32 in its engine, such as sample.engine."
        )
