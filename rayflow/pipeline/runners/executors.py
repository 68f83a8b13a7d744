"""What has run a job's stages, for its report. A run that was resumed may have used both executors."""

from __future__ import annotations

from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place

RAY_DATA, RAY_TRAIN = "Ray Data", "Ray Train"
LOCAL = "one local process"
_FILE, _WAITING = "executors.json", "waiting-gpus.json"


def record_executor(logs: Place, name: str) -> None:
    """Add one to a job's list."""
    known = read_executors(logs)
    if name not in known:
        logs.mkdir(parents=True, exist_ok=True)
        write_json(logs / _FILE, {"executors": [*known, name]})


def record_waiting_gpus(logs: Place, num_gpus: float) -> None:
    """The GPUs that the engine and reward pools hold while a round trains."""
    write_json(logs / _WAITING, {"num_gpus": num_gpus})


def read_waiting_gpus(logs: Place) -> float:
    """0 where these pools were ended before the training."""
    return read_json(logs / _WAITING)["num_gpus"] if (logs / _WAITING).exists() else 0.0


def read_executors(logs: Place) -> list[str]:
    """In the order of their first use."""
    return read_json(logs / _FILE)["executors"] if (logs / _FILE).exists() else []
