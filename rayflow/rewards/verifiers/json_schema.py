"""The verifier of JSON against a JSON Schema. It validates in a worker process, since a `pattern` can hang.

The response must be one JSON value; `NaN` and duplicate keys are invalid. At the top level, `properties` or
`required` implies `type: object`, and `items` implies `type: array`. A copy of the schema gets 0.
"""

from __future__ import annotations

import json
import re
import warnings
from collections.abc import Sequence
from typing import Any

from pydantic import Field, JsonValue, model_validator

from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, RewardError
from rayflow.rewards.verifiers.base import COPIED, Verdict, Verifier
from rayflow.rewards.verifiers.gold import GoldOptions, declared_columns, gold_values
from rayflow.rewards.verifiers.limited import LimitedCheck, installed_version

SCHEMA_COLUMNS = ("schema", "json_schema")
_FENCE = re.compile(r"```(?:json)?(.*)```", re.S | re.I)
_REASONING = re.compile(r"\s*<think>.*?</think>", re.S)

with warnings.catch_warnings():
    warnings.filterwarnings("ignore", 'Field name "schema"')  # it hides a deprecated method of pydantic's

    class JsonSchemaOptions(GoldOptions):
        """Verifier for structured output: 1 if the response is JSON that is valid under a JSON Schema, else 0.

        Attributes:
            schema: one schema for all rows. If unset, each row's schema is read from `column`, by default `schema` or
                `json_schema`. The column may hold JSON text. The draft is 2020-12 unless `$schema` names
                another. `format` is not validated, and a `$ref` must point inside the schema.
            code_fence: allow the JSON to be inside a Markdown code block.
            cpu_seconds: CPU time limit for validating one response.
        """

        kind: str = "json_schema"
        schema: dict[str, JsonValue] | None = None  # type: ignore[assignment]
        code_fence: bool = True
        cpu_seconds: float = Field(default=2.0, gt=0)

        @model_validator(mode="after")
        def _has_one_source(self) -> JsonSchemaOptions:
            if self.schema is not None and self.column is not None:
                raise ValueError("set either schema or column, not both")
            return self

        def identity(self) -> dict[str, Any]:
            """The settings, and the version of the library that validates."""
            return {**super().identity(), "jsonschema": installed_version("jsonschema")}


class JsonSchemaVerifier(Verifier[str]):
    """1 for a response that is one JSON value and valid under the schema, else 0."""

    Config = JsonSchemaOptions

    def __init__(self, options: JsonSchemaOptions) -> None:
        super().__init__(options)
        self.columns = declared_columns(options.column, SCHEMA_COLUMNS) if options.schema is None else ()
        self._checked = ""
        self._library = LimitedCheck(
            "rayflow.engines.json_validation:check",
            package="jsonschema",
            kind="json_schema",
            cpu_seconds=options.cpu_seconds,
        )

    def setup(self) -> None:
        """Check the schema of the settings.

        Raises:
            MissingPackageError: `jsonschema` is not installed.
            ConfigError: the schema is unusable.
        """
        self._library.require_package()
        if self.options.schema is not None:
            self._configured_schema()

    def close(self) -> None:
        """End the worker process."""
        self._library.close()

    def gold(self, prompt: Prompt) -> str:
        """The row's schema as JSON text."""
        if self.options.schema is not None:
            return self._configured_schema()
        name, value = next(iter(gold_values(prompt, self.options.column, SCHEMA_COLUMNS).items()))
        try:
            schema = json.loads(value) if isinstance(value, str) else value
        except (ValueError, RecursionError) as error:
            raise RewardError(f"the schema in '{name}' is not JSON: {error}") from error
        text = _schema_text(schema)
        if problem := self._problem(text) if isinstance(schema, dict) else "it is not a JSON object":
            raise RewardError(f"the schema in '{name}' cannot be used: {problem}")
        return text

    def gold_column(self, prompt: Prompt) -> str:
        """See `RewardNeeds`; "" for the schema of the settings."""
        is_in_row = self.options.schema is None
        return next(iter(gold_values(prompt, self.options.column, SCHEMA_COLUMNS))) if is_in_row else ""

    def verify(self, gold: str, responses: Sequence[str]) -> list[Verdict]:
        """One verdict for each response."""
        texts = map(self._json_text, responses)
        return [COPIED if _is_schema(text, gold) else self._library.verdict(gold, text) for text in texts]

    def _configured_schema(self) -> str:
        text = _schema_text(self.options.schema)
        if problem := self._problem(text):
            raise ConfigError(f"The 'schema' of the reward 'json_schema' cannot be used: {problem}.")
        return text

    def _problem(self, schema: str) -> str:
        problem = "" if schema == self._checked else self._library.gold_problem(schema)
        if not problem:
            self._checked = schema
        return problem

    def _json_text(self, response: str) -> str:
        reasoning = _REASONING.match(response)
        text = response[reasoning.end() if reasoning else 0 :].strip()
        fenced = _FENCE.fullmatch(text) if self.options.code_fence else None
        return fenced[1] if fenced else text


def _schema_text(schema: Any) -> str:
    """A schema with `properties` or `items` means an object or a list. Without a `type`, any number would pass it."""
    for keyword, implied in (("properties", "object"), ("required", "object"), ("items", "array")):
        if isinstance(schema, dict) and keyword in schema:
            return json.dumps({"type": implied} | schema)
    return json.dumps(schema)


def _is_schema(text: str, schema: str) -> bool:
    """A schema that requires no key is valid under itself, and the prompt often shows it."""
    try:
        return bool(json.loads(_schema_text(json.loads(text))) == json.loads(schema))
    except (ValueError, RecursionError):
        return False
