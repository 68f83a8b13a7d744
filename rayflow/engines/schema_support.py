"""What the engines make of a JSON Schema: the keywords that they ignore, and the form that OpenAI enforces."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from difflib import get_close_matches
from typing import Any

Schema = dict[str, Any]

_IGNORED = ("uniqueItems", "contains", "not", "if", "dependentRequired", "dependentSchemas", "dependencies")
"""xgrammar ignores these, and vLLM's other backend refuses them."""
_FORMATS = {
    *("date", "time", "date-time", "duration", "email", "hostname", "ipv4", "ipv6", "uuid"),
    *("uri", "uri-reference", "uri-template", "json-pointer", "relative-json-pointer"),
}
_TYPE_OF = {
    **dict.fromkeys(("minLength", "maxLength", "pattern", "format"), "string"),
    **dict.fromkeys(("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"), "number"),
}
_BRANCHING = ("$ref", "anyOf", "oneOf", "allOf")
_LIMITS = {*_TYPE_OF, "properties", "required", "items", "minItems", "maxItems", "enum", "const"}
_NOTES = {"title", "description", "default", "examples", "deprecated", "definitions", "readOnly", "writeOnly"}


def subschemas(schema: Any, path: str = "$") -> Iterator[tuple[str, Schema]]:
    """A schema and all within it, each with its place. A property's name is never taken for a keyword."""
    if not isinstance(schema, dict):
        return
    yield path, schema
    for keyword, value in schema.items():
        if keyword in ("properties", "patternProperties", "$defs", "definitions") and isinstance(value, dict):
            for name, each in value.items():
                yield from subschemas(each, f"{path}.{keyword}.{name}")
        elif keyword in ("items", "prefixItems", "additionalProperties", "anyOf", "oneOf", "allOf"):
            for each in value if isinstance(value, list) else [value]:
                yield from subschemas(each, f"{path}.{keyword}")


def key_order(schema: Any) -> list[list[str]]:
    """A response has its keys in this order, which a fingerprint of sorted JSON does not see."""
    return [list(each["properties"]) for _, each in subschemas(schema) if len(each.get("properties", ())) > 1]


def why_misread(schema: Schema) -> str:
    """A key that looks like a constraint and is none; "" if there is no such key."""
    from jsonschema import Draft202012Validator

    keywords = {
        *Draft202012Validator.VALIDATORS,
        "then",
        "else",
        "minContains",
        "maxContains",
        "dependencies",
    }
    for path, each in subschemas(schema):
        for key in (key for key in each if key not in keywords | _NOTES and not key.startswith(("$", "x-"))):
            if near := get_close_matches(key, sorted(keywords), 1, 0.8):
                return f"'{key}' at {path} is no JSON Schema keyword. Did you mean '{near[0]}'?"
            if keywords.isdisjoint(each):
                return f"{path} has '{key}', but no keyword such as 'type', so it accepts anything."
    return ""


def why_ignored(schema: Schema, is_vllm: bool) -> str:
    """The first constraint that the engine would not enforce, and what to do; "" if there is none."""
    for path, each in subschemas(schema):
        if keyword := _ignored_by_all(each):
            return f"{keyword} at {path} cannot be enforced during decoding. Remove it, and check it in a reward."
        if _TYPE_OF.keys() & each.keys() and not each.keys() & {"type", "enum", "const", *_BRANCHING}:
            return f"{path} has limits without a type, so any other type passes. Add 'type'."
        if missing := [name for name in each.get("required", ()) if name not in each.get("properties", ())]:
            return f"'{missing[0]}' is required at {path}, and is not in its 'properties'. Add it there."
        branching = [key for key in _BRANCHING if key in each]
        if branching and (beside := sorted(_LIMITS & each.keys())):
            return (
                f"'{beside[0]}' beside '{branching[0]}' at {path} is ignored. Move it into the other schema."
            )
        if not is_vllm and (keyword := _ignored_by_xgrammar(each)):
            return f"{keyword} at {path} is ignored by xgrammar. Remove it, or use the engine vllm."
    return ""


def _ignored_by_all(schema: Schema) -> str:
    if "format" in schema and schema["format"] not in _FORMATS and schema.get("type") == "string":
        return f"The format '{schema['format']}'"
    return next((f"'{key}'" for key in _IGNORED if schema.get(key)), "")


def _ignored_by_xgrammar(schema: Schema) -> str:
    """vLLM takes another backend for these."""
    if "multipleOf" in schema and schema.get("type") != "integer":
        return "'multipleOf'"
    if len(schema.get("allOf", ())) > 1:
        return "'allOf'"
    if schema.keys() & {"pattern", "format"} and (lengths := schema.keys() & {"minLength", "maxLength"}):
        return f"'{min(lengths)}' beside a pattern or format"
    return ""


def strict_form(schema: Schema) -> Schema | None:
    """The schema as OpenAI's `strict` needs it, without further keys in any object; None if it has no such form."""
    closed = copy.deepcopy(schema)
    for _, each in subschemas(closed):
        if each.keys() & {*_IGNORED, "allOf", "oneOf", "patternProperties"}:
            return None
        if "properties" in each or each.get("type") == "object":
            is_open = each.setdefault("additionalProperties", False) is not False or "properties" not in each
            if is_open or set(each["properties"]) != set(each.get("required", ())):
                return None
    return closed if closed.get("type") == "object" else None
