"""Structured outputs: decoding that can only produce one of some choices, a JSON schema's value, or a regex's match.

vLLM uses its own support, and the transformers engine uses xgrammar. The dry run refuses what they would ignore, such
as `uniqueItems`, `not`, `if` and a misspelt keyword. A response has its keys in the order of `properties`, so another
order is another configuration. A reasoning trace that the chat template opens is closed at once.

Every finished response is validated. `generate` marks an invalid one in its error column, and in a run or an
evaluation its row fails. A run always recomputes the reference log-probabilities.

A teacher's endpoint gets OpenAI's `response_format` for JSON, with `strict` if every key is required, and vLLM's
`structured_outputs` otherwise. Its invalid responses are omitted.
"""

from __future__ import annotations

import re
import warnings
from json import dumps, loads
from typing import TYPE_CHECKING, Any

from pydantic import Field, field_validator, model_validator

from rayflow.core.options import Options
from rayflow.engines.schema_support import why_ignored, why_misread
from rayflow.errors import ConfigError, MissingPackageError

if TYPE_CHECKING:
    from torch import Tensor

# `json` is vLLM's name for the setting, and also a deprecated method of pydantic's models.
warnings.filterwarnings("ignore", 'Field name "json" in "StructuredOutputs"')


class StructuredOutputs(Options):
    """Constrained decoding, with vLLM's names. Set exactly one of these.

    Attributes:
        choice: the response is one of these texts.
        json: the response follows this JSON Schema.
        regex: the entire response matches this regular expression.
    """

    choice: tuple[str, ...] | None = Field(default=None, min_length=1)
    json: dict[str, Any] | None = None  # type: ignore[assignment]
    regex: str | None = Field(default=None, min_length=1)

    def __hash__(self) -> int:
        return hash(dumps(self.arguments))

    @property
    def arguments(self) -> dict[str, Any]:
        """As vLLM takes them."""
        return {name: value for name, value in self.model_dump(mode="json").items() if value is not None}

    @field_validator("json", mode="before")
    @classmethod
    def _of_text(cls, value: Any) -> Any:
        return loads(value) if isinstance(value, str) else value

    @model_validator(mode="after")
    def _is_one(self) -> StructuredOutputs:
        if len(self.arguments) != 1:
            raise ValueError("needs exactly one of choice, json and regex")
        try:
            re.compile(self.regex or "")
        except re.error as error:
            raise ValueError(f"regex is not a regular expression: {error}") from None
        return self

    def violation(self, text: str) -> str:
        """How a finished response breaks the constraint; "" if it keeps it. No engine enforces every schema."""
        if self.choice:
            return "" if text in self.choice else "not one of the choices"
        if self.regex:
            # xgrammar's "." matches a line break. Its classes are ASCII, so \W matches "é"; other backends' are not.
            matches = (re.fullmatch(self.regex, text, re.DOTALL | flag) for flag in (re.ASCII, re.UNICODE))
            return "" if any(matches) else "no match of the regex"
        return _validation().check(dumps(self.json), text, names_keyword=True)

    def check(self, engine: str) -> None:
        """Refuse a schema that constrains nothing, or that this kind of engine would partly ignore.

        Raises:
            ConfigError: with the keyword and its place.
        """
        if self.json is None:
            return
        if unusable := _validation().check(dumps(self.json)):
            raise ConfigError(f"sample.structured_outputs.json cannot be used: {unusable}.")
        problem = why_misread(self.json)
        if not problem and engine in ("vllm", "transformers"):
            problem = why_ignored(self.json, is_vllm=engine == "vllm")
        if problem:
            raise ConfigError(f"sample.structured_outputs.json: {problem}")

    def grammar(self) -> Any:
        """As an `xgrammar.Grammar`."""
        grammars = _xgrammar().Grammar
        try:
            if self.choice:
                return grammars.from_ebnf(
                    "root ::= " + " | ".join(dumps(c, ensure_ascii=False) for c in self.choice)
                )
            return (
                grammars.from_regex(self.regex) if self.regex else grammars.from_json_schema(dumps(self.json))
            )
        except RuntimeError as error:
            raise ConfigError(f"sample.structured_outputs cannot be compiled: {str(error).strip()}") from None


class GrammarCompiler:
    """Compiles each constraint once for a model's vocabulary."""

    def __init__(self, tokenizer: Any, vocabulary: int, stop_token_ids: list[int]) -> None:
        xgrammar = _xgrammar()
        info = xgrammar.TokenizerInfo.from_huggingface(
            tokenizer, vocab_size=vocabulary, stop_token_ids=stop_token_ids
        )
        self._compiler = xgrammar.GrammarCompiler(info)
        self._compiled: dict[StructuredOutputs, Any] = {}

    def mask(self, outputs: StructuredOutputs, num_rows: int) -> GrammarMask:
        if outputs not in self._compiled:
            self._compiled[outputs] = self._compiler.compile_grammar(outputs.grammar())
        return GrammarMask(self._compiled[outputs], num_rows)


class GrammarMask:
    """The tokens that each row of a batch may generate next."""

    def __init__(self, compiled: Any, num_rows: int) -> None:
        self._matchers = [_xgrammar().GrammarMatcher(compiled) for _ in range(num_rows)]

    def apply(self, logits: Tensor, rows: Tensor) -> None:
        """Set the other tokens' logits [b, V] to minus infinity. `rows` [b] are the unfinished rows."""
        xgrammar = _xgrammar()
        bitmask = xgrammar.allocate_token_bitmask(*logits.shape)
        for place, row in enumerate(rows.tolist()):
            self._matchers[row].fill_next_token_bitmask(bitmask, place)
        xgrammar.apply_token_bitmask_inplace(logits, bitmask.to(logits.device))

    def advance(self, tokens: Tensor, rows: Tensor) -> None:
        for token, row in zip(tokens.tolist(), rows.tolist(), strict=True):
            self._matchers[row].accept_token(token)


def _validation() -> Any:
    try:
        from rayflow.engines import json_validation
    except ImportError:
        raise MissingPackageError.of("jsonschema", "sample.structured_outputs.json", "verify") from None
    return json_validation


def _xgrammar() -> Any:
    try:
        import xgrammar
    except ImportError:
        raise MissingPackageError("sample.structured_outputs needs xgrammar: pip install xgrammar.") from None
    return xgrammar
