"""What has run a job's stages on Ray, for its report. A run that was resumed or lost a worker may have used several."""

from __future__ import annotations

from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place

RAY_DATA, RAY_TRAIN = "Ray Data", "Ray Train"
RESIDENT, LOCAL = "resident Ray actors", "one local process"
_FILE = "executors.json"


def record_executor(logs: Place, name: str) -> None:
    """Add one to a job's list."""
    known = read_executors(logs)
    if name not in known:
        logs.mkdir(parents=True, exist_ok=True)
        write_json(logs / _FILE, {"executors": [*known, name]})


def read_executors(logs: Place) -> list[str]:
    """In the order of their first use."""
    return read_json(logs / _FILE)["executors"] if (logs / _FILE).exists() else []
