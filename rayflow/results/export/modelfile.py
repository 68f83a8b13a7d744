"""Ollama's Modelfile. Ollama reads no Jinja, so its Go template is derived from rendered conversations."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rayflow.errors import DataError
from rayflow.models.chat.special_tokens import unmarked
from rayflow.models.chat.template import templated
from rayflow.models.chat.turn_end import turn_end
from rayflow.results.export.chat_template import QUESTION, Prompting, added_bos

FILE = "Modelfile"
_SYSTEM, _EARLIER, _ANSWER = "placeholder1system", "placeholder2earlier", "placeholder3answer"
_FIND_LAST = (
    "{{- $last := -1 }}{{ $question := `` }}\n"
    "{{- range $i, $m := .Messages }}"
    "{{ if eq $m.Role `user` }}{{ $last = $i }}{{ $question = $m.Content }}{{ end }}{{ end }}"
)


def modelfile(tokenizer: Any, prompting: Prompting, max_tokens: int, stop: Sequence[str]) -> str | None:
    """None if the chat template cannot be translated."""
    if not prompting.is_plain and tokenizer.chat_template is None:
        return None
    try:
        body = _plain(tokenizer, prompting) if prompting.is_plain else _chat(tokenizer, prompting)
    except (
        DataError,
        ValueError,
    ):  # the template rejects a conversation, or does not write each message once
        return None
    end = turn_end(tokenizer)
    # A Modelfile has no escape for its triple quotes.
    stops = dict.fromkeys(each for each in (*end.stop_tokens, end.text, *stop) if each and '"""' not in each)
    lines = [
        "FROM .",
        f'TEMPLATE """{_FIND_LAST}\n{body}"""',
        "PARAMETER temperature 0",
        "PARAMETER repeat_penalty 1",
        f"PARAMETER num_predict {max_tokens}",
        *(f'PARAMETER stop """{each}"""' for each in stops),
    ]
    return "\n".join(lines) + "\n"


def _plain(tokenizer: Any, prompting: Prompting) -> str:
    first, *others = prompting.texts
    return _question([first.removeprefix(added_bos(tokenizer)), *others])


def _chat(tokenizer: Any, prompting: Prompting) -> str:
    def rendered(*turns: tuple[str, str]) -> str:
        messages = [{"role": role, "content": content} for role, content in turns]
        text = unmarked(templated(tokenizer, messages, prompting.chat, add_generation_prompt=True))
        return text.removeprefix(added_bos(tokenizer))  # Ollama adds it too

    opening, closing = rendered(("user", QUESTION)).split(QUESTION)
    before_system, after_system = (
        rendered(("system", _SYSTEM), ("user", QUESTION)).split(QUESTION)[0].split(_SYSTEM)
    )
    _, later = rendered(("user", _EARLIER), ("assistant", _ANSWER), ("user", QUESTION)).split(_EARLIER)
    after_user, after_answer = later.split(QUESTION)[0].split(_ANSWER)
    texts = list(prompting.texts)
    bare = opening + QUESTION + closing
    if rendered(("user", f" {QUESTION}")) == bare:  # the template trims messages
        texts[0] = texts[0].lstrip()
    if rendered(("user", f"{QUESTION}\n")) == bare:
        texts[-1] = texts[-1].rstrip()
    return "\n".join(
        [
            f"{{{{- if .System }}}}{_text(before_system)}{{{{ .System }}}}{_text(after_system)}",
            f"{{{{- else }}}}{_text(opening)}{{{{ end }}}}",
            "{{- range $i, $m := .Messages }}",
            "{{- if eq $i $last }}",
            _question(texts) + _text(closing),
            f"{{{{- else if eq $m.Role `user` }}}}{{{{ $m.Content }}}}{_text(after_user)}",
            "{{- else if eq $m.Role `assistant` }}{{ $m.Content }}"
            f"{{{{ if lt $i $last }}}}{_text(after_answer)}{{{{ end }}}}",
            "{{- end }}{{ end }}",
        ]
    )


def _question(texts: Sequence[str]) -> str:
    """The filled prompt template. As in the Jinja template, a message that is filled already stays as it is."""
    filled = "{{ $question }}".join(map(_text, texts))
    first, last = texts[0], texts[-1]
    if not (first + last).strip():
        return "{{- `` }}" + filled
    # Go templates have no hasSuffix and no subtraction. The length of what follows n bytes is len - n.
    start, end = len(first.encode()), len(last.encode())
    is_filled = (
        f"and (ge (len $question) {start + end}) (eq (slice $question 0 {start}) {_literal(first)}) "
        f"(eq (slice $question (len (slice $question {end}))) {_literal(last)})"
    )
    return f"{{{{- if {is_filled} }}}}{{{{ $question }}}}\n{{{{- else }}}}{filled}{{{{ end }}}}"


def _text(text: str) -> str:
    return f"{{{{ {_literal(text)} }}}}" if text else ""


def _literal(text: str) -> str:
    """A Go string. A quote could end the Modelfile's value, and its parser drops unprintable characters."""
    escapes = {"\n": "\\n", "\\": "\\\\", '"': "\\x22"}
    return '"' + "".join(escapes.get(c, c if c.isprintable() else f"\\U{ord(c):08x}") for c in text) + '"'
