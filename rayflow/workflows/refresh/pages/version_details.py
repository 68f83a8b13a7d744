"""What a version's page shows beyond its record. Stored, so that a later night or action can draw the page again."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import Any

import numpy as np

from rayflow.errors import ArtifactError
from rayflow.report.histograms import Histogram
from rayflow.report.job import FailureCount, StageTiming
from rayflow.report.page import replace_file
from rayflow.storage.files import read_json
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.pages.failing_rows import ExampleRow, FailingRows

_FILE = "version-details.json"

Distributions = tuple[Histogram | None, Histogram]
"""Of the baseline, and of the version."""


@dataclass(frozen=True, kw_only=True)
class VersionDetails:
    """Of the version that was judged last; the attributes are those of `report.RefreshReport`."""

    version: int
    reward: str | None = None
    rewards: Distributions | None = None
    tokens: Distributions | None = None
    failing: tuple[FailingRows, ...] = ()
    failures: tuple[FailureCount, ...] = ()
    timings: tuple[StageTiming, ...] = ()
    config_yaml: str | None = None
    versions: dict[str, str] | None = None

    def store(self, folder: RefreshFolder) -> None:
        """In the place of the last version's."""
        replace_file(folder.root / _FILE, json.dumps(asdict(self), default=lambda array: array.tolist()))

    @classmethod
    def read(cls, folder: RefreshFolder, version: int) -> VersionDetails:
        """Empty ones where none are stored for this version."""
        try:
            data = read_json(folder.root / _FILE)
            if data["version"] != version:
                return cls(version=version)
            data |= {name: _distributions(data[name]) for name in ("rewards", "tokens")}
            data["failing"] = tuple(
                FailingRows(
                    each["title"], tuple(each["checks"]), tuple(ExampleRow(**row) for row in each["rows"])
                )
                for each in data["failing"]
            )
            data["failures"] = tuple(FailureCount(**each) for each in data["failures"])
            data["timings"] = tuple(StageTiming(**each) for each in data["timings"])
            return cls(**data)
        except (ArtifactError, KeyError, TypeError):  # missing, or another release's: the page does without
            return cls(version=version)


def _distributions(stored: list[dict[str, Any] | None] | None) -> tuple[Histogram | None, ...] | None:
    if stored is None:
        return None
    return tuple(
        None if each is None else Histogram(np.array(each["edges"]), np.array(each["counts"]), each["mean"])
        for each in stored
    )
