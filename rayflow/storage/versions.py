"""The number of each sort of stored file, by which a release knows a file that it cannot read."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from rayflow.errors import ArtifactError
from rayflow.storage.paths import Place


@dataclass(frozen=True)
class Format:
    """The layout of one sort of stored thing. Its number is written with it.

    Attributes:
        what: it is, for a message: "a run".
        number: today's.
        first: the lowest that can be read; also of what has no number.
    """

    what: str
    number: int
    first: int = 1

    def checked(self, data: dict[str, Any], path: Place) -> dict[str, Any]:
        """The content of a JSON file, which has its number in `format`; see `check`."""
        self.check(data.get("format", self.first), path)
        return data | {"format": self.number}

    def check(self, number: Any, path: Place) -> None:
        """Refuse what a later version wrote, or one that was never released.

        Raises:
            ArtifactError: with both numbers.
        """
        if number not in range(self.first, self.number + 1):
            known = " to ".join(map(str, sorted({self.first, self.number})))
            raise ArtifactError(
                f"{path} has format {number} of {self.what}, but this version of rayflow reads {known}. A newer "
                "version or a pre-release version wrote it: use that version."
            )
