r"""Conversations in the forms that people store them in, as a list of turns with a `role` and a `content`.

| form | a turn |
|---|---|
| OpenAI's, with text or parts of text | `{"role": "user", "content": "Hi"}` |
| ShareGPT | `{"from": "human", "value": "Hi"}` |
| Google's | `{"role": "user", "parts": [{"text": "Hi"}]}` |
| a question with its answer | `["Hi", "Hello!"]`, `{"human": "Hi", "assistant": "Hello!"}` |
| texts in turn, the first a user's | `"Hi"` |
| as text, which tables can hold | the JSON of any of these, or what Python prints for it |
| a dialogue | `"\n\nHuman: Hi\n\nAssistant: Hello!"` |

What is none of these stays as it is; `fields.turns` checks the result.
"""

from __future__ import annotations

import ast
import io
import json
import re
import tokenize
from itertools import cycle
from typing import Any

from rayflow.sources.limits import LimitError, check_row

ROLES = {
    "system": "system",
    "developer": "developer",
    **dict.fromkeys(("user", "human", "prompter", "customer"), "user"),
    **dict.fromkeys(
        ("assistant", "gpt", "chatgpt", "bot", "model", "ai", "chatbot", "bing", "bard"), "assistant"
    ),
    **dict.fromkeys(
        ("tool", "observation", "function", "function_response", "tool_response", "ipython"), "tool"
    ),
}
"""What a turn says of its speaker, in whatever case, and the role of it."""
_SPEAKER = ("role", "from", "speaker", "sender")
_SAID = ("content", "value", "text", "parts", "message", "utterance")
_TEXT_PARTS = ("text", "input_text", "output_text")
_CALLS = ("function_call", "tool_call")
"""Speakers of ShareGPT's turns that are nothing but calls of tools, as JSON."""
_EXCHANGES = (
    *(("human", "assistant"), ("user", "assistant"), ("input", "output"), ("prompt", "response")),
    *(("instruction", "output"), ("question", "answer"), ("query", "response")),
)

_DIALOGUE = re.compile(r"\n\n(Human|Assistant):")
_MARKED = re.compile(r"\n?<extra_id_1>(User|Assistant)\n")
TOKEN = re.compile(r"<\|[^|>\s]+\|>|</?s>|\[/?INST\]|<(start|end)_of_turn>")
"""What looks like a special token of a chat template."""
_TEMPLATED = re.compile(r"<\|im_start\|>(\w+)\n(.*?)(?:<\|im_end\|>\s*|\Z)", re.DOTALL)


def conversation(value: Any) -> list[Any] | None:
    """The turns of a value; None where it is no conversation, or nothing but texts (see `alternating`)."""
    if isinstance(value, str):
        value = stored_as_text(value)
    if isinstance(value, dict):
        value = rows_of_lists(value) or [value]
    if not isinstance(value, list | tuple) or not value:
        return None
    if all(isinstance(each, dict) and speaker_of(each) for each in value):
        return [_turn(each) for each in value]
    exchanges = [_exchange(each) for each in value]
    if all(exchanges):
        return [turn for exchange in exchanges for turn in exchange]
    return None


def alternating(value: Any) -> list[Any] | None:
    """The same, also of texts that a user and an assistant say in turn: only where a column can be nothing else."""
    if isinstance(value, list) and value and all(isinstance(each, str) for each in value):
        roles = cycle(("user", "assistant"))
        return [{"role": role, "content": each} for role, each in zip(roles, value, strict=False)]
    return conversation(value)


def stored_conversation(value: str) -> list[Any] | None:
    """The turns of a conversation that a table holds as text; None of a text, also of one that asks about some JSON."""
    turns = stored_as_text(value)
    if (
        isinstance(turns, list)
        and turns
        and all(isinstance(turn, dict) and speaker_of(turn) for turn in turns)
    ):
        found = [_turn(turn) for turn in turns]
        return (
            found
            if all(turn["role"] in ROLES.values() and isinstance(turn["content"], str) for turn in found)
            else None
        )
    return None


def stored_as_text(value: str) -> Any:
    """The list or object that a text is the JSON of, or Python's own notation; None where it is a text."""
    begin = value.lstrip()[:6]
    if not (begin[:1] in ("[", "{") or begin == "array(") or value.rstrip()[-1:] not in ("]", "}", ")"):
        return None
    for read in (json.loads, printed_value):
        try:
            found = read(value)
            check_row(found)
        except LimitError:
            return None
        except (ValueError, SyntaxError, RecursionError, MemoryError):
            continue
        return found if isinstance(found, list | dict) else None
    return None


def rows_of_lists(value: Any) -> list[dict[str, Any]] | None:
    """The objects that older libraries store as one, with a list for each key; None of anything else."""
    if (
        not isinstance(value, dict)
        or not value
        or not all(isinstance(each, list) and each for each in value.values())
    ):
        return None
    if len({len(each) for each in value.values()}) > 1:
        return None
    return [dict(zip(value, each, strict=True)) for each in zip(*value.values(), strict=True)]


def dialogue(value: str) -> list[dict[str, str]] | None:
    r"""The turns of a text of the form "\n\nHuman: ..\n\nAssistant:"; None of another one.

    An open "Assistant:" at the end is where the answer begins, and no turn. Turns of one speaker are joined: many chat
    templates refuse two in a row.
    """
    before, *parts = _DIALOGUE.split(value if value.startswith("\n\n") else f"\n\n{value}")
    if before.strip() or not parts or parts[0] != "Human":
        return None
    turns: list[dict[str, str]] = []
    for speaker, said in zip(parts[::2], parts[1::2], strict=True):
        role = ROLES[speaker.lower()]
        if turns and turns[-1]["role"] == role:
            turns[-1]["content"] += f"\n\n{said.strip()}"
        else:
            turns.append({"role": role, "content": said.strip()})
    if turns[-1] == {"role": "assistant", "content": ""}:
        turns.pop()
    return turns


def marked_dialogue(value: str) -> list[dict[str, str]] | None:
    """The turns of a text with NeMo's marks between them, as HelpSteer 2 has it; None of another one."""
    first, *parts = _MARKED.split(value)
    if not parts:
        return None
    turns = [{"role": "user", "content": first}] if first.strip() else []
    turns += [
        {"role": ROLES[who.lower()], "content": said}
        for who, said in zip(parts[::2], parts[1::2], strict=True)
    ]
    return turns[:-1] if turns[-1] == {"role": "assistant", "content": ""} else turns


def templated_dialogue(value: str) -> list[dict[str, str]] | None:
    """The turns of a text that ChatML's template has written, up to where the answer begins; None of another one."""
    found = list(_TEMPLATED.finditer(value))
    turns = [{"role": ROLES.get(turn[1], turn[1]), "content": turn[2]} for turn in found]
    is_whole = "".join(turn[0] for turn in found).strip() == value.strip()
    if turns and turns[-1]["role"] == "assistant" and not turns.pop()["content"].strip():
        return turns if is_whole and turns else None
    return (
        turns
        if is_whole and turns and turns[-1]["role"] != "assistant" and found[-1][0].rstrip().endswith(">")
        else None
    )


def is_templated(text: str) -> bool:
    """Whether a text begins as one that a chat template has written."""
    return TOKEN.match(text.lstrip()) is not None


def is_message(value: Any) -> bool:
    """Whether a value is an object with a known speaker, and with content or tool calls."""
    speaker = speaker_of(value) if isinstance(value, dict) else None
    if speaker is None or value[speaker].strip().lower() not in (*ROLES, *_CALLS):
        return False
    return any(key in value for key in (*_SAID, "tool_calls", "function_call"))


def speaker_of(turn: dict[str, Any]) -> str | None:
    """The key of a turn that says who speaks; None of what is no turn."""
    for key in _SPEAKER:
        if isinstance(turn.get(key), str):
            return key
    is_langchain = turn.get("type") in ("human", "ai", "system", "tool") and "content" in turn
    return "type" if is_langchain else None


def _turn(turn: dict[str, Any]) -> dict[str, Any]:
    """With the keys `role` and `content` first, and whatever else it has behind them."""
    if len(turn) == 2 and turn.get("role") in ("user", "assistant") and isinstance(turn.get("content"), str):
        return {"role": turn["role"], "content": turn["content"]}
    speaker = speaker_of(turn)
    said = next((key for key in _SAID if turn.get(key) is not None), "content")
    rest = {key: value for key, value in turn.items() if key not in (speaker, said) and value is not None}
    role = turn[speaker or "role"]
    if role in _CALLS and isinstance(call := stored_as_text(str(turn.get(said))), dict | list):
        return {
            "role": "assistant",
            "content": "",
            "tool_calls": call if isinstance(call, list) else [call],
            **rest,
        }
    return {"role": ROLES.get(role.strip().lower(), role), "content": text_of(turn.get(said)), **rest}


def text_of(content: Any) -> Any:
    """Parts that are all text as one, joined as vLLM joins them; anything else as it is."""
    if not isinstance(content, list | tuple) or not content:
        return content
    parts = [_part(part) for part in content]
    texts = [part for part in parts if isinstance(part, str)]
    return "\n".join(texts) if len(texts) == len(parts) else content


def _part(part: Any) -> Any:
    return part.get("text") if isinstance(part, dict) and part.get("type", "text") in _TEXT_PARTS else part


def _exchange(value: Any) -> list[dict[str, str]]:
    """A question and its answer as two turns, or as one where nothing is answered yet."""
    if isinstance(value, list | tuple) and len(value) == 2 and isinstance(value[0], str):
        asked, answered = value
    elif isinstance(value, dict):
        keys = next(
            (keys for keys in _EXCHANGES if isinstance(value.get(keys[0]), str) and keys[1] in value), None
        )
        if keys is None:
            return []
        asked, answered = (value[key] for key in keys)
    else:
        return []
    if answered is not None and not isinstance(answered, str):
        return []
    turns = [{"role": "user", "content": asked}]
    return [*turns, {"role": "assistant", "content": answered}] if answered else turns


_ADJACENT = re.compile(r"""['"\]}]\s+['"\[{]|\barray\(""")
"""What numpy prints between the items of an array: no comma. To Python, two texts are then one."""
_ENDS = (tokenize.STRING, tokenize.NUMBER, tokenize.NAME)
_LAYOUT = (tokenize.NEWLINE, tokenize.NL, tokenize.INDENT, tokenize.DEDENT, tokenize.ENDMARKER)


def printed_value(text: str) -> Any:
    """The value that a text is Python's notation of, also with numpy's arrays in it.

    Raises:
        ValueError, SyntaxError: it is none, or it leaves open where one item ends.
    """
    if _ADJACENT.search(text) is None:
        try:
            return ast.literal_eval(text)
        except (ValueError, SyntaxError):
            pass  # an array of numbers
    try:
        return ast.literal_eval(_with_commas(text))
    except tokenize.TokenError as error:
        raise ValueError(str(error)) from None


def _with_commas(text: str) -> str:
    """The text with commas where numpy leaves them out, and without the names of its arrays."""
    written: list[str] = []
    opened: list[tuple[str, set[str]]] = []  # brackets, and how the items in each are separated
    follows = False  # whether a value has just ended
    tokens = iter(tokenize.generate_tokens(io.StringIO(text.strip()).readline))
    for token in tokens:
        if token.type in _LAYOUT:
            continue
        said = token.string
        if said in ("array", "dtype"):
            if said == "dtype":  # array([..], dtype=object)
                written.pop()
                next(tokens), next(tokens)
            continue
        begins = token.type in _ENDS or said in ("[", "{", "(", "-")
        if follows and begins:
            if not opened or opened[-1][0] != "[":
                raise ValueError("two values have no separator between them")
            opened[-1][1].add(" ")
            written.append(",")
        if said == "," and opened:
            opened[-1][1].add(",")
        if said in ("[", "{", "("):
            opened.append((said, set()))
        elif said in ("]", "}", ")") and opened and len(opened.pop()[1]) > 1:
            raise ValueError("some items are separated by commas, and others are not")
        written.append("None" if said == "nan" else said)
        follows = token.type in _ENDS or said in ("]", "}", ")")
    return " ".join(written)
