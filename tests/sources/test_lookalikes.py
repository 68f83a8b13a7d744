"""The filter of stored prompts, against the shingles that deduplication compares."""

import random

import pytest

from rayflow.sources.dedup import DedupOptions, NearIndex, NearOptions, normalized
from rayflow.sources.lookalikes import Lookalikes

PIECES = [
    "ab",
    "Ba",
    "straße",
    "STRASSE",
    "ﬁn",
    "fin",
    "猫",
    "x_1",
    "é",
    "e\u0301",
    "🙂",
    "?!",
    "a-b",
    "\n",
    "\x1c",
]


@pytest.mark.parametrize(("unit", "size"), [("word", 1), ("word", 3), ("character", 5)])
def test_every_similar_prompt_is_found_and_few_others(unit, size):
    rng, near = random.Random(0), NearOptions(unit=unit, size=size)
    texts = [" ".join(rng.choices(PIECES, k=rng.randrange(12))) for _ in range(600)]
    new = [f"Say: {text.upper()}" for text in texts[: 2 if size == 1 else 20]]
    lookalikes, index = Lookalikes(DedupOptions(normalize=False, near=near), ["Say:"]), NearIndex(near)
    for part in (new[:1], new[1:]):
        lookalikes.add(part, part)
    known = set().union(*(index.shingles(normalized(text[4:])) for text in new))
    own = [index.shingles(normalized(text)) for text in texts]
    shares = [len(each & known) / max(1, len(each)) for each in own]
    found = lookalikes.find(texts, texts)
    assert sum(share >= 0.8 for share in shares) >= 2
    assert all(is_found for is_found, share in zip(found, shares, strict=True) if share >= 0.8)
    assert not any(is_found for is_found, share in zip(found, shares, strict=True) if share < 0.4)


def test_a_prompt_in_other_case_and_spacing_is_found_without_near_duplicates():
    lookalikes, texts = Lookalikes(DedupOptions(near=None)), ["how  are you?", "How are they?"]
    lookalikes.add(["How are you?"], ["How are you?"])
    assert lookalikes.find(texts, texts).tolist() == [True, False]
