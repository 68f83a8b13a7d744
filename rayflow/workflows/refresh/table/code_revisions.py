"""Which revision of the user's code makes a table's rows.

`code.json` lists, for each part of the recipe, the digests that refreshes have seen, the newest last. Each has a
revision number, which is part of the recipe. The first is 0 and leaves the recipe as it is, so rows that were
written without a digest stay valid.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from rayflow.errors import ArtifactError
from rayflow.pipeline.user_code.changes import IGNORE_ADVICE, Changes, CurrentCode, changes_in_words
from rayflow.pipeline.user_code.digests import changed_modules
from rayflow.storage.artifact import fingerprint
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place

Settings = dict[str, dict[str, Any]]
"""What each part of the recipe is made of (see `recipe.settings_of`)."""

_FILE = "code.json"
_CONSEQUENCES = {
    "sampling": "Its rows are sampled again.",
    "reward": "Its rows are scored again, from the stored responses.",
    "selection": "Its rows are scored, selected and paired again, from the stored responses.",
}


@dataclass(frozen=True)
class CodeRevisions:
    """Today's code beside what a table's refreshes have seen.

    Attributes:
        history: the content of `code.json`, with today's code.
        settings: today's, with the revision in each part whose code has ever changed.
        changes: by part, what has changed since the last refresh.
    """

    root: Place
    on_code_change: str
    history: dict[str, list[dict[str, Any]]]
    settings: Settings
    changes: dict[str, Changes]

    @classmethod
    def of(cls, root: Place, settings: Settings, on_code_change: str) -> CodeRevisions:
        """Compare; nothing is written."""
        path, code = root / _FILE, CurrentCode(on_code_change)
        history: dict[str, Any] = read_json(path) if path.is_file() else {}
        revised, changes = dict(settings), {}
        for part in _CONSEQUENCES:
            if not (digests := code.of(settings[part])):
                continue
            seen = history.setdefault(f"{part}-{fingerprint(settings[part])}", [])
            revision = seen[-1]["revision"] if seen else 0
            if seen and (found := changed_modules(seen[-1]["code"], digests)):
                changes[part] = found
                if on_code_change != "ignore":
                    # An edit that was undone has its earlier revision, so the promoted rows come back.
                    same = (e["revision"] for e in reversed(seen) if not changed_modules(e["code"], digests))
                    revision = next(same, max(each["revision"] for each in seen) + 1)
            elif seen:
                # An entry that lacks one of today's modules would match every later edit of that module.
                seen.pop()
            entry = {"revision": revision, "code": digests}
            seen[:] = [*(each for each in seen if each != entry), entry]
            if revision:
                revised[part] = {**settings[part], "code_revision": revision}
        return cls(root, on_code_change, history, revised, changes)

    @property
    def was_edited(self) -> bool:
        """Whether the table may have rows of another revision than today's."""
        return any(each["revision"] for seen in self.history.values() for each in seen)

    @property
    def summary(self) -> str:
        """A sentence on what has changed; "" if nothing has."""
        return f"{changes_in_words(self.changes.values())} since the last refresh." if self.changes else ""

    def checked(self) -> str:
        """What to tell the user before the refresh goes on; "" if nothing has changed.

        Raises:
            ArtifactError: the code has changed, and the refresh is to stop.
        """
        if not self.changes:
            return ""
        if self.on_code_change == "ignore":
            return f"{self.summary} Its rows are kept (on_code_change: ignore)."
        if self.on_code_change == "stop":
            raise ArtifactError(
                f"{self.summary} Nothing was computed, so old and new rows are not mixed. To recompute its "
                f"rows, run with --set on_code_change=recompute. {IGNORE_ADVICE}"
            )
        return f"{self.summary} {_CONSEQUENCES[next(iter(self.changes))]}"

    def store(self) -> None:
        """Call while the lock is held."""
        if self.history:
            write_json(self.root / _FILE, self.history)
