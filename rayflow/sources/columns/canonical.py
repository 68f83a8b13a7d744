"""A row as people write it to a row as the layouts read it, by the table in `names`.

Row in: a dict as the file holds it. Row out: `Canonical`, whose values have the names of TRL's formats: `prompt` or
`messages`, `target`, `chosen`, `rejected`, `responses`, `scores`, `pairs`, ... What has these names and needs nothing
else stays as it is, and so does what nothing is known of.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, TypeGuard

from rayflow.sources.base import RowError
from rayflow.sources.columns.comparisons import put_answers
from rayflow.sources.columns.conversations import (
    alternating,
    conversation,
    dialogue,
    marked_dialogue,
    speaker_of,
    stored_as_text,
    stored_conversation,
    templated_dialogue,
    text_of,
)
from rayflow.sources.columns.names import (
    FOR_VERIFIERS,
    KNOWN,
    REFERENCES,
    TOOLS_AND_IMAGES,
    WRAPPED,
    Columns,
    chained,
    is_about,
    is_empty,
    is_verdict,
    standard,
)
from rayflow.sources.columns.winners import NOTHING_SEEN, Verdicts, is_good

ABOUT, REPEATED, UNREAD = "row metadata", "duplicates another column", "not read"
"""What a column is that goes into nothing. Only the last may be missed."""
FOR_REWARDS = "for rewards"
"""What a column of tests or constraints is: only a reward can miss it."""
_LONG = 20
"""Characters from which on a text that stands in another one does so by no chance."""
_PLAIN = ("prompt", "target")
_TEXTS = ("full_text", "text", "content", "value", "parts")
_LEARNED = ("weight", "train", "trainable", "loss")
"""Keys of a turn that say, with 0 or false, that it is nothing to learn."""
_KEYS_OF_TURNS = ("role", "content", "name", "tool_call_id", *_LEARNED, *TOOLS_AND_IMAGES)


@dataclass(frozen=True)
class Canonical:
    """A row for the layouts.

    Attributes:
        values: what they read.
        columns: the row's columns, and which of them went into the values.
        undecided: why the row's answers, which were compared, make no pair; None where they do, or were not.
        is_undesired: whether its answer is labelled as a bad one, and left out.
    """

    values: dict[str, Any]
    columns: Columns
    undecided: RowError | None = None
    is_undesired: bool = False

    def uses(self) -> dict[str, str]:
        """What each column that holds something was taken for, by the layouts' names; or ABOUT, REPEATED, UNREAD.

        Also of keys of turns that are not read. A column whose text stands in what was read, such as a conversation's
        first question, is not missed.
        """
        given, read = self.columns.given, self.columns.read
        turns = ((name, turn) for name in read for turn in conversation(given.get(name)) or ())
        keys = {
            f"{name}.{key}": UNREAD
            for name, turn in turns
            for key, value in turn.items()
            if key not in (*_KEYS_OF_TURNS, *self.columns.turn_keys)
            and not (is_empty(value) or is_about(key) or f"{name}.{key}" in read)
        }
        is_judged = "better" in read.values()  # a second verdict, as PKU-SafeRLHF has, is about the row
        follows = set() if {"messages", "history"} & set(read.values()) else chained(given)
        whole: list[str] | None = None
        found: dict[str, str] = {}
        for name, value in given.items():
            if name in follows:
                found[name] = UNREAD
                continue
            if name in read or is_about(name, value) or (is_judged and is_verdict(name)):
                found[name] = read.get(name, ABOUT)
                continue
            if name in FOR_VERIFIERS:
                found[name] = FOR_REWARDS
                continue
            if whole is None:
                whole = [text for each in read for text in _texts(given.get(each))]
                there = "\0".join(whole)
            texts = _texts(value)
            is_repeated = texts and all(
                text in whole or (len(text) >= _LONG and text in there) for text in texts
            )
            found[name] = REPEATED if is_repeated else UNREAD
        return found | keys


def canonical(row: dict[str, Any], chat: bool | None = None, verdicts: Verdicts = NOTHING_SEEN) -> Canonical:
    """The row under the layouts' names.

    Args:
        row: as the file holds it.
        chat: false keeps an instruction or a question a text, which else is a user's turn. With a system message or
            earlier turns it always is one.
        verdicts: what other rows tell about this one's columns.
    """
    if _is_plain(tuple(row)) and all(_is_plain_text(row.get(name)) for name in _PLAIN):
        columns = Columns(row)
        columns.read |= {name: name for name in _PLAIN if name in columns.given}
        return Canonical(columns.values, columns)
    columns = Columns(_in_turn(_unwrapped(row)))
    if {"info", "summaries", "choice"} <= columns.given.keys():  # `tldr` reads these as they are
        columns.read |= dict.fromkeys(("info", "summaries", "choice"), "tldr")
        return Canonical(columns.values, columns)
    if (tools := columns.take("tools")) is not None:
        columns.values["tools"] = tools
    undecided = put_answers(columns, verdicts)
    _put_question(columns, chat)
    is_undesired = _put_target(columns, verdicts)
    _put_several(columns.values)
    return Canonical(columns.values, columns, undecided, is_undesired)


@lru_cache(maxsize=4096)
def _is_plain(names: tuple[str, ...]) -> bool:
    """Whether there are no columns but a prompt, its target, and those that tell about the row: most large files."""
    return "prompt" in names and all(name in _PLAIN or is_about(name) for name in names)


def _is_plain_text(value: Any) -> bool:
    """Whether a value is a text that can hold no list or object, or is missing."""
    return value is None or (isinstance(value, str) and not value.lstrip().startswith(("[", "{")))


def _put_question(columns: Columns, chat: bool | None) -> None:
    """Put what was said before the answers into `prompt` or `messages`; in front of answers that are conversations."""
    values = columns.values
    spoken = columns.name_of("messages", alternating)
    if not spoken:
        _leave_out_rendered(columns)
    name = spoken or columns.name_of("prompt") or columns.name_of("question", said)
    name = name or columns.name_of("asked", lambda value: said(value) or conversation(value))
    is_prompt = name is not None and standard(name) in KNOWN["prompt"]
    answers = {key: values[key] for key in ("chosen", "rejected") if not is_empty(values.get(key))}
    if name is not None and len(answers) == 2:  # whole dialogues in text, beside their prompt
        told = {key: dialogue(value) if isinstance(value, str) else None for key, value in answers.items()}
        if all(turns and turns[-1]["role"] == "assistant" for turns in told.values()):
            answers = told
            values.update(told)
    spoken_answers = len(answers) == 2 and all(conversation(value) for value in answers.values())
    if name is None and not spoken_answers:
        return  # there is none, or texts begin with it
    asked = None if name is None else columns.take_column(name, "messages" if spoken else "prompt")
    is_text = said(asked) is not None and not spoken
    if is_text and is_prompt:
        _pass_over_repeated(columns, said(asked) or "")
    about = _about(columns, said(asked) or "") if is_text else None
    system = _system_text(columns.take("system", _system_text))
    before = alternating(columns.take("history", alternating)) or []
    if system is not None:
        before = [{"role": "system", "content": system}, *before]

    is_new = bool(before or about is not None or not (is_prompt or name == "messages"))
    is_new = is_new or (spoken is not None and (isinstance(asked, str) or conversation(asked) is None))
    turns = (
        stored_conversation(said(asked) or "") or marked_dialogue(said(asked) or "")
        if is_text
        else (alternating if spoken else conversation)(asked)
    )
    if is_text and turns is None and about is None and (before or (not is_prompt and chat is not False)):
        turns = templated_dialogue(said(asked) or "")  # it would get a second template
    if is_text and turns is None:
        text = said(asked) if about is None else f"{said(asked)}\n{about}"
        if not (before or (not is_prompt and chat is not False) or (spoken_answers and is_new)):
            values["prompt"] = text
            return
        turns, is_new = [{"role": "user", "content": text}], True
    elif turns is None and asked is not None:  # of a type that the layout will refuse by its name
        values["messages" if spoken else "prompt"] = asked
        return
    is_new = is_new or is_text
    turns = _joined(before, turns or [])

    last = turns[-1] if turns and turns[-1]["role"] == "assistant" else None
    if last and answers.keys() == {"rejected"}:  # the conversation ends with the chosen answer
        if isinstance(answers["rejected"], str) or _are_texts(answers["rejected"]):
            values["chosen"] = [last] if last.get("tool_calls") else last["content"]
            turns, is_new = turns[:-1], True
        else:
            values.pop("prompt", None)
            values["chosen"], values["rejected"] = (
                turns,
                _answer_behind(turns[:-1], conversation(answers["rejected"]) or []),
            )
            return
    elif spoken_answers:
        whole = any(_first(conversation(value) or []) != "assistant" for value in answers.values())
        if is_new or (whole and not is_text and not spoken):
            values.update(
                {key: _answer_behind(turns, conversation(value) or []) for key, value in answers.items()}
            )
            return
    elif last and last["content"] in answers.values():
        turns, is_new = turns[:-1], True
    if is_new:
        values["messages"] = turns
        values.pop("prompt", None)
    elif name is not None:
        values["prompt" if is_prompt else name] = asked


def _leave_out_rendered(columns: Columns) -> None:
    """Pass over a `prompt` that is the whole row in a template, its answer included, as CodeAlpaca's."""
    name, question = columns.name_of("prompt", said), columns.name_of("question", said)
    answer = columns.name_of("target", _is_answer)
    if name is None or question is None or answer is None:
        return
    _, found, behind = (said(columns.given[name]) or "").partition(
        (said(columns.given[question]) or "").strip()
    )
    learned = _answer_text(columns.given[answer])
    if found and isinstance(learned, str) and behind.rstrip().endswith(learned.strip()) and learned.strip():
        columns.take_column(name, REPEATED)


def _about(columns: Columns, asked: str) -> str | None:
    """What an instruction is about, in a column of its own; None where the instruction says it already."""
    while (name := columns.name_of("input", said)) is not None:
        text = (said(columns.given[name]) or "").strip()
        if not _says(asked, text):
            return said(columns.take_column(name, "input"))
        columns.take_column(name, REPEATED)
    return None


def _pass_over_repeated(columns: Columns, asked: str) -> None:
    """Leave out instructions and questions that stand in the prompt already."""
    for name in columns.of_role("question"):
        text = (said(columns.given[name]) or "").strip()
        if text and _says(asked, text, anywhere=True):
            columns.take_column(name, REPEATED)


def _says(asked: str, text: str, anywhere: bool = False) -> bool:
    """Whether a text is a part of another one, and not by chance as "word" is of "the plural of this word"."""
    if text == asked.strip() or (len(text) >= _LONG and text in asked):
        return True
    where = rf"(?<!\w){re.escape(text)}(?!\w)" if anywhere else rf"[:\n\"'`]\s*{re.escape(text)}(?!\w)"
    return re.search(where, asked) is not None


def _put_several(values: dict[str, Any]) -> None:
    """Put several answers that are better, or worse, into `responses` with all pairs of them."""
    given = [values.get(key) for key in ("chosen", "rejected")]
    better, worse = ([each] if isinstance(each, str) else each for each in given)
    if not (any(map(_are_texts, given)) and _are_texts(better) and _are_texts(worse)):
        return
    for key in ("chosen", "rejected", "score_chosen", "score_rejected"):
        values.pop(key, None)
    values["responses"] = [*better, *worse]
    values["pairs"] = [[i, len(better) + j] for i in range(len(better)) for j in range(len(worse))]


def _are_texts(value: Any) -> TypeGuard[list[str]]:
    return isinstance(value, list) and bool(value) and all(isinstance(each, str) for each in value)


def _joined(before: list[dict[str, Any]], turns: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Turns behind others; a conversation's own system message takes the place of its column's."""
    return [*(before[1:] if _begins_with_system(before) and _begins_with_system(turns) else before), *turns]


def _answer_behind(context: list[dict[str, Any]], answer: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """An answer behind what it answers; where it repeats that, only a system message can be missing."""
    if _first(answer) == "assistant":
        return [*context, *answer]
    return _joined(context[:1] if _begins_with_system(context) else [], answer)


def _begins_with_system(turns: list[dict[str, Any]]) -> bool:
    return bool(turns) and turns[0]["role"] in ("system", "developer")


def _first(turns: list[dict[str, Any]]) -> str:
    """Who speaks first, the system aside."""
    return next((turn["role"] for turn in turns if turn["role"] not in ("system", "developer")), "")


def _put_target(columns: Columns, verdicts: Verdicts) -> bool:
    """Put the answer to learn, or to compare with, into `target`. Returns whether it is left out as a bad one."""
    values = columns.values
    compared = any(not is_empty(values.get(key)) for key in ("chosen", "rejected", "responses"))
    name = "target" if "target" in columns.given else columns.name_of("target", _is_answer)
    if name is None and not compared:  # a summary, in CarperAI's TL;DR; a single word is mostly a class
        name = columns.name_of("label", lambda value: isinstance(value, str) and len(value.split()) > 1)
    if compared and name not in REFERENCES:
        name = None
    turns = conversation(values.get("messages")) or conversation(values.get("prompt")) or []
    last = turns[-1] if turns and turns[-1]["role"] == "assistant" and not compared else None
    if name is None and last is None:
        return False
    labels = () if compared else columns.of_role("label")
    judged = next((each for each in labels if is_good(columns.given[each]) is not None), None)
    is_class = judged is None or judged in verdicts.classes  # a number that some row has above 1
    label = None if judged is None or is_class else columns.take_column(judged, "label")
    ignored = last is not None and any(
        last.get(key) is not None and is_good(last[key]) is False for key in _LEARNED
    )
    answer = None if name is None else columns.take_column(name, "target")
    if (label is not None and is_good(label) is False) or (ignored and name is None):
        values.pop("completion", None)
        if last is not None:
            values["messages"] = turns[:-1]
            values.pop("prompt", None)
        return True
    if name is not None:
        is_number = isinstance(answer, int | float) and not isinstance(answer, bool)
        values["target"] = answer if name == "target" and not is_number else _answer_text(answer)
    return False


def _is_answer(value: Any) -> bool:
    """Text, turns, or a number, as the result of a sum is; of a list of spellings the first, alone or in an object."""
    return isinstance(_answer_text(value), str) or conversation(value) is not None


def _answer_text(value: Any) -> Any:
    if isinstance(value, dict) and speaker_of(value) is None:
        value = next((value[key] for key in _TEXTS if key in value), None)
    if isinstance(value, list | tuple) and value and not isinstance(value[0], dict | list | tuple):
        value = value[0]
    return str(value) if isinstance(value, int | float) else value


def said(value: Any) -> str | None:
    """The text that a column holds, alone or in an object as WebGPT's questions; None where there is none."""
    if isinstance(value, dict) and speaker_of(value) is None:
        value = next((text for key in _TEXTS if isinstance(text := text_of(value.get(key)), str)), None)
    return value if isinstance(value, str) else None


def _system_text(value: Any) -> str | None:
    """What the system says, also as a turn or several."""
    turns = conversation(value)
    if turns is None and isinstance(value, list):
        value = text_of(value)
    return said(value) if turns is None else "\n".join(str(turn["content"]) for turn in turns)


def _unwrapped(row: dict[str, Any]) -> dict[str, Any]:
    """A row whose columns lie in the object of one of them, with all of them beside each other."""
    for name, sign in WRAPPED.items():
        inner = row.get(name)
        if isinstance(inner, dict) and (sign in inner or sign in row):
            row = {key: value for key, value in row.items() if key not in (name, sign)} | inner
    return row


def _in_turn(row: dict[str, Any]) -> dict[str, Any]:
    """A row with lists of texts for its speakers, as Chatbot Arena's, with each answer's whole conversation instead."""
    given = row.get("prompt")
    asked = _listed_texts(given) if isinstance(given, list) or str(given)[:1] == "[" else None
    if not asked:
        return row
    several = ("prompt", *KNOWN["responses"])
    found = {name: _listed_texts(value) for name, value in row.items() if standard(name) not in several}
    answers = {name: texts for name, texts in found.items() if texts and len(texts) == len(asked)}
    if not answers and (len(asked) > 1 or isinstance(row["prompt"], str)):
        return row
    if len(asked) == 1:
        return row | {name: texts[0] for name, texts in answers.items()} | {"prompt": asked[0]}
    turns = {
        name: [
            {"role": role, "content": said}
            for exchange in zip(asked, texts, strict=True)
            for role, said in zip(("user", "assistant"), exchange, strict=True)
        ]
        for name, texts in answers.items()
    }
    return row | turns | {"prompt": None}


def _listed_texts(value: Any) -> list[str] | None:
    """The texts of a list of nothing else, also where a table holds it as text."""
    if isinstance(value, str):
        value = stored_as_text(value)
    is_list = isinstance(value, list) and value and all(isinstance(each, str) for each in value)
    return value if is_list else None


def _texts(value: Any) -> list[str]:
    """Every text in a value, at any depth."""
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list | tuple):
        return [text for each in value for text in _texts(each)]
    return [value] if isinstance(value, str) else []
