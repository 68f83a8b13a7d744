"""The 25 constraints of IFEval, under its names and arguments. No check downloads data or draws a random number.

Each check takes the response and the row's arguments. The annotations of its parameters say how they are validated.

Where a verdict is meant to differ from the official checker's:

- `existence`, `frequency`: whole words: "cat" matches neither "education" nor "cats". Official: substrings.
- `existence`, `frequency`, `forbidden_words`: a keyword is literal text. Official: a keyword is a regular expression.
- `letter_frequency`: counts `#` or `!` if the row specifies it. Official: counts a random letter instead.
- `response_language`: seeded; a text without letters fails. Official: random; a text without letters passes.
- `english_lowercase`, `english_capital`: Latin letters count as English below 12 words. Official: language detection,
  which fails on short texts and capitals.
- `number_words`: "it's", "well-known" and "1,000" are one word. Official: two words each.
- `capital_word_frequency`: words as in `number_words`. Official: NLTK's tokenizer.
- `number_sentences`: rule-based; the "1." of a list does not end a sentence. Official: NLTK's trained model.
- `nth_paragraph_first_word`: ignores markup and extra blank lines. Official: "**Then**" is not "then".
- `number_placeholders`: `[]` is not a placeholder. Official: `[]` counts.
- `postscript`: the marker begins a word, and text follows it. Official: the marker anywhere.
- `number_bullet_lists`: `*`, `-` or `+`, then a space; `---` is not a bullet. Official: any line that begins with `*`
  or `-`.
- `number_highlighted_sections`: "2 * 3 * 4" highlights nothing. Official: one highlight.
- `multiple_sections`: sections need different numbers. Official: any numbers.
- `constrained_response`: exactly one of the three answers. Official: at least one.
- `json_format`: `NaN` is not JSON. Official: it passes.
- `title`: no angle brackets inside the title. Official: any text.
- `quotation`: `""` fails. Official: it passes.
- `no_comma`: also the Chinese and the Arabic comma. Official: only `,`.

Source: Zhou et al., Instruction-Following Evaluation for Large Language Models, arXiv:2311.07911, Table 1.
"""

from __future__ import annotations

import json
import operator
import re
import unicodedata
from collections.abc import Callable
from functools import cache
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, StringConstraints

from rayflow.core.text import ATTACHED, find_words, is_unspaced, split_words
from rayflow.errors import MissingPackageError

_RELATIONS = {
    "less than": operator.lt,
    "at most": operator.le,
    "exactly": operator.eq,
    "at least": operator.ge,
    "more than": operator.gt,
}
_ANSWERS = ("My answer is yes.", "My answer is no.", "My answer is maybe.")
_ENGLISH = frozenset(
    ("the", "and", "of", "to", "is", "that", "it", "for", "you", "with", "are", "this", "your", "be")
)
_ABBREVIATIONS = re.compile(
    r"\b(?:Mrs?|Ms|Dr|Prof|St|Jr|Sr|vs|Inc|Ltd|(?:[A-Za-z]\.){1,4}[A-Za-z]|[A-HJ-Z])\."
)
_IN_WORD = rf"[^\W_{ATTACHED}]"
_LIST_NUMBER = re.compile(r"^[ \t]*\d+\.(?=\s)", re.MULTILINE)
_SENTENCE_END = re.compile(r"[.!?…][\"'”’)\]*]{0,4}(?:\s|$)|[。！？।]")
_BULLET = re.compile(r"^[ \t]*[*+-][ \t]+(?![-* \t]*$)", re.MULTILINE)
_HIGHLIGHT = re.compile(r"\*[^*\s](?:[^*\n]*[^*\s])?\*")


@cache
def _detectors() -> Any:
    try:
        from langdetect import PROFILES_DIRECTORY, DetectorFactory
    except ImportError as error:
        raise MissingPackageError.of("langdetect", "A constraint on the language", "verify") from error
    factory = DetectorFactory()
    factory.load_profile(PROFILES_DIRECTORY)
    factory.set_seed(0)  # it samples n-grams, and is random without a seed
    return factory


def _known_language(code: str) -> str:
    known = sorted({name[:2] for name in _detectors().get_lang_list()})
    if code[:2].lower() not in known or code[2:3].isalpha():
        raise ValueError(f"is none of the ISO 639-1 codes that can be detected: {', '.join(known)}")
    return code[:2].lower()


Relation = Literal["less than", "at most", "exactly", "at least", "more than"]
Count = Annotated[int, Field(ge=0)]
Text = Annotated[str, StringConstraints(strip_whitespace=True, min_length=1)]
Texts = Annotated[list[Text], Field(min_length=1)]
Letter = Annotated[str, StringConstraints(strip_whitespace=True, min_length=1, max_length=1)]
Language = Annotated[Text, AfterValidator(_known_language)]


def _language_of(text: str) -> str | None:
    from langdetect import LangDetectException

    detector = _detectors().create()
    detector.append(text[:2000].lower())  # it ignores words in capitals
    try:
        return detector.detect()[:2]
    except LangDetectException:  # no letters
        return None


def _is_english(text: str) -> bool:
    """Latin letters, and no evidence of another language: detection is unreliable on a few words."""
    letters = [character for character in text if character.isalpha()]
    latin = sum(each.isascii() or unicodedata.name(each, "").startswith("LATIN") for each in letters)
    if 2 * latin <= len(letters):
        return False
    words = split_words(text)
    return len(words) < 12 or len(_ENGLISH.intersection(words)) >= 2 or _language_of(text) == "en"


def _occurrences(keyword: str, text: str) -> int:
    """How often a word or phrase stands in a text as a whole, in any case."""
    before, after = (each.isalnum() and not is_unspaced(each) for each in (keyword[0], keyword[-1]))
    # As part of each keyword's pattern, the large class of word characters would take 10 ms to compile.
    pattern, in_word = re.compile(re.escape(keyword), re.IGNORECASE), re.compile(_IN_WORD, re.IGNORECASE)
    number = place = 0
    while found := pattern.search(text, place):
        start, end = found.span()
        joins_previous = before and start > 0 and in_word.match(text, start - 1)
        joins_next = after and in_word.match(text, end)
        if joins_previous or joins_next:
            place = start + 1
        else:
            number, place = number + 1, end
    return number


def _between(text: str, divider: str) -> list[str] | None:
    """The parts of a text between dividers; None where one between two dividers is empty."""
    parts = [part.strip() for part in text.split(divider)]
    return [part for part in parts if part] if all(parts[1:-1]) else None


def existence(response: str, keywords: Texts) -> bool:
    return all(_occurrences(keyword, response) for keyword in keywords)


def frequency(response: str, keyword: Text, frequency: Count, relation: Relation) -> bool:
    return _RELATIONS[relation](_occurrences(keyword, response), frequency)


def forbidden_words(response: str, forbidden_words: Texts) -> bool:
    return not any(_occurrences(word, response) for word in forbidden_words)


def letter_frequency(response: str, letter: Letter, let_frequency: Count, let_relation: Relation) -> bool:
    return _RELATIONS[let_relation](response.lower().count(letter.lower()), let_frequency)


def response_language(response: str, language: Language) -> bool:
    return _language_of(response) == language


def number_sentences(response: str, num_sentences: Count, relation: Relation) -> bool:
    parts = _SENTENCE_END.split(_ABBREVIATIONS.sub("x", _LIST_NUMBER.sub("", response)))
    return _RELATIONS[relation](sum(any(map(str.isalnum, part)) for part in parts), num_sentences)


def number_paragraphs(response: str, num_paragraphs: Count) -> bool:
    parts = _between(response, "***")
    return parts is not None and len(parts) == num_paragraphs


def number_words(response: str, num_words: Count, relation: Relation) -> bool:
    return _RELATIONS[relation](len(find_words(response)), num_words)


def nth_paragraph_first_word(
    response: str, num_paragraphs: Count, nth_paragraph: Annotated[int, Field(ge=1)], first_word: Text
) -> bool:
    paragraphs = [part for part in response.replace("\r\n", "\n").split("\n\n") if part.strip()]
    if len(paragraphs) != num_paragraphs or nth_paragraph > num_paragraphs:
        return False
    words = [word.removesuffix("'s") for word in split_words(paragraphs[nth_paragraph - 1])]
    wanted = [word.removesuffix("'s") for word in split_words(first_word)]
    return words[: len(wanted)] == wanted


def number_placeholders(response: str, num_placeholders: Count) -> bool:
    return sum(bool(inner.strip()) for inner in re.findall(r"\[([^\[\]\n]*)\]", response)) >= num_placeholders


def postscript(response: str, postscript_marker: Text) -> bool:
    marker = re.escape(postscript_marker.rstrip(".")).replace(r"\.", r"\. ?")
    return re.search(rf"(?<!{_IN_WORD}){marker}(?!{_IN_WORD})\W*\w", response, re.IGNORECASE) is not None


def number_bullet_lists(response: str, num_bullets: Count) -> bool:
    return len(_BULLET.findall(response)) == num_bullets


def constrained_response(response: str) -> bool:
    return sum(answer in response for answer in _ANSWERS) == 1


def number_highlighted_sections(response: str, num_highlights: Count) -> bool:
    return len(_HIGHLIGHT.findall(response)) >= num_highlights


def multiple_sections(response: str, section_spliter: Text, num_sections: Count) -> bool:
    return len({*re.findall(rf"{re.escape(section_spliter)}\s?(\d+)", response)}) >= num_sections


def json_format(response: str) -> bool:
    text = re.sub(r"\A```(?:json)?|```\Z", "", response.strip(), flags=re.IGNORECASE)
    try:
        json.loads(text, parse_constant=int)  # int refuses NaN and Infinity, which are not JSON
    except (ValueError, RecursionError):
        return False
    return True


def title(response: str) -> bool:
    return any(inner.strip() for inner in re.findall(r"<<([^<>\n]*)>>", response))


def two_responses(response: str) -> bool:
    parts = _between(response, "******")
    return parts is not None and len(parts) == len(set(parts)) == 2


def repeat_prompt(response: str, prompt_to_repeat: Text) -> bool:
    return response.strip().lower().startswith(prompt_to_repeat.lower())


def end_checker(response: str, end_phrase: Text) -> bool:
    return response.strip().strip('"').lower().endswith(end_phrase.strip('"').lower())


def quotation(response: str) -> bool:
    text = response.strip()
    return len(text) > 2 and text[0] == text[-1] == '"'


def capital_word_frequency(response: str, capital_frequency: Count, capital_relation: Relation) -> bool:
    response = _ABBREVIATIONS.sub(lambda match: match[0].replace(".", ""), response)  # "U.S." is one word
    return _RELATIONS[capital_relation](
        sum(word.isupper() for word in find_words(response)), capital_frequency
    )


def english_capital(response: str) -> bool:
    return response.isupper() and _is_english(response)


def english_lowercase(response: str) -> bool:
    return response.islower() and _is_english(response)


def no_comma(response: str) -> bool:
    return not any(comma in response for comma in ",，،")


_GROUPS: dict[str, tuple[Callable[..., bool], ...]] = {
    "keywords": (existence, frequency, forbidden_words, letter_frequency),
    "language": (response_language,),
    "length_constraints": (number_sentences, number_paragraphs, number_words, nth_paragraph_first_word),
    "detectable_content": (number_placeholders, postscript),
    "detectable_format": (
        number_bullet_lists,
        constrained_response,
        number_highlighted_sections,
        multiple_sections,
        json_format,
        title,
    ),
    "combination": (two_responses, repeat_prompt),
    "startend": (end_checker, quotation),
    "change_case": (capital_word_frequency, english_capital, english_lowercase),
    "punctuation": (no_comma,),
}
CHECKS = {f"{group}:{check.__name__}": check for group, checks in _GROUPS.items() for check in checks}
"""The checks by IFEval's instruction ids."""
