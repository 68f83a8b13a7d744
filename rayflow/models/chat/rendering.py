"""Applying a chat template so that every message reaches the prompt.

Templates drop messages without an error: some read `content` only as a list of parts, and some skip roles that they do
not know. So each sequence of roles is first rendered with placeholders. Placeholders, unlike real messages, are not
affected by what a template may rightly change, such as surrounding whitespace or earlier reasoning.

| the template | the remedy |
|---|---|
| reads `content` as a list of parts (SmolVLM, Idefics, LLaVA-NeXT) | one text part |
| drops or rejects a `developer` message | it becomes `system` |
| drops or rejects a `system` message (Gemma 2) | it and a blank line precede the next user message |
| drops a tool result or earlier turns | they go into a user message; merged turns are labelled `role: text` |
| renders the system message only if the last turn is the user's (Mistral) | training uses the prompt of sampling |
| still drops a message, or more than half of its words | the row fails |
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date
from functools import lru_cache
from typing import Any

from rayflow.errors import DataError

logger = logging.getLogger(__name__)

Turn = Mapping[str, Any]
"""A `Message`, with whatever else a chat template reads, such as `tool_calls`."""

TODAY = date(2024, 7, 26)
"""For templates that write today's date, as Llama 3's and gpt-oss's do: a prompt has the same tokens on every day. It
is the date that Llama's template writes where it knows none."""
_SYSTEM_ROLES = ("system", "developer")
_PARTS_ROLES = (
    (),
    ("system", "developer", "user", "assistant", "tool"),
    ("user", "assistant"),
    ("user",),
    ("system", "developer", "user"),
    _SYSTEM_ROLES,
)
"""The roles whose content a template may want as a list of parts, in the order in which they are tried."""

_Groups = tuple[tuple[str, tuple[int, ...]], ...]
"""For each message that the template gets: its role, and the indices of the given messages that it holds."""


class DroppedMessageError(DataError):
    """A chat template leaves a message out, however it is passed."""


@dataclass(frozen=True)
class _Layout:
    """How a conversation is passed to a template, and the indices of the messages that it still drops."""

    groups: _Groups
    parts_roles: tuple[str, ...] = ()
    dropped: frozenset[int] = frozenset()

    def messages(self, turns: Sequence[Turn]) -> list[dict[str, Any]]:
        messages = []
        for role, indices in self.groups:
            message = {**turns[indices[-1]], "role": role}
            if len(indices) > 1:
                message = {"role": role, "content": _merged([turns[index] for index in indices])}
            if role in self.parts_roles and isinstance(message.get("content"), str):
                message["content"] = [{"type": "text", "text": message["content"]}]
            messages.append(message)
        return messages


@dataclass(frozen=True)
class _Probe:
    """A conversation, or one with placeholders for its texts. `key` stands for the fields that cannot be hashed."""

    tokenizer: Any
    template: str
    add_generation_prompt: bool
    key: str
    turns: Sequence[Turn] = field(compare=False)
    settings: Mapping[str, Any] = field(compare=False)

    def best_layout(self, groups: _Groups) -> _Layout | None:
        """The form of content with which the fewest messages are dropped; None if the template rejects every form."""
        # Beside tool calls a template may leave out the text.
        expected = {
            index: _placeholder(index)
            for index, turn in enumerate(self.turns)
            if turn.get("content") == _placeholder(index) and not turn.get("tool_calls")
        }
        best = None
        for roles in _PARTS_ROLES:
            messages = _Layout(groups, roles).messages(self.turns)
            try:
                text = _apply(self.tokenizer, messages, self.settings, self.add_generation_prompt).lower()
            except DataError:
                continue
            if roles and ("[{'type': 'text'" in text or '[{"type": "text"' in text):
                continue  # the template printed the list itself
            dropped = frozenset(index for index, each in expected.items() if each not in text)
            if best is None or len(dropped) < len(best.dropped):
                best = _Layout(groups, roles, dropped)
            if not dropped:
                break
        return best


def render(
    tokenizer: Any, turns: Sequence[Turn], settings: Mapping[str, Any], add_generation_prompt: bool = False
) -> str:
    """The text of a conversation under the tokenizer's chat template.

    Args:
        tokenizer: has a chat template.
        turns: the messages.
        settings: variables of the template, `tools` included.
        add_generation_prompt: end where the assistant's next message begins.

    Raises:
        DroppedMessageError: the template leaves a message out.
        DataError: the template rejects the messages.
    """
    template, key = str(tokenizer.chat_template), repr((turns, settings))
    return _rendered(_Probe(tokenizer, template, add_generation_prompt, key, turns, settings))


@lru_cache(maxsize=4)  # a prompt is rendered again for each of its responses
def _rendered(conversation: _Probe) -> str:
    tokenizer, turns, settings = conversation.tokenizer, conversation.turns, conversation.settings
    add_generation_prompt = conversation.add_generation_prompt
    layout = _layout(_probe(tokenizer, turns, settings, add_generation_prompt))
    text = _apply(tokenizer, layout.messages(turns), settings, add_generation_prompt)
    if layout.dropped:
        index = min(layout.dropped)
        raise DroppedMessageError(
            f"The chat template of {tokenizer.name_or_path} drops message {index + 1} (role "
            f"'{turns[index]['role']}'). Correct the model's chat template, or remove such messages."
        )
    if add_generation_prompt:
        for note in _notes(tokenizer, layout, turns):
            _warn_once(note)
    return text


def prompt_notes(tokenizer: Any, turns: Sequence[Turn], settings: Mapping[str, Any]) -> list[str]:
    """One sentence for each role whose messages are moved so that the template keeps them."""
    return _notes(tokenizer, _layout(_probe(tokenizer, turns, settings, True)), turns)


def _notes(tokenizer: Any, layout: _Layout, turns: Sequence[Turn]) -> list[str]:
    moves = {
        (turns[index]["role"], role)
        for role, indices in layout.groups
        for index in indices
        if turns[index]["role"] != role or (role == "user" and index != indices[-1])
    }
    return [
        f"The chat template of {tokenizer.name_or_path} drops or rejects some '{given}' messages. Their text is "
        f"passed in a '{role}' message instead."
        for given, role in sorted(moves)
    ]


@lru_cache(maxsize=64)
def _warn_once(note: str) -> None:
    logger.warning(note)


def _placeholder(index: int) -> str:
    return f"placeholder{index}text"


def _probe(
    tokenizer: Any, turns: Sequence[Turn], settings: Mapping[str, Any], add_generation_prompt: bool
) -> _Probe:
    blank = [
        {**turn, "content": _placeholder(index)}
        if isinstance(content := turn.get("content"), str) and content.strip()
        else turn
        for index, turn in enumerate(turns)
    ]
    template = str(tokenizer.chat_template)
    return _Probe(tokenizer, template, add_generation_prompt, repr((blank, settings)), blank, settings)


@lru_cache(maxsize=256)
def _layout(probe: _Probe) -> _Layout:
    """The smallest change to a conversation with which the template writes all of it."""
    roles = [turn["role"] for turn in probe.turns]
    unchanged = _groups(roles, ())
    given = probe.best_layout(unchanged)
    if given is not None and not given.dropped:
        return given
    roles = ["system" if role == "developer" else role for role in roles]
    system = {index for index, role in enumerate(roles) if role == "system"}
    is_answered = not probe.add_generation_prompt and roles[-1:] == ["assistant"]
    answer = {len(roles) - 1} if is_answered else set()
    moved: set[int] = set()
    while True:
        layout = probe.best_layout(_groups(roles, moved))
        if layout is not None and not layout.dropped:
            return layout
        # A template that rejects system messages may still accept one at the start.
        more = (system - {0} - moved or system) if layout is None else set(layout.dropped) - answer
        if more <= moved:
            return given or _Layout(unchanged)
        moved |= more


def _groups(roles: Sequence[str], moved: Collection[int]) -> _Groups:
    """Each moved message joins the next user message; without one, the user message before it, or becomes one."""
    groups: list[tuple[str, tuple[int, ...]]] = []
    waiting: list[int] = []

    def flush() -> None:
        before = groups.pop()[1] if groups and groups[-1][0] == "user" else ()
        groups.append(("user", (*before, *waiting)))
        waiting.clear()

    for index, role in enumerate(roles):
        if index in moved:
            waiting.append(index)
        elif role == "user":
            groups.append((role, (*waiting, index)))
            waiting.clear()
        else:
            can_wait = "user" in roles[index:] and all(roles[each] == "system" for each in waiting)
            if waiting and not can_wait:
                flush()
            groups.append((role, (index,)))
    if waiting:
        flush()
    return tuple(groups)


def _merged(turns: Sequence[Turn]) -> str:
    """Several messages as one text. Roles are named unless all of it is instructions and the user's words."""
    is_dialogue = any(turn["role"] not in (*_SYSTEM_ROLES, "user") for turn in turns)
    texts = (f"{turn['role']}: {turn['content']}" if is_dialogue else turn["content"] for turn in turns)
    return "\n\n".join(filter(None, texts))


def _apply(
    tokenizer: Any, messages: list[dict[str, Any]], settings: Mapping[str, Any], add_generation_prompt: bool
) -> str:
    from jinja2 import TemplateError  # here, for every configuration imports this module

    today = {"strftime_now": TODAY.strftime} if "strftime_now" in str(tokenizer.chat_template) else {}
    try:
        return tokenizer.apply_chat_template(
            messages, **{**today, **settings}, add_generation_prompt=add_generation_prompt, tokenize=False
        )
    except (TemplateError, TypeError) as error:  # such as: two turns of one role in a row
        raise DataError(f"The chat template rejects these messages: {error}") from error
