r"""Where a response marks its final answer: `\boxed{}`, `####`, `<answer>`, "Answer:", "the answer is".

This runs without a time limit, so every pattern is linear in the text or sees a bounded part of it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from rayflow.rewards.verifiers.base import Verdict

MAX_ANSWER_CHARACTERS = 2000
MAX_MARKERS = 50
"""Only the last ones are read."""

SEVERAL = Verdict(0.0, "several answers")
NEGATION = re.compile(
    r"\b(?:not|never|cannot|neither|nor|wrong|incorrect|nicht|keine?|pas|no es|não|non è|niet|не)\b|n['’]t\b"
    r"|不是|并非|不等于|不为|不对|不正确|不选|では(?:ない|ありません)|じゃない|아닙|아니|ไม่ใช่",
    re.I,
)
ALTERNATIVE = re.compile(
    r"\b(?:or|alternatively|perhaps|maybe|possibly|oder|ou|или)\b|或|または|또는|หรือ", re.I
)
_CORRECTION = re.compile(
    r"\b(?:wait|actually|mistake|error|correct\w*|no|wrong|instead|rather|sorry|oops|mean|\w*check\w*)\b",
    re.I,
)
_LIST_SEPARATOR = re.compile(r"\\(?:text|mbox|q?quad)|\band\b|[和与と]")
_NEGATED_BOX = re.compile(
    r"(?:\bnot|\bnicht|\bpas|不是|不等于|n['’]t(?: be)?|\\neq?)(?: be| equal to)?[\s$*]*(?:\\[(\[])?\s*$",
    re.I,
)
_AFTERTHOUGHT = re.compile(
    r"[.,;]?\s(?:or|(?:but|because|although|though) it (?:could|might|may)(?: also)? be|alternatively|maybe|perhaps)"
    r"[, ]{1,2}(?:(?:maybe|perhaps|possibly|even) ){0,2}(?=[^\s.]{1,40}(?:\.\d+)?(?: too)?[.?]?$)",
    re.I | re.M,
)
_ONLY_AN_ANSWER = re.compile(r"[\s*:]*(\S{1,40}?)[\s*]*(?:</answer>)?[\s*.,;]*(?:or )?(?:the )?", re.I)
_BOX = re.compile(r"\\(?:boxed|fbox|framebox)(?![a-zA-Z])\s*")
_BRACE = re.compile(r"\\.|[{}]", re.S)
_UNBRACED = re.compile(r"[^$\s]+")
_MARKER = re.compile(
    r"(?P<tag><answer>)|(?P<hashes>(?<!#)####(?!#))|(?P<letter>^A:)"
    r"|\banswer[*_ ]{0,4}[:：=]|\bcorrect (?:option|choice) is\b:?"
    r"|\banswer(?: to [^.\n]{1,40}?)?[*_]{0,2} (?:is|would be|will be|should be|must be)\b[*_ ]{0,4}:?"
    r"|\banswer[*_ ]{0,4}$(?<![a-z] answer)|\bfinal answer[*_ ]{0,4}$"
    r"|答案(?:应该?|就)?[是为為]?[:：]?|(?:故|应|所以|因此)选[:：]?|(?:答え|正解)(?:は|[:：])|정답은|คำตอบคือ"
    r"|(?:\b(?:antwort|antwoord|réponse|respuesta|resposta|risposta|ответ|jawaban|jibu)|答|解答|回答|정답|답변?|คำตอบ"
    r"|उत्तर|উত্তর|الإجابة)[*_ \u00a0]{0,4}[:：]"
    r"|\b(?:antwort (?:ist|lautet)|réponse est|respuesta (?:correcta )?es|resposta é|risposta è)\b:?",
    re.I | re.M,
)
_HEADING = re.compile(r"[^\W\d_]{3}")
_DISPLAY_MATH = re.compile(r"\\\[.*?\\\]|\$\$.*?\$\$", re.S)
_ABBREVIATION = r"(?<!\b[ap]\.m\.)(?<!\b(?:Mr|Ms|Dr)\.)(?<!\bMrs\.)"
_SENTENCE_END = re.compile(rf"(?<=[.!?]){_ABBREVIATION}[*_]{{0,2}}\s+(?=[*_]{{0,2}}[A-Z])|\n|(?<=[。！？])")


class Marked(NamedTuple):
    """A marked answer, and where it stands in the response. An unclosed box has the text None."""

    start: int
    end: int
    text: str | None


def without_reasoning(response: str) -> str:
    """The part of a response after its `<think>` block; nothing if the block never ends."""
    return response.rpartition("</think>")[2].partition("<think>")[0]


def answer_text(response: str) -> str:
    """The response without its reasoning. An afterthought joins the answer before it: "5. Or maybe 6" is "5 or 6"."""
    return _AFTERTHOUGHT.sub(" or ", without_reasoning(response))


def boxes(text: str) -> list[Marked]:
    """The boxes that are not empty, in order; of nested boxes, the inner one."""
    found = []
    for match in list(_BOX.finditer(text))[-MAX_MARKERS:]:
        start = match.end()
        if text.startswith("{", start):
            end = closing_brace(text, start)
            content = None if end is None else text[start + 1 : end].strip()
            if content is None or (content and not _BOX.search(content)):
                found.append(Marked(match.start(), len(text) if end is None else end + 1, content))
        elif bare := _UNBRACED.match(text, start):
            found.append(Marked(match.start(), bare.end(), bare.group().rstrip(".,")))
    return found


def last_boxes(text: str, found: list[Marked]) -> list[str]:
    """The texts of the last box and of the boxes listed beside it; none if it is unclosed or negated."""
    first = len(found) - 1
    while first and _is_listed(text[found[first - 1].end : found[first].start]):
        first -= 1
    start = found[first].start
    if found[-1].text is None or _NEGATED_BOX.search(text[max(0, start - 30) : start]):
        return []
    return [box.text for box in found[first:] if box.text]


def _is_listed(between: str) -> bool:
    """Whether the text between two boxes makes them a list or alternatives, not a step or a correction."""
    if len(between) > 80 or _CORRECTION.search(between):
        return False
    if ALTERNATIVE.search(between):
        return True
    return not re.search(r"[a-zA-Z]{2}|[^\x00-\x7f]", _LIST_SEPARATOR.sub("", between))


def closing_brace(text: str, opening: int) -> int | None:
    """The index of the brace that closes the one at `opening`; None if none does within an answer's length."""
    depth = 0
    for match in _BRACE.finditer(text, opening, opening + MAX_ANSWER_CHARACTERS):
        depth += {"{": 1, "}": -1}.get(match.group(), 0)
        if depth == 0:
            return match.start()
    return None


def marked_phrases(text: str) -> Iterator[Marked]:
    """The line that follows each marker other than a box, the last one first."""
    markers = list(_MARKER.finditer(text))[-MAX_MARKERS:]
    while markers:
        match = markers.pop()
        rest = text[match.end() : match.end() + MAX_ANSWER_CHARACTERS]
        if match["tag"]:
            content, closed, _ = rest.partition("</answer>")
            phrase = " ".join(content.split()) if closed else ""
        else:
            phrase, _, later = join_display_math(rest).lstrip("*_: \t\r\n").partition("\n")
            # Before the last line, "A:" labels an item and "#### Step 1" is a Markdown heading.
            if later.strip() and (match["letter"] or (match["hashes"] and _HEADING.search(phrase))):
                continue
        if phrase := phrase.strip():
            rival = _rival(text, markers[-1], match) if markers else ""
            is_listed = rival and rival.casefold() != phrase.strip("*.").casefold()
            yield Marked(match.start(), match.end(), f"{rival} or {phrase}" if is_listed else phrase)


def _rival(text: str, earlier: re.Match[str], later: re.Match[str]) -> str:
    """The 4 of "Answer: 4 Answer: 5". With other words between them, the later answer is a correction."""
    if earlier[0].casefold() != later[0].casefold() or later.start() - earlier.end() > 80:
        return ""
    between = _ONLY_AN_ANSWER.fullmatch(text, earlier.end(), later.start())
    return between[1] if between and re.search(r"\w", between[1]) else ""


def last_marked(text: str) -> str | None:
    """The text of the last box or marker. Boxes that are listed together are one text, with "or" between them."""
    boxed, phrase = boxes(text), next(marked_phrases(text), None)
    if phrase and not (boxed and boxed[-1].start > phrase.start):
        return phrase.text
    return " or ".join(dict.fromkeys(last_boxes(text, boxed))) if boxed else None


def join_display_math(text: str) -> str:
    """The text with each displayed formula on one line."""
    return _DISPLAY_MATH.sub(lambda match: " ".join(match.group().split()), text)


def sentences(text: str) -> list[str]:
    """The sentences and lines of a text."""
    return [part.strip() for part in _SENTENCE_END.split(text) if part.strip()]
