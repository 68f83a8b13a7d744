"""What a model that thinks first says before its answer, and the answer behind that.

Where the thoughts begin is decided by the prompt as the model reads it: a template may open them there, and the
response then begins inside; it may open and close them, and there are none; or the model opens them itself.

A response that ends inside its trace is not scored. Its reward is set below that of the prompt's worst answer, by
`missing_eos_penalty` if that is set. Under a verifier it is 0 less that penalty.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from pydantic import Field

from rayflow.core.options import Options
from rayflow.core.rows import THINKING
from rayflow.models.chat.special_tokens import as_text, has_special, special_texts

_TAIL = 32
"""Tokens at the end of a prompt, and of a marker, at most."""
_WINDOW = 512


class Markers(Options):
    """The delimiters of a reasoning trace. They may contain special tokens.

    Attributes:
        opened: the text that opens the reasoning trace, such as "<think>".
        closed: the text that closes the reasoning trace, such as "</think>". Everything after its first occurrence
            is the answer.
    """

    opened: str = Field(min_length=1)
    closed: str = Field(min_length=1)


KNOWN = (
    Markers(opened="<think>", closed="</think>"),
    Markers(opened="<|channel|>", closed="<|channel|>final<|message|>"),  # gpt-oss
    Markers(opened="<|channel>", closed="<channel|>"),  # Gemma 4
    Markers(opened="[THINK]", closed="[/THINK]"),  # Mistral
    Markers(opened="<seed:think>", closed="</seed:think>"),
)
_FORMS = {
    "<think>": ("<think>\n", "\n</think>\n\n"),
    "<|channel|>": ("<|channel|>analysis<|message|>", "<|end|><|start|>assistant<|channel|>final<|message|>"),
    "<|channel>": ("<|channel>thought\n", "\n<channel|>"),
}
"""What models write before and behind their thoughts, by the opening marker, where that is more than the markers."""


@dataclass(frozen=True)
class Said:
    """What a model has said n times to one prompt; `thoughts` and `answers` together are the whole messages.

    Attributes:
        thoughts: n texts, from the marker that opens them, which may be the prompt's, to the blank space behind the one
            that closes them; "" where there are none.
        answers: n texts; "" where a response ended, or was cut, in its thoughts or right behind them.
        thought_tokens: [n] int32, how many of each response's tokens are thoughts.
        unfinished: [n] bool, which responses never came to an answer.
    """

    thoughts: tuple[str, ...]
    answers: tuple[str, ...]
    thought_tokens: np.ndarray
    unfinished: np.ndarray

    @classmethod
    def answers_alone(cls, responses: Sequence[str]) -> Said:
        """What was said without thinking, or is not told apart."""
        num = len(responses)
        return cls(("",) * num, tuple(responses), np.zeros(num, np.int32), np.zeros(num, bool))

    def endings(self, finish_reasons: Sequence[str]) -> tuple[str, ...]:
        """How each response ended, where this is told apart."""
        return tuple(
            THINKING if unfinished else reason
            for unfinished, reason in zip(self.unfinished.tolist(), finish_reasons, strict=True)
        )


def split(
    tokenizer: Any,
    prompt_token_ids: np.ndarray,
    responses: Sequence[str],
    token_ids: Sequence[np.ndarray],
    markers: Sequence[Markers] = KNOWN,
    is_chat: bool = True,
) -> Said:
    """Tell thoughts and answers apart.

    Args:
        tokenizer: of the model.
        prompt_token_ids: [P] int32, what it was asked.
        responses: n texts; an engine plugin may have removed their special tokens.
        token_ids: n arrays [R_i] int32.
        markers: those that the model may use.
        is_chat: whether a template wrote the prompt: a marker that it ends in then belongs to the message.
    """
    opened, before = opened_by(_decode(tokenizer, prompt_token_ids[-_TAIL:]), markers)
    if opened is None:  # one search of all responses rules most markers out
        together = "".join(responses)
        markers = [
            each
            for each in markers
            if each.opened in together or has_special(tokenizer, each.opened + each.closed)
        ]
        if not markers:
            return Said.answers_alone(responses)
    parts = [
        _split_one(tokenizer, text, ids, (opened,) if opened else markers, opened is not None)
        for text, ids in zip(responses, token_ids, strict=True)
    ]
    thoughts, answers, counts, unfinished = zip(*parts, strict=True) if parts else ((), (), (), ())
    if is_chat:
        thoughts = tuple(before + each for each in thoughts)
    return Said(thoughts, answers, np.array(counts, np.int32), np.array(unfinished, bool))


def opened_by(prompt: str, markers: Sequence[Markers]) -> tuple[Markers | None, str]:
    """The markers of the thoughts in which a prompt's text ends, and that end from there on; None and "" if none."""
    found = next((each for each in markers if prompt.rstrip().endswith(each.opened)), None)
    return found, "" if found is None else prompt[prompt.rindex(found.opened) :]


def written_form(markers: Markers) -> tuple[str, str]:
    """What a model writes before and after its thoughts."""
    return _FORMS.get(markers.opened, (markers.opened, markers.closed))


def without_markers(thoughts: str, markers: Sequence[Markers]) -> str:
    """The text of thoughts that begin with one of these markers."""
    text = thoughts.strip()
    for each in (each for each in markers if text.startswith(each.opened)):
        before, behind = (part.strip() for part in written_form(each))
        text = text.removeprefix(before if text.startswith(before) else each.opened)
        return text.removesuffix(behind if text.endswith(behind) else each.closed).strip()
    return text


def without_reasoning(tokenizer: Any, prompt_token_ids: np.ndarray, markers: Sequence[Markers]) -> np.ndarray:
    """The prompt with an empty reasoning trace, if its template opens one. A constrained response cannot close it."""
    opened, _ = opened_by(_decode(tokenizer, prompt_token_ids[-_TAIL:]), markers)
    if opened is None:
        return prompt_token_ids
    # As Qwen's template writes it with thinking switched off.
    end = f"\n{opened.closed}\n\n" if opened.closed == "</think>" else opened.closed
    return np.concatenate([prompt_token_ids, tokenizer.encode(end, add_special_tokens=False)], dtype=np.int32)


def begins_with_thoughts(response: str, markers: Sequence[Markers]) -> bool:
    """Whether a response opens its thoughts itself."""
    return any(response.lstrip().startswith(each.opened) for each in markers)


def answer_in(message: str, markers: Sequence[Markers], prompt: str = "") -> str:
    """The answer in a whole message, as data has it behind a prompt's text; "" where it ends in its thoughts."""
    opened, _ = opened_by(prompt, markers)
    for each in (opened,) if opened else markers:
        if opened or begins_with_thoughts(message, (each,)):
            return message.partition(each.closed)[2].lstrip()
    return message


def answer_as_text(tokenizer: Any, response: str, markers: Sequence[Markers]) -> str:
    """`special_tokens.as_text` of a response; where special tokens tell its thoughts apart, of what is behind them."""
    for each in markers:
        if begins_with_thoughts(response, (each,)) and has_special(tokenizer, each.opened + each.closed):
            thoughts, closed, answer = response.partition(each.closed)
            return thoughts + closed + as_text(tokenizer, answer)
    return as_text(tokenizer, response)


def _split_one(
    tokenizer: Any, response: str, token_ids: np.ndarray, markers: Sequence[Markers], is_inside: bool
) -> tuple[str, str, int, bool]:
    """Thoughts, answer, number of thought tokens, and whether it is unfinished."""
    for each in markers:
        is_special = has_special(tokenizer, each.opened + each.closed)
        is_removed = is_special and each.closed not in response
        said = _decode(tokenizer, token_ids) if is_removed else response
        if not (is_inside or begins_with_thoughts(said, (each,))):
            continue
        place = said.find(each.closed)
        if place < 0:
            return said, "", len(token_ids), True
        answer = said[place + len(each.closed) :].lstrip()
        thoughts = said[: len(said) - len(answer)]
        if is_removed:  # the response's own text has none, and ends before a stop string
            answer = response[len(_without(tokenizer, thoughts)) :]
        return thoughts, answer, _num_tokens_to(tokenizer, token_ids, each.closed), not answer
    return "", response, 0, False


def _num_tokens_to(tokenizer: Any, token_ids: np.ndarray, marker: str) -> int:
    """How many tokens there are up to the end of a marker's first place; a marker may be several, or a part of one."""
    for start in range(0, len(token_ids), _WINDOW):
        begin, end = max(0, start - _TAIL), min(len(token_ids), start + _WINDOW)

        def is_closed(stop: int, begin: int = begin) -> bool:
            return marker in _decode(tokenizer, token_ids[begin:stop])

        if is_closed(end):
            return begin + bisect_left(range(begin, end), True, key=is_closed)
    return len(token_ids)


def _without(tokenizer: Any, text: str) -> str:
    for token in special_texts(tokenizer):
        text = text.replace(token, "")
    return text


def _decode(tokenizer: Any, token_ids: np.ndarray) -> str:
    return tokenizer.decode(token_ids, skip_special_tokens=False)
