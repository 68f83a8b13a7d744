"""A Jinja chat template that turns a bare question into the prompt of training.

It is the model's own template after a preamble that edits `messages`. `read_tokenizer` restores the model's own
template, because rayflow builds its prompts itself.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from itertools import product
from typing import Any

from rayflow.errors import DataError
from rayflow.models.chat.rendering import TODAY
from rayflow.models.chat.special_tokens import unmarked
from rayflow.models.chat.template import ChatOptions, brings_bos, templated
from rayflow.models.chat.tokenizer import EXPORTED_TEMPLATE
from rayflow.pipeline.prompt_format import SEVERAL
from rayflow.sources.prompt_template import filled, template_fields

QUESTION = "placeholder0question"
_DATE = re.compile(r"""strftime_now\((["'])(.*?)\1\)""")
# vLLM passes content as a list of parts if a template has a loop over `content`, so this one has none.
_PREAMBLE = """\
{%- set rayflow = namespace(messages=[], last=-1) -%}
{%- for turn in messages -%}
  {%- if turn['role'] == 'user' -%}{%- set rayflow.last = loop.index0 -%}{%- endif -%}
{%- endfor -%}
{%- set rayflow_adds_system = rayflow_system and messages[0]['role'] not in ['system', 'developer'] -%}
{%- if rayflow_adds_system and not rayflow_system_in_user -%}
  {%- set rayflow_content = [{'type': 'text', 'text': rayflow_system}] if rayflow_parts else rayflow_system -%}
  {%- set rayflow.messages = [{'role': 'system', 'content': rayflow_content}] -%}
{%- endif -%}
{%- for turn in messages -%}
  {%- set is_text = turn['content'] is string -%}
  {%- if turn['role'] == 'user' and (is_text or (turn['content'] | length == 1 and 'text' in turn['content'][0])) -%}
    {%- set text = turn['content'] if is_text else turn['content'][0]['text'] -%}
    {%- set is_filled = (rayflow_texts[0] ~ rayflow_texts[-1]) | trim
        and text.startswith(rayflow_texts[0]) and text.endswith(rayflow_texts[-1]) -%}
    {%- set text = rayflow_texts | join(text) if loop.index0 == rayflow.last and not is_filled else text -%}
    {%- set text = rayflow_system ~ '\\n\\n' ~ text if rayflow_adds_system and not rayflow.messages else text -%}
    {%- set rayflow_content = [{'type': 'text', 'text': text}] if rayflow_parts else text -%}
    {%- set rayflow.messages = rayflow.messages + [{'role': 'user', 'content': rayflow_content}] -%}
  {%- else -%}
    {%- set rayflow.messages = rayflow.messages + [turn] -%}
  {%- endif -%}
{%- endfor -%}
{%- set messages = rayflow.messages %}
"""
_PLAIN = "{{- messages[rayflow.last]['content'] -}}"


@dataclass(frozen=True)
class Prompting:
    """What training put around a question.

    Attributes:
        texts: the prompt template, split at its field. Two empty texts if the user writes the entire message.
        is_plain: the prompts were plain text, which no chat template has rendered.
    """

    chat: ChatOptions
    texts: tuple[str, ...] = ("", "")
    is_plain: bool = False

    @classmethod
    def of(cls, settings: dict[str, Any]) -> Prompting:
        """From a prompt format. One question cannot fill a template that has several columns."""
        template = settings["prompts"].get("prompt_template") or SEVERAL
        fields = set() if template == SEVERAL else set(template_fields(template))
        texts = (
            filled(template, dict.fromkeys(fields, QUESTION)).split(QUESTION)
            if len(fields) == 1
            else ("", "")
        )
        is_plain = settings["prompts"].get("chat") is False
        return cls(ChatOptions.model_validate(settings["chat"]), tuple(texts), is_plain)

    @property
    def adds_nothing(self) -> bool:
        return not (any(self.texts) or self.is_plain or self.chat.system or self.chat.template_kwargs)


def added_bos(tokenizer: Any) -> str:
    """The token that the tokenizer puts before a plain text; "" if it adds none."""
    ids = tokenizer.encode("a")
    return tokenizer.bos_token if len(ids) > 1 and ids[0] == tokenizer.bos_token_id else ""


def chat_template(tokenizer: Any, prompting: Prompting) -> str | None:
    """The template, which is checked against rayflow's own rendering. None if no form of it gives that prompt."""
    from jinja2 import TemplateError

    if prompting.is_plain:
        bos = "" if brings_bos(tokenizer, prompting.texts[0]) else added_bos(tokenizer)
        return _preamble(prompting, False, False) + f"{{{{- {bos!r} -}}}}{_PLAIN}"
    if tokenizer.chat_template is None:
        return None
    try:
        turns = [{"role": "user", "content": QUESTION.join(prompting.texts)}]
        wanted = unmarked(templated(tokenizer, turns, prompting.chat, add_generation_prompt=True))
    except DataError:
        return None
    # Training saw a fixed date.
    own = _DATE.sub(lambda call: repr(TODAY.strftime(call[2])), tokenizer.get_chat_template())
    for parts, system_in_user in product((False, True), repeat=2):
        template = _preamble(prompting, system_in_user, parts) + own
        try:
            rendered = tokenizer.apply_chat_template(
                [{"role": "user", "content": QUESTION}],
                chat_template=template,
                add_generation_prompt=True,
                tokenize=False,
            )
        except (TemplateError, TypeError):
            continue
        if rendered == wanted:
            return template
    return None


def _preamble(prompting: Prompting, system_in_user: bool, parts: bool) -> str:
    """Jinja reads Python's literals, so the user's text never becomes template code."""
    values = {
        "rayflow_system": prompting.chat.system or "",
        "rayflow_texts": list(prompting.texts),
        "rayflow_system_in_user": system_in_user,
        "rayflow_parts": parts,
    }
    lines = [f"{{%- set {name} = {value!r} -%}}" for name, value in values.items()]
    lines += [
        f"{{%- if {name} is not defined -%}}{{%- set {name} = {value!r} -%}}{{%- endif -%}}"
        for name, value in prompting.chat.template_kwargs.items()
        if name.isidentifier()
    ]
    return "\n".join([EXPORTED_TEMPLATE, *lines, _PREAMBLE])
