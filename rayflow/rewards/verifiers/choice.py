"""The verifier of multiple-choice answers, by their letter.

The markers are those of `math`. A response that only lists the options gets 0. A row fails if its options are in a
column and not in its prompt.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Literal

from pydantic import Field

from rayflow.core.rows import ASKED_COLUMN, OPTION_COLUMNS, Prompt
from rayflow.core.text import ATTACHED, with_spaces
from rayflow.errors import RewardError
from rayflow.rewards.verifiers.base import NO_ANSWER, RIGHT, WRONG, Verdict, Verifier, is_echo
from rayflow.rewards.verifiers.gold import (
    GOLD_COLUMNS,
    GoldOptions,
    column_name,
    declared_columns,
    gold_answers,
    listed_in_text,
)
from rayflow.rewards.verifiers.markers import (
    MAX_ANSWER_CHARACTERS,
    NEGATION,
    SEVERAL,
    answer_text,
    boxes,
    last_boxes,
    marked_phrases,
    sentences,
)

_DECORATION = re.compile(r"\\[()\[\]]|\\[a-zA-Z]+|[\\*_`${}\"“”]")
_ALONE = re.compile(r"[(\[']?([A-Za-z])[)\]']?[.:]?")
_LETTER = re.compile(
    r"\(([A-Za-z])\)|(?<![\w'’/-])(?:"
    # Before a word, "A" and "I" are English.
    rf"([B-HJ-Z])|([AI])(?! (?!(?:is|or|and|because|since|as|oder)\b)[^\W{ATTACHED}]))(?![\w'’-]|\.\w)"
)
_ALTERNATIVE = re.compile(
    r"(?:[,/&或和]|或者|\bor|\band)(?: maybe| perhaps| possibly| option)? ?\(?([A-Z])\b(?!['’])(?! [a-z])"
)
_OR_LETTER = re.compile(r",? ?(?<!\b[A-Z] )\bor \(?([A-Z])\)?[.?]?$")
_LABEL = re.compile(r"\(?\b([A-Z])[.):](?!\w)")
_COMBINED_OPTION = re.compile(
    r"\(?([A-Z])(?:[.):,]*[ (-]+(?i:both|either|neither|only)(?: options?)? \(?[A-Z]\)?|[.):] [A-Z])"
    r"(?:,? (?:and|or|nor|&)|,) \(?[A-Z]\b"
)
"""An option whose own text names other options, such as "C) Both A and B"."""
_OPTION_LINE = re.compile(r"^ *\(?([A-Z])(?:[.):] |[.)]?$)", re.M)
_JUSTIFICATION = re.compile(r"\b(?:because|since)\b|, which\b|(?:,| and) not\b|因为|而不是|而非|なぜなら")
_COMMITMENT = re.compile(
    r"\b(?:choose|pick|select|go with|correct|right|best|option|choice|it is|it's)\b|选|選|正确|正しい", re.I
)


class ChoiceVerifier(Verifier[str]):
    """1 for a response that chooses the gold letter and no other, else 0."""

    class Config(GoldOptions):
        """Verifier for multiple-choice questions: 1 if the response chooses the correct letter, else 0.

        Attributes:
            letters: the letters of the options, in order.
            first_index: the index of the first option, required if gold answers are numbers. Datasets differ (MMLU
                uses 0, ARC uses 1), so there is no default.
        """

        kind: str = "choice"
        letters: str = Field(default="ABCDEFGHIJ", pattern="^[A-Z]{2,26}$")
        first_index: Literal[0, 1] | None = None

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        self.columns = declared_columns(options.column, GOLD_COLUMNS)

    def gold(self, prompt: Prompt) -> str:
        """The right letter."""
        _check_options(prompt)
        name, value = next(iter(gold_answers(prompt, self.options.column).items()))
        if (listed := listed_in_text(value)) and len(listed) == 1:
            (value,) = listed
        if isinstance(value, float) and value.is_integer():
            value = int(value)
        text, letters = str(value).strip(), self.options.letters
        if re.fullmatch("[0-9]{1,2}", text):
            if self.options.first_index is None:
                raise RewardError(
                    f"the gold answer in '{name}' is the number {text}: set the reward's 'first_index' to 0 or 1, "
                    f"the number of option {letters[0]}"
                )
            index = int(text) - self.options.first_index
            found = {letters[index]} if 0 <= index < len(letters) else set()
        else:
            found = chosen_letters(text, letters) if isinstance(value, str) else set()
        if len(found) != 1:
            raise RewardError(
                f"the gold answer {value!r:.80} in '{name}' is not one of the letters {letters}. "
                "Set the reward's 'column' or 'letters'"
            )
        return found.pop()

    def gold_column(self, prompt: Prompt) -> str:
        """See `RewardNeeds`."""
        return column_name(prompt, next(iter(gold_answers(prompt, self.options.column))))

    def gold_response(self, prompt: Prompt) -> str:
        """The right letter as a response."""
        return f"The answer is ({self.gold(prompt)})."

    def is_copy(self, prompt: Prompt, response: str) -> bool:
        return is_echo(prompt, response)

    def verify(self, gold: str, responses: Sequence[str]) -> list[Verdict]:
        """One verdict for each response."""
        chosen = (chosen_letters(answer_text(response), self.options.letters) for response in responses)
        return [
            RIGHT if found == {gold} else SEVERAL if len(found) > 1 else WRONG if found else NO_ANSWER
            for found in chosen
        ]


def chosen_letters(text: str, letters: str) -> set[str]:
    """The letters after the last marker; else the letter that opens the text; else the last sentence's."""
    text = with_spaces(text)
    boxed = boxes(text)
    for marked in marked_phrases(text):
        if boxed and marked.start < boxed[-1].end:
            break
        phrase = _plain(sentences(marked.text or "")[0])
        if found := _letters(phrase, letters):
            return found | _listed_after(text[marked.end :], letters)
        if not boxed and NEGATION.search(phrase):
            return set()
    if boxed:
        found = set().union(*(_letters(_plain(part), letters) for part in last_boxes(text, boxed)))
        alternative = _OR_LETTER.match(_plain(text[boxed[-1].end :][:80]))
        return found | {alternative[1]} if found and alternative else found
    text = _DECORATION.sub("", text).strip()
    if not text:
        return set()
    if _OPTION_LINE.match(text) or _ALONE.fullmatch(text):
        first_line = text.partition("\n")[0][:MAX_ANSWER_CHARACTERS]
        first = _letters(first_line, letters)
        others = (set(_OPTION_LINE.findall(text)) & set(letters)) | _listed_after(text, letters)
        return first and first | others
    *earlier, last = sentences(text[-MAX_ANSWER_CHARACTERS:])
    is_bare = not re.search(r"\w\w", re.sub(r"\b(?:or|and)\b", "", last))
    # The last line of an echoed list of options is no choice.
    labels = "".join(_OPTION_LINE.findall(text)[-2:])
    ends_a_list = _OPTION_LINE.match(last) and len(labels) == 2 and labels in letters
    is_choice = (is_bare and not ends_a_list) or _COMMITMENT.search(last)
    if not is_choice or last.endswith("?"):
        return set()
    # "A is correct. B is correct." chooses both.
    alike = (each for each in earlier[-1:] if _LETTER.sub("", each) == _LETTER.sub("", last) and not is_bare)
    return set().union(*(_letters(each, letters) for each in (*alike, last)))


def _listed_after(text: str, letters: str) -> set[str]:
    """The letters of a list of options with which a text begins: three on its first line, or two on its first lines."""
    lines = _DECORATION.sub("", text[:MAX_ANSWER_CHARACTERS]).lstrip(": \n").split("\n")[:2]
    if any(map(NEGATION.search, lines[1:])):  # it explains why the others are wrong
        lines.pop()
    below = "".join(_OPTION_LINE.findall("\n".join(lines)))
    if len(below) == 2 and below in letters:
        return set(below)
    beside = "".join(_LABEL.findall(lines[0]))
    return set(beside) if len(beside) > 2 and beside in letters and _LABEL.match(lines[0]) else set()


def _letters(phrase: str, letters: str) -> set[str]:
    """The letters that a phrase chooses. The option's own text may follow its letter."""
    if alone := _ALONE.fullmatch(phrase) or _COMBINED_OPTION.match(phrase):
        found = {alone[1]}
    elif label := _OPTION_LINE.match(phrase):
        rest = phrase[label.end(1) + 1 :]
        if re.match(r" is (?:not|wrong|incorrect)", rest):
            return set()
        found = {label[1], *re.findall(r"\b([A-Z])\)", rest), *_ALTERNATIVE.findall(rest[:16])}
        found.update(_OR_LETTER.findall(rest))
    else:
        phrase = _JUSTIFICATION.split(phrase)[0]
        if NEGATION.search(phrase):
            return set()
        found = {match[match.lastindex or 0] for match in _LETTER.finditer(phrase.replace("/", " / "))}
    return {letter.upper() for letter in found} & set(letters)


def _check_options(prompt: Prompt) -> None:
    """Without its options a question can only be guessed."""
    columns = prompt.columns
    shown = columns.get(ASKED_COLUMN) or prompt.text
    if re.search(r"(?<!\w)(?:B[.):]|\(b\)|b\))|^B ", with_spaces(shown), re.M):
        return
    if {"A", "B"} <= columns.keys() and not all(str(columns[name]) in shown for name in "AB"):
        raise RewardError(
            "the prompt does not list the options of the columns 'A', 'B' and so on. Next to path, set "
            'prompt_template: "{question}\\nA. {A}\\nB. {B}", with all options'
        )
    for name, options in columns.items():
        is_listed = isinstance(options, list) and all(str(each) in shown for each in options)
        if name.lower() in OPTION_COLUMNS and options and not is_listed:
            raise RewardError(
                f"the prompt does not list the options of the column '{name}'. Next to path, set "
                f'prompt_template: "{{question}}\\n{{{name}}}"'
            )


def _plain(phrase: str) -> str:
    return " ".join(_DECORATION.sub("", phrase).split())
