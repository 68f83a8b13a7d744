"""The text in which a pairwise ranker reads two responses, the same in training and at inference.

A language model's verdict is the probability it puts on the letter that names the better response. An encoder reads
no letters (see `models.rankers`).

Source: RSO (arXiv:2309.06657) section 3.3, whose ranker reads "[CONTEXT] .. [RESPONSE A] .. [RESPONSE B] ..".
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any

import numpy as np

from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, ModelError
from rayflow.models.chat.special_tokens import as_text, spaced, token_ids
from rayflow.models.loading import ranker_form

LETTERS = (" A", " B")
_VARIABLES = ("prompt", "messages", "response_a", "response_b", "bos_token")


class RankerPrompt:
    """The token ids of one ranker's inputs.

    Attributes:
        form: see `models.rankers`.
        labels: what stands for A and for B: the letters' token ids, or 0 and 1 for an encoder.
    """

    def __init__(
        self, config: Any, tokenizer: Any, template: str | None = None, letters: tuple[str, str] = LETTERS
    ) -> None:
        self.form, self.tokenizer, self._template = ranker_form(config), tokenizer, template
        if self.form != "encoder":
            self.labels = letter_ids(tokenizer) if letters == LETTERS else _single_tokens(tokenizer, letters)
            return
        self.labels = (0, 1)
        if template is not None or letters != LETTERS:
            raise ConfigError(
                f"Ranker '{tokenizer.name_or_path}' is an encoder: remove template and letters."
            )
        ids, separator = tokenizer("a", "b")["input_ids"], tokenizer.sep_token_id
        if ids[-1] != separator or ids.count(separator) < 2:
            raise ModelError(
                f"The tokenizer of {tokenizer.name_or_path} does not end both texts of a pair with its sep_token, "
                "so this encoder cannot be a ranker. Use `kind: classifier`."
            )

    def token_ids(self, prompt: Prompt, first: str, second: str) -> np.ndarray:
        """[T] int32, with `first` as A and `second` as B."""
        tokenizer = self.tokenizer
        if self.form == "causal" and self._template is None:
            return comparison_token_ids(tokenizer, prompt.text, first, second)
        text = as_text if self.form == "causal" else spaced
        context, first, second = (text(tokenizer, each) for each in (prompt.text, first, second))
        if self.form == "encoder":
            both = f"{first}{tokenizer.sep_token}{second}"
            return np.asarray(tokenizer(context, both, verbose=False)["input_ids"], np.int32)
        if self._template is None:
            whole = comparison_text(context, first, second)
        else:
            turns = prompt.messages or ({"role": "user", "content": prompt.text},)
            messages = [{"role": each["role"], "content": text(tokenizer, each["content"])} for each in turns]
            values = context, messages, first, second, tokenizer.bos_token or ""
            whole = compiled_template(self._template).render(zip(_VARIABLES, values, strict=True))
        return np.asarray(token_ids(tokenizer, whole, add_special_tokens=self.form == "seq2seq"), np.int32)


@lru_cache(maxsize=16)
def compiled_template(source: str) -> Any:
    """A user's Jinja template, which keeps all of its whitespace.

    Raises:
        ValueError: it cannot be rendered, or leaves out a response.
    """
    from jinja2 import StrictUndefined, TemplateError
    from jinja2.sandbox import ImmutableSandboxedEnvironment

    environment = ImmutableSandboxedEnvironment(undefined=StrictUndefined, keep_trailing_newline=True)
    trial = {name: f"\0{name}" for name in _VARIABLES}
    try:
        template = environment.from_string(source)
        text = template.render(trial, messages=[{"role": "user", "content": ""}])
    except (TemplateError, TypeError) as error:
        raise ValueError(
            f"{error}. It is a Jinja template with the variables {', '.join(_VARIABLES)}"
        ) from error
    if trial["response_a"] not in text or trial["response_b"] not in text:
        raise ValueError("it must contain {{ response_a }} and {{ response_b }}")
    return template


def _single_tokens(tokenizer: Any, letters: tuple[str, str]) -> tuple[int, int]:
    first, second = (token_ids(tokenizer, each) for each in letters)
    if len(first) != 1 or len(second) != 1 or first == second:
        raise ConfigError(
            f"The ranker's letters {list(letters)} must be two different single tokens of {tokenizer.name_or_path}. "
            "Move what they share to the end of the template."
        )
    return first[0], second[0]


def comparison_text(context: str, first: str, second: str) -> str:
    """What the ranker reads, up to the place of the letter.

    Args:
        context: the prompt as a person reads it (`Prompt.text`).
        first: the response shown as A.
        second: the response shown as B.
    """
    return f"[CONTEXT] {context} [RESPONSE A] {first} [RESPONSE B] {second} [BETTER]"


def comparison_token_ids(tokenizer: Any, context: str, first: str, second: str) -> np.ndarray:
    """Token ids of `comparison_text`: [T] int32, with the tokenizer's BOS if it has one and no EOS."""
    ids = token_ids(tokenizer, as_text(tokenizer, comparison_text(context, first, second)))
    begin = [tokenizer.bos_token_id] if tokenizer.bos_token_id is not None else []
    return np.asarray([*begin, *ids], dtype=np.int32)


def letter_ids(tokenizer: Any) -> tuple[int, int]:
    """Token ids of the two verdicts, A and B.

    Raises:
        ModelError: the tokenizer gives both letters the same first token, so it cannot tell them apart.
    """
    first, second = (tokenizer(letter, add_special_tokens=False)["input_ids"] for letter in LETTERS)
    if first[-1] == second[-1] or len(first) != len(second) or first[:-1] != second[:-1]:
        raise ModelError(
            f"The tokenizer of {tokenizer.name_or_path} does not encode ' A' and ' B' as sequences that differ "
            "only in the last token, so this model cannot serve as a pairwise ranker."
        )
    return first[-1], second[-1]
