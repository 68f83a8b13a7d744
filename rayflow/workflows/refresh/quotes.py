"""Text of deleted rows outside the rows: in an error, in a sentence on a label, or among a report's examples.

The history, the verdicts and the model cards lose each sentence that quotes the text, or a value that only these rows
have. The errors of all failed nights are erased, because an error may quote any part of a row. Each training's summary
keeps only its main figures. A text is erased even if no row has it any more, but `--column` needs a stored row.
"""

from __future__ import annotations

import html
import json
import re
from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Any

from rayflow.report.page import replace_file
from rayflow.sources.dedup import normalized
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.folder import RefreshFolder

ERASED_TEXT = "Erased, because it may have quoted a deleted row."
_JSON_STRING = re.compile(r'("(?:[^"\\\n]|\\.)*")(:?)')
_CARDS = ("*-train/model/README.md", "model/README.md")
_RECORDS_OF_RUN = ("verdict.json", "rounds.json", "*-train/manifest.json")
_SENTENCES = frozenset(
    {"reasons", "warnings", "rolled_back", "clear_loss", "harm", "untrained", "text"}
    | {"broken", "faults", "evidence", "losses", "limit_warnings", "label_warnings"}
)
"""The keys under which records hold text for people. Nothing else changes, since a path or a status may match."""


@dataclass(frozen=True)
class Quotes:
    """What must not stay, normalized.

    Attributes:
        text: the text that the user has named, also inside a word; "" if that is the value of a column.
        values: the messages, targets and cells that only deleted rows have.
    """

    text: str = ""
    values: Collection[str] = ()

    def are_in(self, sentence: str) -> bool:
        sentence = normalized(sentence)
        if self.text and self.text in sentence:
            return True
        contained = (value for value in self.values if value in sentence)
        return any(re.search(rf"(?<!\w){re.escape(value)}(?!\w)", sentence) for value in contained)

    def are_in_file(self, path: Place) -> bool:
        """Of a page, or a file of JSON or JSON lines."""
        content = path.read_text(encoding="utf-8")
        if path.suffix == ".html":
            return self.are_in(html.unescape(re.sub(r"(?s)<style>.*?</style>|<[^>]*>", " ", content)))
        return any(
            self.are_in(json.loads(text)) for text, is_key in _JSON_STRING.findall(content) if not is_key
        )

    def are_in_history(self, folder: RefreshFolder) -> bool:
        nights = (entry for entry in history.entries(folder) if entry.action == "refresh")
        return any(self.are_in(text) for night in nights for text in (*night.reasons, *night.warnings))

    def erase(self, folder: RefreshFolder, runs: Collection[Place]) -> None:
        """From what outlives a deletion: the history, and the verdicts and model cards of these training runs."""
        # An error may quote any fragment of a row, which no search would recognize.
        for entry in history.entries(folder):
            if entry.status == "failed" and entry.action == "refresh":
                history.store(folder, replace(entry, reasons=(ERASED_TEXT,)))
        records = [*folder.history.glob("*.json"), *folder.models.glob("*.json")]
        for run in runs:
            records += [each for pattern in _RECORDS_OF_RUN for each in run.glob(pattern)]
        for path in records:
            if (erased := self._without(stored := read_json(path))) != stored:
                write_json(path, erased)
        for card in (each for run in runs for pattern in _CARDS for each in run.glob(pattern)):
            lines = card.read_text(encoding="utf-8").split("\n")
            if any(map(self.are_in, lines)):
                replace_file(card, "\n".join(line for line in lines if not self.are_in(line)))

    def _without(self, value: Any, is_sentence: bool = False) -> Any:
        if isinstance(value, dict):
            return {key: self._without(each, is_sentence or key in _SENTENCES) for key, each in value.items()}
        if isinstance(value, list):
            return [self._without(each, is_sentence) for each in value]
        return ERASED_TEXT if is_sentence and isinstance(value, str) and self.are_in(value) else value
