"""The settings of the connectors: each key with its default and the values that it accepts.

A key may accept more than it did in a release, but not less. Its default must not change. Neither
must its `origin` mark, because the routers would no longer apply the source's stored positions.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from compatibility.breaks import Break
from conveyor_registry.model import units

Schema = dict[str, Any]
Settings = dict[str, dict[str, Any]]
"""By the path of a key: its `default`, `required` and `origin`, and the forms that it `accepts`."""

_LOWER = ("minimum", "exclusiveMinimum", "minLength", "minItems")
_UPPER = ("maximum", "exclusiveMaximum", "maxLength", "maxItems")
_FIXED = ("pattern", "format")
_SHORT_FORM = "x-short-form"
_RANGE = re.compile(r" Range: (\S+) to (\S+)\.$")
"""A duration or a size has its range only in its description."""


def described(schemas: Mapping[str, Schema]) -> Settings:
    """Return the settings in the JSON Schemas of connectors."""
    settings: Settings = {}
    for name, schema in schemas.items():
        _add(settings, name, schema, schema.get("$defs", {}))
    return dict(sorted(settings.items()))


def dumped(settings: Settings) -> str:
    """Return JSON with one line for each key."""
    lines = (f" {json.dumps(key)}: {json.dumps(one)}" for key, one in settings.items())
    return "{\n" + ",\n".join(lines) + "\n}\n"


def changed(old: Settings, new: Settings) -> Iterator[Break]:
    """Yield the changes that would reject a release's manifest or alter its meaning."""
    for key, now in new.items():
        was = old.get(key, {})
        is_in_release = key.rpartition(".")[0] in old
        if now.get("required") and is_in_release and not was.get("required"):
            yield Break(key, "has become required", "give it a default")
    for key, was in old.items():
        if key not in new:
            yield Break(
                key, "is gone from the keys", "accept it as an alias of the key that replaced it"
            )
            continue
        now = new[key]
        if not was.get("required") and was.get("default") != now.get("default"):
            how = f"had the default {was.get('default')!r}, and now has {now.get('default')!r}"
            yield Break(key, how, "restore the default")
        if was.get("origin") != now.get("origin"):
            yield Break(key, "has gained or lost Mark.ORIGIN", "restore the marks")
        for form in was["accepts"]:
            if not any(_includes(one, form) for one in now["accepts"]):
                yield Break(key, f"no longer accepts all of {json.dumps(form)}", "accept it again")


def _add(settings: Settings, key: str, schema: Schema, definitions: Schema) -> dict[str, Any]:
    """Add a key and the keys below it. The members of a union may share a key."""
    setting = settings.setdefault(key, {"accepts": []})
    for member in _members(schema, definitions):
        setting["accepts"] += [one for one in _forms(member) if one not in setting["accepts"]]
        if "items" in member:
            _add(settings, f"{key}[]", member["items"], definitions)
        values = *member.get("patternProperties", {}).values(), member.get("additionalProperties")
        for value in values:
            if isinstance(value, dict):
                _add(settings, f"{key}.*", value, definitions)
        for name, inner in member.get("properties", {}).items():
            child = _add(settings, f"{key}.{name}", inner, definitions)
            child.update({"required": True} if name in member.get("required", ()) else {})
            child.update({"origin": True} if "origin" in inner.get("x-marks", ()) else {})
            # The default of a nested mapping only repeats the defaults of its keys.
            if "default" in inner and "$ref" not in inner:
                child["default"] = inner["default"]
    return setting


def _members(schema: Schema, definitions: Schema) -> Iterator[Schema]:
    """Yield the alternatives of a schema, each with the constraints that they share."""
    shared = {name: value for name, value in schema.items() if name not in ("$ref", "anyOf")}
    if "$ref" in schema:
        yield from _members(definitions[schema["$ref"].rpartition("/")[2]] | shared, definitions)
    elif "anyOf" in schema:
        for member in schema["anyOf"]:
            yield from _members(shared | member, definitions)
    elif schema.get("type") != "null":
        yield schema


def _forms(schema: Schema) -> Iterator[dict[str, Any]]:
    if schema.get(_SHORT_FORM):
        yield {"type": "short form"}
    if "enum" in schema or "const" in schema:
        yield from ({"value": one} for one in schema.get("enum", [schema.get("const")]))
        return
    form = {name: schema[name] for name in (*_LOWER, *_UPPER, *_FIXED) if name in schema}
    if found := _RANGE.search(schema.get("description", "")):
        parse = units.parse_bytes if found[2].endswith("B") else units.parse_duration_ms
        form |= {"minimum": parse(found[1]), "maximum": parse(found[2])}
    kinds = schema.get("type", "any")
    yield {"type": kinds[0] if isinstance(kinds, list) else kinds, **form}


def _includes(wide: Mapping[str, Any], narrow: Mapping[str, Any]) -> bool:
    """Return whether one form certainly accepts every value of another."""
    if "value" in narrow:
        return wide in (narrow, {"type": "string"})
    return (
        wide.get("type") == narrow["type"]
        and all(wide[name] == narrow.get(name) for name in _FIXED if name in wide)
        and all(name in narrow and wide[name] <= narrow[name] for name in _LOWER if name in wide)
        and all(name in narrow and wide[name] >= narrow[name] for name in _UPPER if name in wide)
    )
