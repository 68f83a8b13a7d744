"""Prompts that say the same as an earlier one: dropped, with the reason and what they repeat.

Row in: `Prompt`. Out: None to keep it, or a `Failure`. Near-duplicates are found by locality-sensitive hashing of
MinHash signatures and then confirmed by the exact Jaccard similarity of their shingles, so that no prompt is dropped
for a chance collision. Shingles and bands are in a scratch database on disk: memory does not grow with the prompts.

Source: Broder, On the resemblance and containment of documents (1997); Leskovec, Rajaraman and Ullman, Mining of
Massive Datasets, section 3.4 (bands).
"""

from __future__ import annotations

import hashlib
import re
import sqlite3
import tempfile
import unicodedata
from array import array
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any, Literal

import numpy as np
from pydantic import Field

from rayflow.core.options import Options
from rayflow.core.rows import Failure, Prompt
from rayflow.errors import MissingPackageError

REPEATED, SAME, NEAR = "duplicate prompt", "duplicate after normalisation", "near-duplicate prompt"
MAX_CANDIDATES = 64
"""Earlier prompts compared with a new one, those first that share most bands."""
_RECALL = (0.1, 0.9)
"""Weights of false finds, which the exact comparison removes, and of misses: at a threshold of 0.8, 87% of the prompts
that are just so alike are found, and 97% of those at 0.85."""


class NearOptions(Options):
    """Near-duplicate detection for prompts, with MinHash.

    Attributes:
        threshold: the later of two prompts is dropped if the Jaccard similarity of their shingles (n-grams) is at
            least this.
        unit: build shingles from words, or from characters for languages without spaces between words.
        size: words or characters per shingle.
        num_permutations: length of the MinHash signatures. More permutations find more of the pairs near the
            threshold.
    """

    threshold: float = Field(default=0.8, gt=0, le=1)
    unit: Literal["word", "character"] = "word"
    size: int = Field(default=3, gt=0)
    num_permutations: int = Field(default=128, ge=16)


class DedupOptions(Options):
    """Deduplication of prompts. Exact duplicates are always dropped.

    Attributes:
        normalize: also treat prompts as duplicates if they differ only in case, whitespace or Unicode
            normalization.
        near: near-duplicate detection; null keeps near-duplicates.
    """

    normalize: bool = True
    near: NearOptions | None = NearOptions()


class DuplicateKeys:
    """Gives a prompt some 64-bit numbers. `Deduplicator` drops a prompt only for one that shares a number with it.

    `boilerplate` has the texts of a prompt template, which make no two prompts near-duplicates.
    """

    def __init__(self, options: DedupOptions, boilerplate: Sequence[str] = ()) -> None:
        self._boilerplate = [text for text in boilerplate if text.strip()]
        self.near = None if options.near is None else _near_index(options.near)

    def __call__(self, prompt: Prompt) -> list[int]:
        text, salt = self.compared(prompt)
        shingles = self.near and self.near.shingles(text)
        return [exact_key(prompt), *(self.near.bands(shingles, salt) if self.near and shingles else ())]

    def identity(self) -> dict[str, Any]:
        """What the keys depend on. An example's keys cover the settings and the MinHash library's version."""
        example = Prompt(prompt_id="", prompt=" ".join(map(str, range(1000))), messages=(), target=None)
        return {"boilerplate": self._boilerplate, "example": self(example)}

    def compared(self, prompt: Prompt) -> tuple[str, int]:
        """The text to compare, and a hash of its context. Only prompts with the same context are compared.

        A system message, a list of tools or few-shot turns would outweigh the question.
        """
        context = [normalized(turn["content"]) for turn in prompt.messages[:-1]]
        text = replace(prompt, messages=prompt.messages[-1:]).text
        for fixed in self._boilerplate:
            text = text.replace(fixed, " ", 1)
        return normalized(text), _number(repr(context).encode())


def exact_key(prompt: Prompt) -> int:
    """The same for prompts that differ only in case, whitespace or Unicode normalization."""
    return _number(normalized(prompt.text).encode())


class Deduplicator:
    """Keeps the first of prompts that say the same. A context manager: its scratch space goes with it.

    The arguments are those of `DuplicateKeys`.
    """

    def __init__(self, options: DedupOptions, boilerplate: Sequence[str] = ()) -> None:
        keys = DuplicateKeys(options, boilerplate)
        self._options, self._near, self._compared = options, keys.near, keys.compared
        self._folder = tempfile.TemporaryDirectory(prefix="rayflow-dedup-")
        self._scratch = sqlite3.connect(Path(self._folder.name) / "scratch.sqlite", isolation_level=None)
        # Lost with the process anyway: no journal, no waiting for the disk, one transaction that never ends.
        for setting in ("journal_mode=OFF", "synchronous=OFF", "cache_size=-65536"):
            self._scratch.execute(f"PRAGMA {setting}")
        self._scratch.execute("CREATE TABLE seen (hash BLOB PRIMARY KEY, id TEXT) WITHOUT ROWID")
        self._scratch.execute("CREATE TABLE texts (number INTEGER PRIMARY KEY, id TEXT, shingles BLOB)")
        self._scratch.execute("CREATE TABLE waiting (id TEXT, text TEXT, salt INTEGER)")
        self._scratch.execute("CREATE TABLE bands (band INTEGER, number INTEGER)")
        self._scratch.execute("CREATE INDEX by_band ON bands (band, number)")
        self._scratch.execute("BEGIN")
        self._count = 0
        self._has_waiting = False
        self._expected: set[str] | None = None

    def __enter__(self) -> Deduplicator:
        return self

    def __exit__(self, *_: object) -> None:
        self._scratch.close()
        self._folder.cleanup()

    def expect(self, prompts: Iterable[Prompt]) -> None:
        """Name all prompts that are still to be checked, apart from stored ones.

        A stored prompt that has too few of their shingles to resemble any of them then needs no signature.
        """
        if self._near is not None:
            self._expected = set().union(*(self._near.shingles(self._compared(each)[0]) for each in prompts))

    def check(self, prompt: Prompt, is_stored: bool = False) -> Failure | None:
        """Why a prompt is to be dropped; None keeps it, and later ones are compared with it.

        A stored prompt is never a near-duplicate: under an earlier template, all stored prompts resemble each other.
        """
        text = normalized(prompt.text) if self._options.normalize else prompt.prompt_id
        digest = hashlib.sha256(text.encode()).digest()
        found = self._scratch.execute("SELECT id FROM seen WHERE hash = ?", (digest,)).fetchone()
        if found is not None:
            reason = REPEATED if found[0] == prompt.prompt_id else SAME
            return Failure(prompt_id=prompt.prompt_id, reason=reason, detail=f"duplicates {found[0]}")
        if self._near is not None:
            near = self._add_unless_near(self._near, prompt, is_stored)
            if near is not None:
                return near
        self._scratch.execute("INSERT INTO seen VALUES (?, ?)", (digest, prompt.prompt_id))
        return None

    def _add_unless_near(self, index: NearIndex, prompt: Prompt, is_stored: bool) -> Failure | None:
        text, salt = self._compared(prompt)
        if is_stored:
            self._scratch.execute("INSERT INTO waiting VALUES (?, ?, ?)", (prompt.prompt_id, text, salt))
            self._has_waiting = True
            return None
        if self._has_waiting:
            self._add_waiting(index)
        shingles = index.shingles(text)
        if not shingles:  # punctuation only: it resembles nothing
            return None
        bands, hashes = index.bands(shingles, salt), _hashes(shingles)
        candidates = self._candidates(bands)
        similarities = _similarities(hashes, [other for _, other in candidates])
        for (other_id, _), similarity in zip(candidates, similarities, strict=True):
            if similarity >= index.threshold:
                detail = f"{similarity:.0%} like {other_id}"
                return Failure(prompt_id=prompt.prompt_id, reason=NEAR, detail=detail)
        self._add(prompt.prompt_id, hashes, bands)
        return None

    def _add_waiting(self, index: NearIndex) -> None:
        """Stored prompts get their signatures when the first new prompt comes."""
        for name, text, salt in self._scratch.execute("SELECT id, text, salt FROM waiting ORDER BY rowid"):
            shingles = index.shingles(text)
            shared = shingles if self._expected is None else shingles & self._expected
            if shingles and len(shared) / len(shingles) >= index.threshold:
                self._add(name, _hashes(shingles), index.bands(shingles, salt))
        self._scratch.execute("DELETE FROM waiting")
        self._has_waiting = False

    def _add(self, name: str, hashes: np.ndarray, bands: list[int]) -> None:
        self._count += 1
        self._scratch.execute("INSERT INTO texts VALUES (?, ?, ?)", (self._count, name, hashes.tobytes()))
        self._scratch.executemany("INSERT INTO bands VALUES (?, ?)", [(band, self._count) for band in bands])

    def _candidates(self, bands: list[int]) -> list[tuple[str, bytes]]:
        marks = ",".join("?" * len(bands))
        return self._scratch.execute(
            f"SELECT id, shingles FROM (SELECT number, COUNT(*) AS shared FROM bands WHERE band IN ({marks}) "
            f"GROUP BY number ORDER BY shared DESC, number LIMIT {MAX_CANDIDATES}) JOIN texts USING (number) "
            "ORDER BY shared DESC, number",
            bands,
        ).fetchall()


def _hashes(shingles: set[str]) -> np.ndarray:
    """[s] int64, sorted. Python's own hash will do, since they do not outlive the process."""
    return np.sort(np.fromiter(map(hash, shingles), np.int64, len(shingles)))


def _similarities(hashes: np.ndarray, others: Sequence[bytes]) -> list[float]:
    """The Jaccard similarity of one text's `_hashes` to those of each other text."""
    if not others:
        return []
    joined, sizes = np.frombuffer(b"".join(others), np.int64), np.array(list(map(len, others))) // 8
    is_shared = hashes.take(np.searchsorted(hashes, joined), mode="clip") == joined
    shared = np.add.reduceat(is_shared, np.cumsum(sizes) - sizes, dtype=np.int64)
    return (shared / (len(hashes) + sizes - shared)).tolist()


class NearIndex:
    """Signatures and their bands for one choice of threshold and shingles."""

    def __init__(self, options: NearOptions) -> None:
        try:
            from datasketch import MinHash, MinHashLSH
        except ImportError:
            raise MissingPackageError.of("datasketch", "Removing near-duplicate prompts", "refresh") from None
        self.threshold = options.threshold
        self._options = options
        # The library's best cut of a signature into bands for this threshold.
        plan = MinHashLSH(threshold=options.threshold, num_perm=options.num_permutations, weights=_RECALL)
        self._num_bands, self._rows = plan.b, plan.r
        self._empty: Any = MinHash(num_perm=options.num_permutations, seed=1)

    def shingles(self, text: str) -> set[str]:
        """The runs of words or characters of a normalised text; a short text is one run."""
        word = self._options.unit == "word"
        parts = re.findall(r"\w+", text) if word else list(text)
        runs = zip(*(parts[i:] for i in range(min(self._options.size, len(parts)))), strict=False)
        return set(map((" " if word else "").join, runs))

    def bands(self, shingles: set[str], salt: int = 0) -> list[int]:
        """One signed 64-bit number per band: two texts that share one are compared, if their `salt` is the same."""
        sketch = self._empty.copy()
        sketch.update_batch([shingle.encode() for shingle in sorted(shingles)])
        used = np.ascontiguousarray(sketch.hashvalues[: self._num_bands * self._rows], dtype="<u8")
        rows = used.reshape(self._num_bands, self._rows)
        return [_number(b"%d:" % band + row.tobytes()) ^ salt for band, row in enumerate(rows)]


_near_index = cache(NearIndex)


def _number(data: bytes) -> int:
    return int.from_bytes(hashlib.blake2b(data, digest_size=8).digest(), "little", signed=True)


def normalized(text: str) -> str:
    """Case, Unicode form and white space evened out."""
    text = unicodedata.normalize("NFKC", text).casefold()
    # Of all white space, only the blank is printable. Most lines need no split.
    if text.isprintable() and "  " not in text:
        return text.strip()
    return " ".join(text.split())


_EMPTY = 0


class IdSet:
    """A set of names of 16 hexadecimal digits (see `ids.prompt_id`), to which is added only.

    A table of twice as many places as names, at least: a name is in the first free place from its own number on.
    """

    def __init__(self) -> None:
        self._table = array("Q", [_EMPTY]) * 1024
        self._length = 0
        self._has_zero = False  # the number of an empty place

    def __len__(self) -> int:
        return self._length + self._has_zero

    def __contains__(self, name: str) -> bool:
        number = int(name, 16)
        return self._has_zero if number == _EMPTY else self._table[self._place(number)] == number

    def add(self, name: str) -> bool:
        """Put a name into the set. Returns whether it is new."""
        number = int(name, 16)
        if number == _EMPTY:
            is_new, self._has_zero = not self._has_zero, True
            return is_new
        place = self._place(number)
        if self._table[place] == number:
            return False
        self._table[place] = number
        self._length += 1
        if 2 * self._length > len(self._table):
            self._grow()
        return True

    def _place(self, number: int) -> int:
        """Where a number stands, or would stand."""
        table, last = self._table, len(self._table) - 1  # the length is a power of two
        place = number & last
        while table[place] not in (number, _EMPTY):
            place = (place + 1) & last
        return place

    def _grow(self) -> None:
        before = self._table
        self._table = array("Q", [_EMPTY]) * (2 * len(before))
        for number in before:
            if number != _EMPTY:
                self._table[self._place(number)] = number
