"""What a job has spent, by stage and source. It outlives resumes and `--force-stage`.

    spend/
      answers/STAGE/PART/WRITER-N.jsonl   paid answers of unfinished shards, each with its usage (see `journal`)
      settled/ID.json                     the usage of a finished shard, whose answers are then deleted
      ledger.json                         the usage of finished stages, whose settled files are then deleted

Usage moves down this list by writer, and is written before its source is deleted. So a kill loses nothing, and a writer
that is found in two places counts once.

Only answered requests count. Tokens are the server's own count, or an estimate if it reports none, and cost uses the
`price` at the time of each request. summary.json has the totals as `spend`.
"""

from __future__ import annotations

import contextlib
import json
import secrets
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from rayflow.endpoints.usage import Usage
from rayflow.errors import ArtifactError
from rayflow.runtime.threads import ahead, for_all
from rayflow.storage.files import write_json, writing
from rayflow.storage.paths import Place, delete, names_in, width_of
from rayflow.storage.versions import Format

DIRECTORY = "spend"
FORMAT = Format("a ledger", 1)

Totals = dict[tuple[str, str], Usage]
"""By stage and source."""


def answers_directory(root: Place, stage: str, part: str) -> Place:
    """Where the paid answers of one shard are."""
    return root / DIRECTORY / "answers" / stage / part


def writer_of(segment: Place) -> str:
    """Names the process that has written a file of answers."""
    return segment.name.partition("-")[0]


def read_segment(segment: Place) -> Iterator[dict[str, Any]]:
    """The records of a file of answers, without a line that a kill has cut off."""
    with contextlib.suppress(FileNotFoundError):
        for line in segment.read_bytes().split(b"\n"):
            with contextlib.suppress(ValueError):
                record = json.loads(line)
                if isinstance(record, dict) and {"stage", "source", "usage"} <= record.keys():
                    yield record


def totals_of(records: Iterable[Mapping[str, Any]]) -> Totals:
    """The sums of records that have a stage, a source and a usage."""
    return merged({(each["stage"], each["source"]): Usage(**each["usage"])} for each in records)


def merged(parts: Iterable[Totals]) -> Totals:
    """The sums of several."""
    found: Totals = defaultdict(Usage)
    for part in parts:
        for key, usage in part.items():
            found[key] += usage
    return dict(found)


def _records(totals: Totals) -> list[dict[str, Any]]:
    return [
        {"stage": stage, "source": source, "usage": vars(usage)} for (stage, source), usage in totals.items()
    ]


def write_settled(root: Place, by_writer: Mapping[str, Totals]) -> None:
    """Keep the usage of writers whose answers are about to be deleted."""
    path = root / DIRECTORY / "settled" / f"{secrets.token_hex(8)}.json"
    with writing(path):
        path.parent.mkdir(parents=True, exist_ok=True)
    writers = {writer: _records(totals) for writer, totals in by_writer.items()}
    write_json(path, {"format": FORMAT.number, "writers": writers})


@dataclass
class _Books:
    """The spend directory as it was read.

    Attributes:
        segments, settled_files: all that there are.
        unsettled, settled: usage by writer; a writer may be in both.
        folded: the usage in ledger.json.
        covered: writers that are in `folded`, and whose files may be left.
    """

    segments: list[Place] = field(default_factory=list)
    settled_files: list[Place] = field(default_factory=list)
    unsettled: dict[str, Totals] = field(default_factory=dict)
    settled: dict[str, Totals] = field(default_factory=dict)
    folded: Totals = field(default_factory=dict)
    covered: set[str] = field(default_factory=set)

    @classmethod
    def of(cls, root: Place) -> _Books:
        """Read in the order in which usage moves, so that a running job's is not missed."""
        books, directory, width = cls(), root / DIRECTORY, width_of(root)
        if not names_in(directory):
            return books
        books.segments = sorted((directory / "answers").glob("*/*/*.jsonl"))
        read = ahead(lambda segment: totals_of(read_segment(segment)), books.segments, width)
        for segment, totals in zip(books.segments, read, strict=True):
            writer = writer_of(segment)
            books.unsettled[writer] = merged([books.unsettled.get(writer, {}), totals])
        books.settled_files = sorted((directory / "settled").glob("*.json"))
        for content in ahead(_read, books.settled_files, width):
            books.settled |= {
                name: totals_of(records) for name, records in content.get("writers", {}).items()
            }
        content = _read(directory / "ledger.json")
        books.folded, books.covered = totals_of(content.get("totals", ())), set(content.get("covered", ()))
        return books

    def totals(self, writers: Iterable[str]) -> Totals:
        """`folded` and what these writers add to it."""
        by_writer = self.unsettled | self.settled
        return merged([self.folded, *(by_writer[name] for name in writers if name not in self.covered)])


def _read(path: Place) -> dict[str, Any]:
    try:
        content = json.loads(path.read_bytes())
    except FileNotFoundError:
        return {}
    except ValueError:
        content = None
    if not isinstance(content, dict):
        raise ArtifactError(
            f"{path} is corrupt, so this job's spending is unknown. Delete the file to resume without its amounts."
        )
    return FORMAT.checked(content, path)


def read_ledger(root: Place) -> Totals:
    """What the job in `root` has spent so far; it may be running.

    Raises:
        ArtifactError: a file of the ledger is damaged.
    """
    books = _Books.of(root)
    return books.totals(books.unsettled | books.settled)


def total(totals: Totals) -> Usage:
    """Over all stages and sources."""
    return sum(totals.values(), Usage())


def fold(root: Place, stages: Collection[str]) -> None:
    """Move settled usage into ledger.json, and discard the stored answers of `stages`, keeping their usage.

    For the holder of the job's lock, while no worker runs.
    """
    books, directory = _Books.of(root), root / DIRECTORY
    discarded = {writer_of(each) for each in books.segments if each.parent.parent.name in stages}
    writers = {*books.settled, *discarded, *(books.covered & books.unsettled.keys())}
    if not writers:
        return
    content = {"totals": _records(books.totals(sorted(writers))), "covered": sorted(writers)}
    write_json(directory / "ledger.json", {"format": FORMAT.number, **content})
    with writing(directory):
        done = [*(each for each in books.segments if writer_of(each) in writers), *books.settled_files]
        for_all(lambda path: path.unlink(missing_ok=True), done, width_of(root))
        for stage in stages:
            delete(directory / "answers" / stage)
    write_json(directory / "ledger.json", {"format": FORMAT.number, **content, "covered": []})
