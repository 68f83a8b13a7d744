"""Validates JSON text with `jsonschema`. It is imported late, since the library is an extra."""

from __future__ import annotations

import json
from functools import lru_cache
from typing import Any

from jsonschema import Draft202012Validator, SchemaError
from jsonschema.validators import validator_for
from jsonschema_specifications import REGISTRY as META_SCHEMAS
from referencing import Registry
from referencing.exceptions import Unresolvable
from referencing.jsonschema import specification_with

INVALID_JSON = "invalid JSON"
VIOLATION = "schema violation"
TOO_DEEP = "nested too deeply"


class UnusableSchemaError(ValueError):
    """No response could be validated against the schema."""


def check(schema: str, response: str | None = None, names_keyword: bool = False) -> str:
    """Why the response is invalid, or why the schema alone is unusable; "" if all is well."""
    if response is None:
        try:
            _validator(schema)
        except UnusableSchemaError as error:
            return str(error)
        return ""
    try:
        value = json.loads(response, parse_constant=_refuse, object_pairs_hook=_without_duplicates)
    except ValueError:
        return INVALID_JSON
    except RecursionError:
        return TOO_DEEP
    try:
        if (broken := next(_validator(schema).iter_errors(value), None)) is None:
            return ""
        return f"{VIOLATION} ({broken.validator})" if names_keyword else VIOLATION
    except RecursionError:
        return TOO_DEEP
    except OverflowError:  # `multipleOf` on a number that no float holds
        return VIOLATION


def _refuse(constant: str) -> None:
    raise ValueError(f"JSON has no {constant}")


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) != len(pairs):
        raise ValueError("a key is repeated")
    return found


@lru_cache(maxsize=16)
def _validator(text: str) -> Any:
    schema = json.loads(text)
    draft = validator_for(schema, default=Draft202012Validator)
    try:
        draft.check_schema(schema)
        if not schema.keys() & {*draft.VALIDATORS}:
            raise UnusableSchemaError("it has no JSON Schema keyword, such as 'type', so it accepts anything")
        root = specification_with(draft.ID_OF(draft.META_SCHEMA)).create_resource(schema)
        _resolve_references(root, META_SCHEMAS.resolver_with_root(root))
        # Given a registry, the library fetches nothing; its default would download remote references.
        validator = draft(schema, registry=Registry())
        validator.is_valid(None)
    except SchemaError as error:
        raise UnusableSchemaError(f"{error.message[:200]} (at {error.json_path})") from None
    except RecursionError:
        raise UnusableSchemaError("it has a circular reference") from None
    return validator


def _resolve_references(resource: Any, resolver: Any) -> None:
    """Look up every reference now, since validation would only reach it for some responses."""
    for keyword in ("$ref", "$dynamicRef"):
        if isinstance(resource.contents, dict) and isinstance(ref := resource.contents.get(keyword), str):
            try:
                resolver.lookup(ref)
            except Unresolvable:
                raise UnusableSchemaError(
                    f"{keyword} {ref[:200]!r} is not inside the schema, and nothing is fetched: copy it into $defs"
                ) from None
    for inner in resource.subresources():
        _resolve_references(inner, resolver.in_subresource(inner))
