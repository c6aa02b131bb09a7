"""Describe the type and the default of a JSON Schema property in a table cell."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from conveyor_registry.model.name_fields import NAME_SCHEMA
from reference.markdown import anchor, code_list

Schema = dict[str, Any]
TYPES = {"array": "list", "object": "map of strings"}


def default_of(model: Schema, key: str) -> str:
    """Return the default as written in YAML. A nested mapping has its defaults in its own table."""
    if key in model.get("required", ()):
        return "required"
    default = model["properties"][key].get("default")
    if default is None or isinstance(default, dict) or default in ("", []):
        return ""
    return f"`{default if isinstance(default, str) else json.dumps(default)}`"


def type_of(schema: Schema, definitions: Schema, headings: Mapping[str, str]) -> str:
    """Return the type of a property. Models that are in `headings` become links."""
    schema = next((one for one in schema.get("anyOf", ()) if one.get("type") != "null"), schema)
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        if name in headings:
            return f"[{headings[name]}](#{anchor(headings[name])})"
        return code_list(definitions[name]["enum"])
    if "const" in schema or "enum" in schema:
        return code_list(schema.get("enum", [schema.get("const")]))
    return _formatted_string(schema.get("pattern", "")) or _plain(schema, definitions, headings)


def _formatted_string(pattern: str) -> str:
    if pattern == NAME_SCHEMA["pattern"]:
        return "name"
    return "duration" if "ms|" in pattern else "size" if "KiB" in pattern else ""


def _plain(schema: Schema, definitions: Schema, headings: Mapping[str, str]) -> str:
    kind = schema["type"][0] if isinstance(schema["type"], list) else schema["type"]
    if kind == "array" and "$ref" in schema["items"]:
        return f"list of {type_of(schema['items'], definitions, headings)}"
    if "minimum" in schema and "maximum" in schema:
        return f"{kind}, {schema['minimum']} to {schema['maximum']}"
    return TYPES.get(kind, str(kind))
