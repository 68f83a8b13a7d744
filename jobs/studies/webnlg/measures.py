"""Measures of a text that owe nothing to people's ratings. They are rewards too, for second opinions."""

from __future__ import annotations

import re
import unicodedata

from sacrebleu.metrics import CHRF

Triples = list[list[str]]
_SMALL_WORDS = {"the", "of", "and", "in", "a", "0"}
_CHRF = CHRF(word_order=2, lowercase=True)
_BALANCED_CHRF = CHRF(word_order=2, beta=1, lowercase=True)


def chrf(response: str, references: list[str]) -> float:
    """chrF++ against all references."""
    return float(_CHRF.sentence_score(response.strip(), references).score)


def balanced_chrf(response: str, references: list[str]) -> float:
    """The same with precision weighted like recall, so that length earns nothing."""
    return float(_BALANCED_CHRF.sentence_score(response.strip(), references).score)


def all_entities(response: str, triples: Triples, references: list[str]) -> float:
    """1 if the text names every subject and object that some reference spells out."""
    known, words = [set(_words(each)) for each in references], set(_words(response))
    entities = [_entity_words(each) for subject, _, value in triples for each in (subject, value)]
    return float(all(entity <= words for entity in entities if any(entity <= each for each in known)))


def repeats(response: str) -> float:
    """1 if six words in a row occur twice."""
    words = _words(response)
    runs = [tuple(words[start : start + 6]) for start in range(len(words) - 5)]
    return float(len(set(runs)) < len(runs))


def invents(response: str, triples: Triples, references: list[str]) -> float:
    """1 if a number, or a capitalized word within a sentence, is in neither the facts nor a reference."""
    known = set(_words(" ".join([*references, *(part for triple in triples for part in triple)])))
    names = re.findall(r"(?<![.!?] )(?<= )[A-Z]\w+|\d[\d,]*", response.strip())
    return float(not set(_words(" ".join(names))) <= known)


def _words(text: str) -> list[str]:
    text = unicodedata.normalize("NFKD", re.sub(r"(?<=\d),(?=\d{3})", "", text))
    return re.findall(r"[a-z]+|\d+", text.encode("ascii", "ignore").decode().lower())


def _entity_words(entity: str) -> set[str]:
    """A date counts by its year, and a remark in parentheses not at all."""
    entity = re.sub(r"\(.*?\)", "", entity).strip()
    date = re.fullmatch(r"(\d{4})-\d\d-\d\d", entity)
    return {date[1]} if date else set(_words(entity)) - _SMALL_WORDS
