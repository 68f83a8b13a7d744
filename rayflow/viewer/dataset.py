"""What the viewer pages through: prompts in shards, with what other files add to them."""

from __future__ import annotations

import contextlib
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.core.outcomes import RIGHT_REWARD
from rayflow.core.rows import Failure
from rayflow.storage.artifact import HASHED_BYTES
from rayflow.storage.paths import Place

PROMPTS, SOURCES, SELECT, PAIR, VERDICT, JUDGE = "prompts", "sources", "select", "pair", "verdict", "judge"
"""Roles of files. `SOURCES` holds the responses of single models until they are merged."""
CANDIDATES, BEFORE, AFTER = "candidates", "before", "after"
"""Sides. Each is the role of its responses, and `scores_of` gives the role of their rewards."""

Columns = dict[str, Any]
StoredRow = dict[str, list[tuple[str, Columns]]]
"""One prompt: by role, the subject (see `Role`) and the columns of each stage that has a row for it.

Later stages take precedence.
"""


def scores_of(side: str) -> str:
    """The role of a side's rewards."""
    return f"{side}-scores"


def other_scores_of(side: str) -> str:
    """The role of the further rewards by which an evaluation scores a side."""
    return f"{side}-other-scores"


class Position(NamedTuple):
    """The place of a prompt. Rows that were refused while reading follow the prompts of their shard."""

    shard: int
    row: int

    def __str__(self) -> str:
        return f"{self.shard}.{self.row}"


class StageFailure(NamedTuple):
    """A failure with its stage; `refused` is the position of a row that never became a prompt."""

    stage: str
    failure: Failure
    refused: Position | None = None


@dataclass(frozen=True)
class DataFile:
    """A Parquet file and its size in bytes; 0 where the size is not known."""

    place: Place
    size: int = 0

    @contextlib.contextmanager
    def open(self) -> Iterator[pq.ParquetFile]:
        """Of a large file in a bucket, only what is read is fetched."""
        is_small = not isinstance(self.place, Path) and 0 < self.size <= HASHED_BYTES
        with (
            pa.BufferReader(self.place.read_bytes()) if is_small else self.place.open("rb") as source,
            pq.ParquetFile(source, page_checksum_verification=True) as file,
        ):
            yield file


class Dataset(ABC):
    """One tab of a page.

    Attributes:
        root: the directory that holds all its files.
        key: its name in URLs.
        title: its name on the page.
        roles: those for which it has files.
        sides: the label of each side.
        num_shards: some of them may not be stored yet.
        num_prompts: None while it is not known.
        right_reward: the lowest reward of a right response.
        attempt: of a table's version, the attempt that added its new rows.
        has_episodes: whether it is known that its responses were sampled with tools.
    """

    root: Place
    key: str
    title: str
    roles: Collection[str]
    sides: dict[str, str]
    num_shards: int
    num_prompts: int | None
    right_reward: float = RIGHT_REWARD
    attempt: str | None = None
    has_episodes: bool = False

    @abstractmethod
    def size_of(self, shard: int) -> int:
        """Prompts in a shard; 0 if it is not stored yet."""

    @abstractmethod
    def number_of(self, position: Position) -> int:
        """The number of a prompt, from 1."""

    @abstractmethod
    def position_of(self, number: int) -> Position:
        """Where the prompt with this number is, or would be."""

    @abstractmethod
    def files(self, role: str, shard: int) -> list[DataFile]:
        """The stored files of a shard; later ones take precedence."""

    @abstractmethod
    def rows(self, shard: int, places: Sequence[int], problems: list[str]) -> list[StoredRow]:
        """These rows of a shard. A damaged file that only adds columns is skipped and noted in `problems`."""

    def failures(self, shard: int) -> list[StageFailure]:
        """The rows of a shard that failed or were dropped."""
        return []

    def baseline_with(self, prompt_id: str) -> int | None:
        """Of a table, the version that this one was compared with, if it can be read and has the prompt."""
        return None

    def further_sources(self) -> set[str]:
        """The sources of a sample of the prompts."""
        return set()

    def component_names(self, side: str) -> list[str]:
        """The names of the parts of a side's reward, as far as they are known."""
        return []

    def headline(self) -> list[tuple[str, str]]:
        """Results that are stored with the dataset: (name, value)."""
        return []
