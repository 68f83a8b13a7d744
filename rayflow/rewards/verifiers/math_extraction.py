"""Finds the final answer of a mathematical solution.

It never sees the gold answer, so a response gains nothing by offering several candidates. An answer is a tuple of
parts: "2 or 3" has two, and a response without an answer has none.

Besides the markers in `markers`, "A:" on the last line marks an answer, and so does "Answer:" in other languages.
Text inside `<think>` is ignored. A hedge counts as several answers: "Answer: 5. Or 6.", or the same marker twice with
only another answer between. Without a marker there is no answer if the last sentence is unfinished, or is negated or
hedged in other words than the question's. These rules are for English, with a few for Chinese and Japanese.
"""

from __future__ import annotations

import re
from typing import Literal

from rayflow.core.text import ATTACHED
from rayflow.rewards.verifiers.markers import (
    ALTERNATIVE,
    MAX_ANSWER_CHARACTERS,
    NEGATION,
    Marked,
    answer_text,
    boxes,
    join_display_math,
    last_boxes,
    marked_phrases,
    sentences,
)
from rayflow.rewards.verifiers.math_notation import SCALES, UNITS, has_prose, plain_characters

Extraction = Literal["marked", "conclusion", "last_number"]
Answer = tuple[str, ...]

MAX_TEXT_WORDS = 4
"""The longest answer in words, such as "no real solutions"."""

NUMBER_WORDS = ("zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten")

_DIGITS = r"(?:\d{1,3}(?:(?:,|\\,|\{,\}| )\d{3})+(?!\d)|\d+)(?:\.\d+)?(?:[eE][-+]?\d+)?|(?<![\w.])\.\d+"
_NUMBER = rf"(?:(?<![\w)])-)?(?:\\?[$€£])?-?(?:{_DIGITS})"
_GROUP = r"\{(?:[^{}]|\{[^{}]*\})*\}"
_TERM = (
    rf"(?:\d*\\(?:[dt]?frac|sqrt|pi)(?![a-z])(?:{_GROUP})*|\d+ \d+/\d+|{_NUMBER})(?:\^(?:{_GROUP}|-?\d+))?"
)
_UNIT = "|".join(
    sorted((re.escape(name) for name in (*UNITS, *SCALES) if name != "in"), key=len, reverse=True)
)
_VALUE = re.compile(
    r"\$\$(?P<a>[^$]+)\$\$|(?<!\\)\$(?P<b>[^$]+)\$(?!\d)|\\\((?P<c>.+?)\\\)|\\\[(?P<d>.+?)\\\]"
    rf"|(?<![\w.^])(?P<plain>-?{_TERM}(?:(?: ?(?:[-+*/:x]|\\times|\\cdot|\\div) ?){_TERM})*"
    rf"(?: ?\\?%| percent\b|\^\\circ| ?(?:[平立]方)?(?:{_UNIT})(?:\b|(?<=[{ATTACHED}]))(?:\^\d)?|[a-z]\b|!(?=.))?)"
)
_CALCULATOR_NOTE = re.compile(r"<<[^<>]{0,200}>>")
_EMPHASIS = re.compile(r"(?<![\w)])\*\*|\*\*(?![\w(])|`|__")
_OR_NUMBER = re.compile(
    rf"(?:\\[)\]]|[\s$,(])*(?:or (?:maybe |perhaps |possibly )?|(?<=, )(?=\d+(?:,|\.?$)))"
    rf"({_NUMBER}(?:/\d+)?(?:\\?%)?)"
)
_JUSTIFICATION = re.compile(
    r",? \(?\b(?:because|since|which|as|but|given)\b|(?:,| and| \() ?not\b|;(?= [a-z]{2})|,? ?(?:因为|而不是|而非)"
)
_BOUND = re.compile(
    r"\b(?:between|than|at (?:least|most)|except|unless|anything but|and a half)\b"
    r"|^[\d.]+ to [\d.]+$|不到|超过|至少|至多|大于|小于|以上|以下",
    re.I,
)
_DOUBT = re.compile(
    r"\b(?:perhaps|maybe|possibly|might|could be|may be|either|guess|suppose|assume)\b|[?？]|可能|也许|かもしれ",
    re.I,
)
_SUBJECT = re.compile(r"\bnot (?!be\b)[a-z]+|\bnot be [a-z]+|\b(?!my\b)[a-z]{2,} guess\b", re.I)
"""A negation or doubt that is only the subject of the sentence if the question has the same words."""
_ASKED_BOUNDS = {"at least": "minimum", "at most": "maximum"}
_WORKING_STEP = re.compile(r"\W*(?:first|next|step|let|we need|now,? (?:we|let))\b", re.I)
_COURTESY = re.compile(r"\b(?:hope|let me know|thanks?|feel free)\b", re.I)
_CIRCUMSTANCE = re.compile(
    r"\b(?:in|for|after|before|over|per|on|with|within|from|at|during|across|among|every|each|the|all|out of"
    r"|(?:cost|price|value|area|weight) of|(?:after|before|by) \w+ing) $",
    re.I,
)
_CLOSED_ENDING = re.compile(rf"(?:[.!。！][\"')*]*|\d [{ATTACHED}]{{1,4}}|[\d%$)\]}}]|\\circ|\\pi)$")
_TRAILING_WORDS = re.compile(r"[\d%$)}] ?((?:[a-zA-Z']+[ /]){0,5}[a-zA-Z']+)$")
_UNFINISHED = re.compile(
    r"\b(?:and|then|so|but|which|because|to|plus|minus)\b"
    r"|\b(?:by|of|the|an?|is|are|from|with|for|in|on|at|per|x|multiplied|divided)$"
)
_CHOICE = re.compile(r"(?:(?i:option|choice) )?(?:\(([A-J])\)|([A-J])(?:[).:](?!\w)|$))")


def find_answer(response: str, extraction: Extraction = "marked", question: str = "") -> Answer:
    """The final answer of a response.

    Args:
        response: the whole text.
        extraction: what counts if no answer is marked: nothing, the value that the last sentence states, or also the
            last number.
        question: a number in the last sentence that repeats one of the question's is not the answer.
    """
    text = plain_characters(answer_text(response))
    found = boxes(text)
    words: Answer = ()
    for marked in marked_phrases(text):
        if found and marked.start < found[-1].end:
            break
        phrase = _JUSTIFICATION.split(next(iter(sentences(_cleaned(marked.text or ""))), ""))[0]
        if (word := phrase.lower().rstrip(".")) in NUMBER_WORDS:
            return (str(NUMBER_WORDS.index(word)),)
        if answer := _marked_value(phrase, question, after_box=bool(found)):
            return answer
        if not found and (NEGATION.search(phrase) or _values(phrase)):
            return ()  # it takes back, or blurs, whatever came before
        if not words and 0 < len(phrase.split()) <= MAX_TEXT_WORDS:
            words = (phrase,)
    if found:
        return _boxed_answer(text, found)
    if words or extraction == "marked":
        return words
    ending = _cleaned(join_display_math(text.rstrip()[-MAX_ANSWER_CHARACTERS:]))
    if extraction == "last_number":
        return tuple(value for _, _, value in _values(ending) if re.search(r"\d", value))[-1:]
    return _conclusion(ending, question)


def _cleaned(text: str) -> str:
    return _EMPHASIS.sub("", _CALCULATOR_NOTE.sub("", text)).strip()


def _boxed_answer(text: str, found: list[Marked]) -> Answer:
    parts = last_boxes(text, found)
    if parts and (alternative := _OR_NUMBER.match(text[found[-1].end : found[-1].end + 80])):
        parts.append(alternative[1])
    return tuple(dict.fromkeys(parts))


def _marked_value(phrase: str, question: str, *, after_box: bool) -> Answer:
    """The value in the phrase after a marker."""
    if NEGATION.search(phrase) or _BOUND.search(phrase):
        return ()
    if choice := _CHOICE.match(phrase):
        others = re.findall(r"(?:\bor|\band|,) \(?([A-J])\b", phrase)
        return (choice[1] or choice[2], *others)
    if _is_formula(phrase):
        return (phrase,)
    values = _values(phrase)
    if not values:
        return ()
    if ALTERNATIVE.search(phrase, values[0][1]):
        return tuple(value for _, _, value in values)
    if values[0][0] == 0 and "=" not in phrase:
        listed = 1
        while listed < len(values) and _are_listed(phrase, values[listed - 1], values[listed]):
            listed += 1
        return tuple(value for _, _, value in values[:listed])
    return () if after_box else _stated_value(phrase, question)


def _are_listed(phrase: str, first: tuple[int, int, str], second: tuple[int, int, str]) -> bool:
    """Whether two values stand side by side, as in "5, 6" or in "5 apples and 6 apples"."""
    between = re.fullmatch(r"( [a-z]+)??,? ?(?:and |和 )?", phrase[first[1] : second[0]])
    return between is not None and phrase.startswith(between[1] or "", second[1])


def _is_formula(text: str) -> bool:
    """Whether a text is one formula without words, and without a remark in brackets."""
    return bool(re.search(r"\w", text)) and not has_prose(text) and not re.search(r"\d \(.*[\d)]\)\.?$", text)


def _conclusion(ending: str, question: str) -> Answer:
    """The value that the last sentence states, if that sentence is complete and commits to it."""
    parts = sentences(ending)
    while parts and _COURTESY.search(parts[-1]) and not _values(parts[-1]):
        parts.pop()
    if not parts:
        return ()
    last = parts[-1]
    if len(parts) == 1 and len(last.split()) == 1 and re.search(r"\w", last):
        return (last,)
    if len(set(parts[-3:])) == 3 and all(re.fullmatch(_NUMBER, each) for each in parts[-3:]):
        return tuple(parts[-3:])  # a list of guesses, one on each line
    if _is_formula(last):
        return () if re.search(r"[-+*/=,(]$", last) else (last,)
    if not _is_complete(last) or _WORKING_STEP.match(last):
        return ()
    last = _without_the_questions_words(last, question)
    if any(pattern.search(last) for pattern in (NEGATION, _DOUBT, ALTERNATIVE)):
        return ()
    return _stated_value(last, question)


def _without_the_questions_words(sentence: str, question: str) -> str:
    """If the question is how many will not be used, "120 will not be used" commits to 120."""
    asked = " ".join(sentences(question)[-1:]).lower()
    for bound, word in _ASKED_BOUNDS.items():
        sentence = sentence.replace(f"{bound} ", "") if word in asked else sentence
    subjects = set(_SUBJECT.findall(asked))
    return _SUBJECT.sub(lambda match: "" if match.group().lower() in subjects else match.group(), sentence)


def _is_complete(sentence: str) -> bool:
    """Whether a sentence ends with a full stop, a value, or a value's unit such as "meters a week"."""
    if _CLOSED_ENDING.search(sentence):
        return True
    trailing = _TRAILING_WORDS.search(sentence)
    return trailing is not None and not _UNFINISHED.search(trailing[1])


def _stated_value(sentence: str, question: str) -> Answer:
    """The one value that a sentence is about: 18 in "She earns 9 * 2 = 18 dollars in 7 days"."""
    offset = 0
    for match in re.finditer("=", _VALUE.sub(lambda value: " " * len(value.group()), sentence)):
        offset = match.end()
    values = [each for each in _values(sentence) if each[0] >= offset]
    values = [each for each in values if not _BOUND.search(sentence[max(0, each[0] - 14) : each[0]])]
    if len(values) > 1:
        values = [each for each in values if not _CIRCUMSTANCE.search(sentence[: each[0]])] or values
    texts = list(dict.fromkeys(value for _, _, value in values))
    if len(texts) > 1:
        given = set(re.findall(_DIGITS, question))
        texts = [text for text in texts if not given.issuperset(re.findall(_DIGITS, text))]
    return tuple(texts) if len(texts) == 1 else ()


def _values(text: str) -> list[tuple[int, int, str]]:
    """The start, end and text of each number or formula."""
    found, position = [], 0
    while match := _VALUE.search(text, position):
        value = match[match.lastgroup or 0]
        if match["b"] and (has_prose(value) or value.endswith(" ") and value[0].isdigit()):
            # The dollar signs of two prices.
            position = match.start() + 1
            if price := _VALUE.match(text, position):
                found.append((match.start(), price.end(), price.group()))
                position = price.end()
            continue
        found.append((match.start(), match.end(), value.strip()))
        position = match.end()
    return found
