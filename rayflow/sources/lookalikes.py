"""The stored prompts that new prompts may duplicate, found with array operations. `Deduplicator` need see no other."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence

import numpy as np

from rayflow.core.draws import GOLDEN, bits
from rayflow.sources.dedup import DedupOptions, NearOptions, normalized

_WORD = re.compile(r"\w")
_IS_ASCII_WORD = np.array([bool(_WORD.match(chr(point))) for point in range(128)])


class Lookalikes:
    """Takes the new prompts, and then answers for batches of stored prompts.

    A prompt is given as two strings: `Prompt.text`, and the same for its last turn alone.

    Args:
        boilerplate: see `Deduplicator`.
    """

    def __init__(self, options: DedupOptions, boilerplate: Sequence[str] = ()) -> None:
        self._options, self._boilerplate = options, [text for text in boilerplate if text.strip()]
        self._texts: set[int] = set()
        self._added: list[np.ndarray] = []
        self._shingles = np.empty(0, np.uint64)

    def add(self, texts: Sequence[str], last_turns: Sequence[str]) -> None:
        """Take some new prompts."""
        if self._options.normalize:
            self._texts.update(hash(normalized(text)) for text in texts)
        if (near := self._options.near) is not None and texts:
            self._added.append(np.unique(self._shingles_of(last_turns, near)[0]))

    def find(self, texts: Sequence[str], last_turns: Sequence[str]) -> np.ndarray:
        """[n] bool, true for each stored prompt that a new prompt duplicates or resembles, and for a few more."""
        found = np.zeros(len(texts), bool)
        if self._texts:
            found |= np.fromiter((hash(normalized(text)) in self._texts for text in texts), bool, len(texts))
        if self._added:
            self._shingles, self._added = np.unique(np.concatenate([self._shingles, *self._added])), []
        if (near := self._options.near) is not None and self._shingles.size and texts:
            hashes, owners = self._shingles_of(last_turns, near)
            order = np.argsort(hashes)  # a search for sorted values stays in the cache
            is_shared = np.empty(len(hashes), bool)
            places = np.searchsorted(self._shingles, hashes[order])
            is_shared[order] = self._shingles.take(places, mode="clip") == hashes[order]
            # Two texts are at most as similar as this fraction of one text's distinct shingles. A repeated shingle that
            # is shared only raises the fraction, and one that is not shared counts once.
            _, first = np.unique(hashes[~is_shared] + owners[~is_shared].astype(np.uint64), return_index=True)
            shared = np.bincount(owners[is_shared], minlength=len(texts))
            others = np.bincount(owners[~is_shared][first], minlength=len(texts))
            found |= shared / np.maximum(shared + others, 1) >= near.threshold
        return found

    def _shingles_of(self, texts: Sequence[str], near: NearOptions) -> tuple[np.ndarray, np.ndarray]:
        """A hash of each shingle of `NearIndex.shingles`, with repetitions, and the index of its text."""
        for fixed in self._boilerplate:
            texts = [text.replace(fixed, " ", 1) for text in texts]
        if near.unit == "word":  # spacing does not change words
            texts = [unicodedata.normalize("NFKC", text).casefold() for text in texts]
        else:
            texts = list(map(normalized, texts))
        points = np.frombuffer("\n".join(texts).encode("utf-32-le", "surrogatepass"), np.uint32)
        if near.unit == "word":
            parts, starts = _words(points)
        else:
            starts = np.flatnonzero(points != ord("\n"))
            parts = points[starts].astype(np.uint64)
        ends = np.searchsorted(starts, np.cumsum(np.fromiter(map(len, texts), np.int64, len(texts)) + 1))
        sizes = np.diff(ends, prepend=0)
        owners = np.repeat(np.arange(len(texts)), sizes)
        left = ends[owners] - np.arange(len(parts))
        parts, hashes = bits(parts, 1)[:, 0], np.zeros(len(parts), np.uint64)
        for offset in range(near.size):
            hashes *= GOLDEN
            hashes += np.roll(parts, -offset) * (left > offset)
        is_start = left >= np.minimum(sizes, near.size)[owners]
        return hashes[is_start], owners[is_start]


def _words(points: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """A hash of each run of word characters among these code points, and where the run starts."""
    is_word, is_wide = _IS_ASCII_WORD.take(points, mode="clip"), points > 127
    if is_wide.any():
        wide = np.flatnonzero(np.bincount(points[is_wide]))
        table = np.zeros(wide[-1] + 1, bool)
        table[wide] = [bool(_WORD.match(chr(point))) for point in wide.tolist()]
        is_word[is_wide] = table[points[is_wide]]
    edges = np.flatnonzero(np.diff(is_word, prepend=False, append=False))
    starts, lengths = edges[::2], edges[1::2] - edges[::2]
    if not len(starts):
        return np.empty(0, np.uint64), starts
    firsts = np.cumsum(lengths) - lengths
    places = np.arange(lengths.sum()) - np.repeat(firsts, lengths)
    weights = bits(np.zeros(1, np.uint64), lengths.max())[0]
    return np.add.reduceat(points[is_word] * weights[places], firsts), starts
