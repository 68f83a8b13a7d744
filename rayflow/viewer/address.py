"""The state of a page, all of which is in its URL."""

from __future__ import annotations

import re
from dataclasses import dataclass, fields, replace
from typing import Any
from urllib.parse import parse_qs, quote, unquote, urlencode

from rayflow.viewer.dataset import Position
from rayflow.viewer.filters import FILTERS, SCOPES, Selection

PAGE_SIZE, MAX_PAGE_SIZE = 20, 200


class BadAddressError(ValueError):
    """A URL that the viewer does not understand."""


@dataclass(frozen=True)
class Address:
    """A URL. The fields after `path` are its query parameters.

    Attributes:
        path: the directories from the served one to a job's.
        tab: the key of a dataset.
        version: of a table.
        q, scope, show, source: the selection.
        at, before: the cursor of a page that goes forward, or backward.
        n: the number of the first prompt, in the place of `at`.
        limit: prompts on the page.
        batch: shards to search at once, as the request before this one has found out.
        prompt: the id of one prompt to show in full; `at` says where it is expected.
        full: 1 shows the first prompt of the selection in full.
        part: "status" or "report" in the place of the page.
    """

    path: tuple[str, ...] = ()
    tab: str = ""
    version: int | None = None
    q: str = ""
    scope: str = "all"
    show: tuple[str, ...] = ()
    source: str = ""
    at: Position | None = None
    before: Position | None = None
    n: int | None = None
    limit: int = PAGE_SIZE
    batch: int = 1
    prompt: str = ""
    full: int = 0
    part: str = ""

    @classmethod
    def parse(cls, url: str) -> Address:
        """Read the target of a request.

        Raises:
            BadAddressError: what is wrong with it.
        """
        directories, _, query = url.partition("?")
        path = tuple(unquote(name, errors="surrogateescape") for name in directories.split("/") if name)
        if any(name.startswith(".") or "/" in name or "\0" in name for name in path):
            raise BadAddressError("The path must name a run below the served directory.")
        given = parse_qs(query)
        values: dict[str, Any] = {name: given[name][-1] for name in _PARAMETERS if name in given}
        if path[-1:] == ("report.html",):  # as reports link to each other
            path, values["part"] = path[:-1], "report"
        for name in values.keys() & {"at", "before"}:
            if not (match := re.fullmatch(r"([0-9]{1,12})\.([0-9]{1,12})", values[name])):
                raise BadAddressError(f"'{name}' must be SHARD.ROW, such as 12.0.")
            values[name] = Position(int(match[1]), int(match[2]))
        for name in values.keys() & {"version", "n", "limit", "full", "batch"}:
            if not re.fullmatch(r"[0-9]{1,12}", digits := values[name].replace(",", "")) or not int(digits):
                raise BadAddressError(f"'{name}' must be a positive integer.")
            values[name] = min(int(digits), MAX_PAGE_SIZE) if name == "limit" else int(digits)
        for name, known in (("show", FILTERS), ("scope", SCOPES)):
            if unknown := [each for each in given.get(name, ()) if each not in known]:
                raise BadAddressError(f"Unknown {name} '{unknown[0]}'. Known: {', '.join(known)}.")
        return cls(path, **values | {"show": tuple(dict.fromkeys(given.get("show", ())))})

    @property
    def selection(self) -> Selection:
        return Selection(self.q, self.scope, self.show, self.source)

    def __str__(self) -> str:
        changed = ((each.name, vars(self)[each.name], each.default) for each in fields(self)[1:])
        query = [
            (name, each)
            for name, value, default in changed
            if value != default
            for each in (value if name == "show" else (value,))
        ]
        path = "".join(f"{quote(name, safe='', errors='surrogateescape')}/" for name in self.path)
        return f"/{path}{'?' if query else ''}{urlencode(query)}"

    def to(self, **changes: Any) -> Address:
        """The list with the same selection, from its start, with these changes."""
        cursor = {"at": None, "before": None, "n": None, "prompt": "", "full": 0, "batch": 1, "part": ""}
        return replace(self, **cursor | changes)

    def toggled(self, key: str) -> Address:
        """The list with a filter switched on or off."""
        kept = tuple(each for each in self.show if FILTERS[each].group != FILTERS[key].group)
        return self.to(show=kept if key in self.show else (*kept, key))

    def below(self, path: str, **values: Any) -> Address:
        """The first page of a job in this one's directory."""
        return Address((*self.path, *path.split("/")), **values)


_PARAMETERS = [each.name for each in fields(Address)[1:]]
