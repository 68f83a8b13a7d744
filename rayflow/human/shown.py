"""The texts that an export has shown to raters, to which a rating that comes back with its texts is matched.

Ratings of other texts are skipped and counted. The import fails if no rating matches.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any

from rayflow.errors import ArtifactError
from rayflow.human.tasks import RATERS, TABLE
from rayflow.sources.files.readers import values_of
from rayflow.storage.paths import Place, local

_READ_AS_EMPTY = frozenset(("none", "null", "nan", "na", "n/a"))
"""Label Studio reads an uploaded table with pandas, which takes these cells for missing values."""


class ShownTasks:
    """The tasks in an export's `tasks.csv`, which is read on first use."""

    def __init__(self, folder: Place) -> None:
        self.path = folder / RATERS / TABLE

    def find(self, cells: Iterable[Any], responses: Sequence[Any]) -> tuple[str | None, Sequence[int]]:
        """The task that has these responses and one of the cells as its prompt.

        Returns:
            Its name, or None. Then the place in `responses` of each of its responses, which may be in another order.
        """
        texts = [_comparable(each) for each in responses]
        for cell in cells:
            if name := self._names.get((_comparable(cell), *sorted(texts))):
                own = self._texts[name][1:]
                # Both sorts are stable, so equal responses keep their order.
                places = dict(zip(_order(own), _order(texts), strict=True))
                return name, [places[index] for index in range(len(own))]
        return None, range(len(texts))

    def is_task(self, name: Any, texts: Sequence[Any]) -> bool:
        """Whether the task of this name has this prompt and these responses, in this order."""
        return self._texts.get(name) == [_comparable(each) for each in texts]

    @cached_property
    def _texts(self) -> dict[str, list[str]]:
        if not self.path.is_file():
            raise ArtifactError(f"{self.path} is missing. Put it back: ratings are matched with its texts.")
        return {
            row["task_id"]: [
                _comparable(row[name]) for name in row if name.startswith(("prompt", "response_"))
            ]
            for _, row in values_of(local(self.path))
        }

    @cached_property
    def _names(self) -> dict[tuple[str, ...], str]:
        return {(prompt, *sorted(responses)): name for name, (prompt, *responses) in self._texts.items()}


def _order(texts: Sequence[str]) -> list[int]:
    return sorted(range(len(texts)), key=texts.__getitem__)


def _comparable(cell: Any) -> str:
    """A text without what a spreadsheet or a tool changes: white space, our apostrophe, and the form of a value."""
    text = " ".join(unicodedata.normalize("NFC", str(cell)).lstrip("'").split())
    if text.lower() in _READ_AS_EMPTY:
        return ""
    try:
        return repr(float(text))
    except ValueError:
        return text.lower() if text.lower() in ("true", "false") else text
