"""Text of models and datasets as HTML. It is escaped, and never interpreted as HTML or Markdown."""

from __future__ import annotations

import re
from collections.abc import Sequence

from markupsafe import Markup, escape

from rayflow.viewer.groups import Group, Response, Side

EXCERPT = 700
"""Characters of a text in a list."""
_BLOCKS = re.compile(
    r"(^```(?:(?!^```).)*^```[ \t]*$|<(tool_call|tool_response|tools)>(?:(?!</?\2>).)*</\2>)",
    re.MULTILINE | re.DOTALL,
)
_INVISIBLE = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")
"""Control characters, and those that change the order in which text appears."""


def marked(text: str, sought: str = "") -> Markup:
    """The text with each occurrence of `sought` marked, and control characters made visible."""
    parts = re.split(f"({re.escape(sought)})", text, flags=re.IGNORECASE) if sought else [text]
    shown = (
        _INVISIBLE.sub(lambda sign: f'<span class="control">U+{ord(sign[0]):04X}</span>', str(escape(part)))
        for part in parts
    )
    return Markup("".join(f"<mark>{part}</mark>" if place % 2 else part for place, part in enumerate(shown)))


def formatted(text: str, sought: str = "") -> Markup:
    """Like `marked`, with fenced code and tool calls in a monospace font. Every character stays."""
    parts = _BLOCKS.split(text)
    found = [marked(parts[0], sought)]
    for block, after in zip(parts[1::3], parts[3::3], strict=True):
        found += [
            Markup('<code class="block">{}</code>').format(marked(block, sought)),
            marked(after, sought),
        ]
    return Markup("").join(found)


def excerpt(text: str, sought: str = "") -> str:
    """The beginning and the end of a long text, or the passage around `sought`. The answer is usually at the end."""
    if len(text) <= EXCERPT + 100:
        return text
    hit = re.search(re.escape(sought), text, re.IGNORECASE) if sought else None
    start = max(0, hit.start() - 150) if hit else 0
    head, tail = text[start : start + EXCERPT - 200], text[max(start + EXCERPT - 200, len(text) - 200) :]
    skipped = len(text) - start - len(head) - len(tail)
    return f"{'… ' if start else ''}{head}{f' [… {skipped:,} characters …] ' if skipped else ''}{tail}"


def contains(texts: Sequence[str], sought: str) -> bool:
    """Whether a search finds any of them."""
    return bool(sought) and any(sought.lower() in text.lower() for text in texts)


def preview(side: Side, group: Group, sought: str, show: Sequence[str]) -> list[Response]:
    """The few responses that a list shows, by reward: those searched for, the first pair, the best and the worst."""
    count, every = 4 if len(group.sides) == 1 else 2, side.responses
    hits = [
        each
        for each in every
        if contains(each.texts, sought)
        or ("truncated" in show and each.is_truncated)
        or ("tool-errors" in show and each.has_errors)
    ]
    paired = [each for pair in group.pairs[:1] for each in (pair.chosen, pair.rejected)]
    wanted = [*hits[: count - 1], *paired, *every[:1], *every[-1:], *hits, *every]
    shown = list(dict.fromkeys(each.index for each in wanted))[:count]
    return [each for each in every if each.index in shown]
