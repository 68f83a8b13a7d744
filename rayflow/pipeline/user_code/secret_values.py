"""Finds what looks like a secret in a statement of Python, before that statement is written to a file."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

from rayflow.redaction import hide, names_a_secret

_SMALL = 32
"""A statement with more texts is data, such as a table of ids, in which random texts are no sign of a secret."""
_MAYBE_SECRET = re.compile(r"(?:keys?|tokens?|secrets?|pass|passphrase|pw|pat|cookie|creds?)$", re.IGNORECASE)
_PASSWORD = re.compile(r"(?:passw(?:or)?d|passphrase|secret|authorization)$", re.IGNORECASE)
_ALPHANUMERIC = re.compile(r"[A-Za-z0-9]{20,}")
_SYLLABLE = re.compile(r"[A-Z]?[a-z]+|[A-Z]+|\d+")


def named_texts(node: ast.AST, name: str = "") -> Iterator[tuple[str, str]]:
    """Each text with the nearest name that it is given: a variable, a parameter, an attribute or a key."""
    inside: list[tuple[ast.AST, str]] = [(child, "") for child in ast.iter_child_nodes(node)]
    match node:
        case ast.Constant(str(text)):
            yield name, text
        case ast.Constant(bytes(raw)):
            yield name, raw.decode(errors="replace")
        case ast.Assign([*_, target], value) | ast.AnnAssign(target, _, ast.expr() as value):
            inside = [(target, ""), (value, _name_of(target))]
        case ast.keyword(key, value):
            inside = [(value, key or "")]
        case ast.Dict(keys, values):
            inside = [*((key, "") for key in keys if key), *zip(values, map(_name_of, keys), strict=True)]
        case ast.arguments():
            positional = reversed([*node.posonlyargs, *node.args])
            pairs = [*zip(reversed(node.defaults), positional, strict=False)]
            pairs += [
                (each, key) for each, key in zip(node.kw_defaults, node.kwonlyargs, strict=True) if each
            ]
            inside = [(default, parameter.arg) for default, parameter in pairs]
        case ast.Tuple() | ast.List() | ast.Set():
            inside = [(child, name) for child in node.elts]
    for child, called in inside:
        yield from named_texts(child, called)


def holds_secret(texts: list[tuple[str, str]]) -> bool:
    """By its name, by its syntax, by being random, or by being the value of a secret environment variable."""
    joined = "\n".join(text for _, text in texts)
    if hide(joined) != joined:
        return True
    if len(texts) <= _SMALL and any(map(_is_random, _ALPHANUMERIC.findall(joined))):
        return True
    return any(_is_named_secret(re.sub(r"_?\d+$", "", name), text) for name, text in texts if name and text)


def _is_named_secret(name: str, text: str) -> bool:
    """ANSWER_KEY = "answer" and THINK_TOKEN = "</think>" are not."""
    if _PASSWORD.search(name):
        return True
    if len(text) < 8 or text[0] in "<[" or len(text.split()) > 1:
        return False
    return names_a_secret(name) or bool(_MAYBE_SECRET.search(name) and re.search(r"\d", text))


def _is_random(word: str) -> bool:
    """A class's name or an alphabet changes between letters, capitals and digits far less often."""
    return len(word) / len(_SYLLABLE.findall(word)) < 3.5


def _name_of(node: ast.AST | None) -> str:
    match node:
        case ast.Name(name) | ast.Attribute(_, name) | ast.Constant(str(name)):
            return name
        case ast.Subscript(_, key):
            return _name_of(key)
    return ""
