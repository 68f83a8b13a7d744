"""The names of prompts and pairs: the same on every machine and in every run."""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Iterable, Sequence
from json.encoder import encode_basestring
from typing import Any

from rayflow.core.rows import Message

_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def prompt_id(
    prompt: str | None, messages: tuple[Message, ...] | list[Message], responses: tuple[str, ...] = ()
) -> str:
    """Content hash that names a prompt, the same on every machine and in every run.

    Args:
        prompt: the text, or None for a chat prompt.
        messages: the chat turns.
        responses: given responses that belong to the row, in order; none names the prompt alone.

    Returns:
        16 hexadecimal digits of SHA-256 over the content's canonical JSON.
    """
    if prompt is not None:
        text = _json(prompt)
    else:
        text = "[" + ",".join([f"[{_json(m['role'])},{_json(m['content'])}]" for m in messages]) + "]"
    if responses:
        text = f'{{"prompt":{text},"responses":[{",".join(map(_json, responses))}]}}'
    return _hashed(text)


def labelled_id(example_id: str, pairs: Iterable[Sequence[int]], scores: Iterable[float]) -> str:
    """Content hash of an example together with its labels, in the form of `prompt_id`.

    Args:
        example_id: names the prompt and the responses.
        pairs: (chosen, rejected) as indices into the responses; their order says nothing.
        scores: one for each response, NaN where there is none.
    """
    numbers = [float(score) + 0.0 if math.isfinite(score) else None for score in scores]  # -0.0 becomes 0.0
    labels = sorted([int(chosen), int(rejected)] for chosen, rejected in pairs)
    if not labels and not numbers:
        return _hashed(f'{{"example":{_json(example_id)},"pairs":[],"scores":[]}}')
    return _hashed(_json({"example": example_id, "pairs": labels, "scores": numbers}))


def _json(value: Any) -> str:
    """`_encode` builds an encoder for each list or object, which takes longer than hashing a prompt."""
    return encode_basestring(value) if type(value) is str else _encode(value)


def _hashed(canonical: str) -> str:
    return hashlib.sha256(canonical.encode()).hexdigest()[:16]


def pair_id(prompt_id: str, chosen: int, rejected: int) -> str:
    """The path that names one pair: `<prompt_id>/<chosen>><rejected>`, candidate indices."""
    return f"{prompt_id}/{chosen}>{rejected}"
