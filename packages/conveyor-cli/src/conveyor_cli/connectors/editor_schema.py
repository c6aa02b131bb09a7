"""Adds the configs of the installed connectors to the JSON Schema of manifests.

An editor sees a manifest before Conveyor does: `5` is a number there, and `${NAME}` is not yet
replaced. The schema therefore accepts both wherever a model expects a single value.
"""

from __future__ import annotations

from typing import Any

from conveyor_cli.connectors.installed import installed
from conveyor_connectors.catalog import Catalog
from conveyor_connectors.config_schema import SHORT_FORM_KEY, Schema, config_schema, summary_of
from conveyor_connectors.connector import Connector

_DEFINITIONS = "#/$defs/"
_PLACEHOLDER = {"type": "string", "pattern": r"\$\{"}
_ANNOTATIONS = ("description", "default")
_SCALARS = ["string", "number", "boolean"]


def with_connectors(schema: Schema) -> Schema:
    """Return the schema of a kind, in which each connector selects the schema of its `config`."""
    definitions = schema.get("$defs", {})
    stage = definitions.get("Stage")
    service = definitions.get("ServiceDocument", schema) if "ServiceSpec" in definitions else None
    if stage is None and service is None:
        return schema
    for model in (one.model for one in installed(Catalog()) if one.model is not None):
        name, kind = model.connector_type.name, model.connector_type.kind
        partial, required = _define(model, definitions)
        if stage is not None:
            complete = {"config": {**partial, "required": required}}
            then = {"properties": complete, "required": ["config"] if required else []}
            _add_rule(stage, _having(kind, {"const": f"connector/{name}"}), then)
            stage["properties"][kind].setdefault("examples", []).append(f"connector/{name}")
        if service is not None:  # The stages that use the document may add the required keys.
            named = _having("spec", _having("connector", {"const": name}))
            condition = {"allOf": [_having("kind", {"const": kind.capitalize()}), named]}
            then = {"properties": {"spec": {"properties": {"config": partial}}}}
            _add_rule(service, condition, then)
    return schema


def _define(model: type[Connector], definitions: Schema) -> tuple[Schema, list[str]]:
    """Add a config to the definitions, and return a reference to it and its required keys."""
    name = f"{model.connector_type.name}.{model.connector_type.kind}"
    config = config_schema(model)
    for inner_name, inner in config.pop("$defs", {}).items():
        definitions[f"{name}.{inner_name}"] = _for_editors(inner, name)
    required = config.pop("required", [])
    definitions[name] = {**_for_editors(config, name), "description": summary_of(model)}
    return {"$ref": _DEFINITIONS + name}, required


def _having(key: str, value: Schema) -> Schema:
    return {"properties": {key: value}, "required": [key]}


def _add_rule(schema: Schema, condition: Schema, then: Schema) -> None:
    schema.setdefault("allOf", []).append({"if": condition, "then": then})


def _for_editors(schema: Any, prefix: str) -> Any:
    """Prefix the references to definitions, and accept values as an editor sees them."""
    if not isinstance(schema, dict):
        return schema
    made = {key: value for key, value in schema.items() if key not in ("discriminator", "title")}
    if "$ref" in made:
        made["$ref"] = made["$ref"].replace(_DEFINITIONS, f"{_DEFINITIONS}{prefix}.")
    if "oneOf" in made:  # A placeholder matches every member.
        made["anyOf"] = made.pop("oneOf")
    for key in made.keys() & {"properties", "patternProperties"}:
        made[key] = {name: _for_editors(one, prefix) for name, one in made[key].items()}
    for key in made.keys() & {"anyOf", "allOf", "prefixItems"}:
        made[key] = [_for_editors(one, prefix) for one in made[key]]
    for key in made.keys() & {"items", "additionalProperties"}:
        made[key] = _for_editors(made[key], prefix)
    if made.pop(SHORT_FORM_KEY, False):
        return _or(made, {"type": [*_SCALARS, *([] if made.get("type") == "array" else ["array"])]})
    if made.get("type") in (None, "null", "array", "object"):
        return made
    if made.get("format") == "password":
        return {**_annotations(made), **_PLACEHOLDER}
    if made["type"] == "string" and "pattern" not in made:
        made["type"] = _SCALARS
        if not made.keys() & {"enum", "const"}:
            return made
    return _or(made, _PLACEHOLDER)


def _annotations(schema: Schema) -> Schema:
    return {key: schema[key] for key in _ANNOTATIONS if key in schema}


def _or(schema: Schema, other: Schema) -> Schema:
    rest = {key: value for key, value in schema.items() if key not in _ANNOTATIONS}
    return {**_annotations(schema), "anyOf": [rest, other]}
