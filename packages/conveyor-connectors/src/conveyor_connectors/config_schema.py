"""Describes a model's settings, for editors, `conveyor connectors describe` and the manual."""

from __future__ import annotations

import inspect
import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from pydantic import BaseModel
from pydantic.json_schema import JsonSchemaValue
from pydantic_core import core_schema

from conveyor_config.schema import SchemaGenerator, model_schema
from conveyor_connectors.fields import MARKS_KEY, Mark

Schema = dict[str, Any]

SHORT_FORM_KEY = "x-short-form"
"""The schema key that marks a value that a validator may expand, such as `id` for `[id]`."""


@dataclass(frozen=True, slots=True)
class Setting:
    """One key of a configuration.

    Attributes:
        key: The path of the key. `[]` stands for an item of a list, and `*` for any key of a
            mapping, as in `steps[].cast.*.type`.
        type: The type in words, or the allowed values.
        required: Whether the mapping that contains the key must have it.
        default: The default as it is written in YAML, or an empty string.
        description: The field's docstring, in Markdown.
        advanced: Whether the key, or a key that contains it, is marked as advanced.
    """

    key: str
    type: str
    required: bool
    default: str
    description: str
    advanced: bool


class _Generator(SchemaGenerator):
    def function_before_schema(
        self, schema: core_schema.BeforeValidatorFunctionSchema
    ) -> JsonSchemaValue:
        """Mark a list or mapping whose validator accepts other input, without declaring which."""
        made = super().function_before_schema(schema)
        is_declared = schema.get("json_schema_input_schema") is not None
        if is_declared or made.get("type") in ("integer", "number", "boolean", "string"):
            return made
        return {**made, SHORT_FORM_KEY: True}


def config_schema(model: type[BaseModel]) -> Schema:
    """Return the JSON Schema of a configuration, with the docstrings of its fields."""
    return model_schema(model, _Generator)


def description_of(model: type[BaseModel]) -> str:
    """Return a model's own docstring, in Markdown."""
    return inspect.cleandoc(model.__doc__ or "")


def summary_of(model: type[BaseModel]) -> str:
    """Return the first paragraph of a model's docstring, on one line."""
    return " ".join(description_of(model).partition("\n\n")[0].split())


def settings_of(model: type[BaseModel]) -> list[Setting]:
    """Return every key, with required keys first, and nested keys after their parent."""
    schema = config_schema(model)
    found: dict[str, Setting] = {}
    for setting in _settings(schema, schema.get("$defs", {}), "", (), advanced=False):
        found.setdefault(setting.key, setting)  # The members of a union may share keys.
    return list(found.values())


def _settings(
    schema: Schema, definitions: Schema, path: str, above: tuple[str, ...], *, advanced: bool
) -> Iterator[Setting]:
    if name := _referred(schema):
        if name not in above:
            inner = definitions[name]
            yield from _settings(inner, definitions, path, (*above, name), advanced=advanced)
        return
    for suffix, inner in (
        *(("", member) for member in _members(schema)),
        ("[]", schema.get("items")),
        (".*", _values(schema)),
    ):
        if inner:
            yield from _settings(inner, definitions, path + suffix, above, advanced=advanced)
    required = schema.get("required", ())
    for key, inner in sorted(
        schema.get("properties", {}).items(), key=lambda x: x[0] not in required
    ):
        setting = Setting(
            key=f"{path}.{key}" if path else key,
            type=_type(inner, definitions),
            required=key in required,
            default=_default(inner.get("default")),
            description=inner.get("description", ""),
            advanced=advanced or Mark.ADVANCED.value in inner.get(MARKS_KEY, ()),
        )
        yield setting
        yield from _settings(inner, definitions, setting.key, above, advanced=setting.advanced)


def _referred(schema: Schema) -> str:
    return str(schema.get("$ref", "")).rpartition("/")[2]


def _members(schema: Schema) -> list[Schema]:
    members = (*schema.get("anyOf", ()), *schema.get("oneOf", ()))
    return [member for member in members if member.get("type") != "null"]


def _values(schema: Schema) -> Schema | None:
    """Return the schema of the values of a mapping that has no fixed keys."""
    candidates = (*schema.get("patternProperties", {}).values(), schema.get("additionalProperties"))
    return next((one for one in candidates if isinstance(one, dict)), None)


def _default(value: Any) -> str:
    if value is None or isinstance(value, dict) or value in ("", []):
        return ""
    is_plain = isinstance(value, str) and value[0].isalnum() and value.isprintable()
    return value if is_plain else json.dumps(value, ensure_ascii=False)


def _type(schema: Schema, definitions: Schema) -> str:
    schema = definitions.get(_referred(schema), schema)
    if members := _members(schema):
        return " or ".join(dict.fromkeys(_type(member, definitions) for member in members))
    if "enum" in schema or "const" in schema:
        words = schema.get("enum", [schema.get("const")])
        return ", ".join(f"`{_default(word)}`" for word in words)
    if schema.get("format") == "password":
        return "secret"
    kind = schema.get("type", "string")
    kind = kind[0] if isinstance(kind, list) else kind
    if kind == "array":
        return f"list of {_plural(schema.get('items', {}), definitions)}"
    if kind == "object":
        values = _values(schema)
        return "mapping" if values is None else f"mapping of {_plural(values, definitions)}"
    pattern = schema.get("pattern", "")
    return (
        "duration" if "ms|" in pattern else "size" if "KiB|" in pattern else _bounded(kind, schema)
    )


def _plural(schema: Schema, definitions: Schema) -> str:
    words = _type(schema, definitions)
    return f"{words}s" if words.isalpha() else words


def _bounded(kind: str, schema: Schema) -> str:
    least, most = schema.get("minimum"), schema.get("maximum")
    if least is not None and most is not None:
        return f"{kind}, {least} to {most}"
    if least is not None:
        return f"{kind}, at least {least}"
    return kind if most is None else f"{kind}, at most {most}"
