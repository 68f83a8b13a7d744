"""The hashes by which a refresh knows a deleted row again, also after an edit of its template or system message."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from urllib.parse import quote, unquote

from rayflow.core.ids import prompt_id
from rayflow.core.rows import Prompt
from rayflow.sources.dedup import normalized
from rayflow.sources.prompt_template import cell


def text_key(row: Prompt) -> str:
    """The same for a prompt in any case and spacing."""
    return _key(row.text)


def keys_of(row: Prompt, wanted: str) -> list[str]:
    """What `deleted.txt` keeps of a row that was found by the text `wanted`: its prompt, its question and its cells."""
    keys, question, cells = [text_key(row)], normalized(row.question), _cells(row)
    # With the customer's data in another message, the question may be one that every row has.
    if len(row.messages) > 1 and normalized(wanted) not in question:
        return keys
    names = sorted(
        name for name, text in cells.items() if text in question and text != normalized(row.target or "")
    )
    keys.append(f"{_key(question)}:")
    if names and len(row.messages) <= 2:
        keys.append(f"{_cells_key(cells, names)}:{','.join(quote(name, safe='') for name in names)}")
    return keys


class DeletedRows:
    """The rows that these lines of `deleted.txt` stand for: `HASH`, `HASH:` of a question, or `HASH:COLUMNS`."""

    def __init__(self, keys: Collection[str]) -> None:
        self._keys = set(keys)
        self._columns = {key.partition(":")[2] for key in keys if ":" in key}

    def __contains__(self, row: Prompt) -> bool:
        if not self._columns:
            return bool(self._keys) and text_key(row) in self._keys
        cells = _cells(row)
        # A column that was the whole prompt is a cell once there is a template, and the reverse.
        keys = {text_key(row), *(f"{_key(text)}:" for text in (row.question, *cells.values()))}
        for names in filter(None, self._columns):
            keys.add(f"{_cells_key(cells, map(unquote, names.split(',')))}:{names}")
            keys.add(f"{_key(row.question)}:{names}")
        return not self._keys.isdisjoint(keys)


def _key(text: str) -> str:
    return prompt_id(normalized(text), ())


def _cells(row: Prompt) -> dict[str, str]:
    texts = ((name, normalized(cell("", {"": value}))) for name, value in row.columns.items())
    return {name: text for name, text in texts if text}


def _cells_key(cells: dict[str, str], names: Iterable[str]) -> str:
    return _key("\x00".join(cells.get(name, "") for name in names))
