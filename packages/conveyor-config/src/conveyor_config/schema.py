"""JSON Schema for manifests and settings, generated from the Pydantic models.

The schemas are for editors (`# yaml-language-server: $schema=…`) and for checks before an apply.
The models remain authoritative. A schema sees values as the editor's YAML parser types them (`True`
is a boolean there, but a string to Conveyor), cannot compare quantities with units, and covers few
rules that span several keys, such as cycles and delivery guarantees.
"""

from collections.abc import Mapping
from functools import cache
from typing import Annotated, Any

from pydantic import BaseModel, TypeAdapter
from pydantic.fields import FieldInfo
from pydantic.json_schema import GenerateJsonSchema, JsonSchemaMode, JsonSchemaValue
from pydantic_core import core_schema

from conveyor_config.descriptions import descriptions
from conveyor_config.live_settings import live_keys
from conveyor_config.load import section_of
from conveyor_config.settings import LIVE_KEY, ProcessSettings, RouterSettings, SidecarSettings
from conveyor_registry.model import KINDS, AnyDocument, ServiceKind, nearest
from conveyor_registry.model.units import RANGE_KEY

_DIALECT = "https://json-schema.org/draft/2020-12/schema"
_MODE: JsonSchemaMode = "validation"
_SETTINGS: dict[str, type[BaseModel]] = {"router": RouterSettings, "sidecar": SidecarSettings}

SCHEMA_KINDS = ("Manifest", *KINDS, *_SETTINGS)
"""The kinds that `json_schema` accepts. `Manifest` matches a document of any kind."""


class SchemaGenerator(GenerateJsonSchema):
    """Pydantic's schema generator, extended with descriptions, ranges and defaults."""

    def model_schema(self, schema: core_schema.ModelSchema) -> JsonSchemaValue:
        """Add descriptions, and format defaults as they are written in a document."""
        made = super().model_schema(schema)
        model: type[BaseModel] = schema["cls"]
        texts = descriptions(model)
        for name, field in model.model_fields.items():
            key = made["properties"][field.alias or name]
            allowed = next((one for one in key.get("anyOf", ()) if RANGE_KEY in one), key)
            span = allowed.pop(RANGE_KEY, None)
            live = key.pop(LIVE_KEY, False)
            if name in texts:
                key["description"] = texts[name] + (f" Range: {span}." if span else "")
                key["description"] += " Can be changed without a restart." if live else ""
            if "default" in key and (default := _default(field)) is not None:
                key["default"] = default
            else:
                key.pop("default", None)
        return made


def _default(field: FieldInfo) -> Any:
    """Return a field's default as it is written in a document, or None if it has none."""
    return written(field, field.get_default())


def written(field: FieldInfo, value: Any) -> Any:
    """Serialise a field's value as it is written in a document."""
    kind: Any = field.annotation
    if field.metadata:
        kind = Annotated[(kind, *field.metadata)]
    return TypeAdapter(kind).dump_python(value, mode="json", by_alias=True, exclude_none=True)


@cache
def live_words(model: type[ProcessSettings]) -> Mapping[str, tuple[str, str]]:
    """Return the allowed values and the description of each live setting."""
    found = {}
    for name, key in live_keys(model).items():
        section = section_of(model.model_fields[key.section])
        assert section is not None
        schema = _tidied(section.model_json_schema(mode=_MODE))["properties"][key.field]
        found[name] = (_allowed(schema), descriptions(section).get(key.field, ""))
    return found


def _allowed(schema: Mapping[str, Any]) -> str:
    """Describe the values that a key accepts."""
    if "enum" in schema:
        *others, last = schema["enum"]
        return f"{', '.join(others)} or {last}"
    if RANGE_KEY in schema:
        return str(schema[RANGE_KEY])
    return f"{schema['minimum']} to {schema['maximum']}"


def json_schema(kind: str = "Manifest") -> dict[str, Any]:
    """Return the JSON Schema of a document kind, or of the router or sidecar settings.

    Raises:
        ValueError: `kind` is not in `SCHEMA_KINDS`.
    """
    if kind in _SETTINGS:
        schema = _SETTINGS[kind].model_json_schema(mode=_MODE, schema_generator=SchemaGenerator)
    elif kind == "Manifest":
        adapter: TypeAdapter[Any] = TypeAdapter(AnyDocument)
        schema = adapter.json_schema(mode=_MODE, schema_generator=SchemaGenerator)
    elif kind in KINDS:
        schema = KINDS[kind].model_json_schema(mode=_MODE, schema_generator=SchemaGenerator)
        if kind in list(ServiceKind):
            key = schema["properties"]["kind"]
            schema["properties"]["kind"] = {"const": kind, "description": key["description"]}
    else:
        close = nearest(kind, SCHEMA_KINDS)
        meant = f"; did you mean {close}?" if close else ""
        raise ValueError(f"{kind!r} is not one of: {', '.join(SCHEMA_KINDS)}{meant}")
    return {"$schema": _DIALECT, **_tidied(schema)}


def model_schema(
    model: type[BaseModel], generator: type[SchemaGenerator] = SchemaGenerator
) -> dict[str, Any]:
    """Return the JSON Schema of any model that is written like a manifest."""
    schema: dict[str, Any] = _tidied(
        model.model_json_schema(mode=_MODE, schema_generator=generator)
    )
    return schema


_BOUNDS = {
    "ge": "minimum",
    "gt": "exclusiveMinimum",
    "le": "maximum",
    "lt": "exclusiveMaximum",
}


def _tidied(schema: Any) -> Any:
    """Rename bounds to JSON Schema keywords, and drop titles that only repeat the key."""
    if isinstance(schema, list):
        return [_tidied(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    return {
        _BOUNDS.get(key, key): _tidied(value)
        for key, value in schema.items()
        if not (key == "title" and isinstance(value, str) and "properties" not in schema)
    }
