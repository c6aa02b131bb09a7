"""Generates the `Pipeline` CustomResourceDefinition from the manifest schema.

Kubernetes supports only structural schemas: no references, no alternatives and one type per value.
It also drops keys with null values. The routers check what Kubernetes cannot, such as one service
per stage and acyclic graphs, and the controller reports their findings in the object's status.

The CRD sets no defaults, so that a later release can change them. They appear in the descriptions,
which `kubectl explain` shows.
"""

from __future__ import annotations

import json
from typing import Any

from conveyor_config import json_schema

GROUP, VERSION, KIND, PLURAL = "conveyor.dev", "v1", "Pipeline", "pipelines"
API_VERSION = f"{GROUP}/{VERSION}"

Schema = dict[str, Any]

ANY_VALUE = "x-kubernetes-preserve-unknown-fields"
"""Replaces `type` for values that may have several types."""

_KEPT = ("description", "enum", "maxItems", "maxLength", "maxProperties", "minItems", "minLength")
_OF_NUMBERS = ("minimum", "maximum")

STATUS: Schema = {
    "type": "object",
    "properties": {
        "phase": {
            "type": "string",
            "description": "The pipeline's phase, as in `conveyor get pipelines`.",
        },
        "version": {
            "type": "integer",
            "description": "The pipeline's version, which increases with each change.",
        },
        "since": {
            "type": "string",
            "format": "date-time",
            "description": "When the phase or the document last changed.",
        },
        "reason": {
            "type": "string",
            "description": "Why the pipeline is waiting, or why the routers rejected it.",
        },
        "observedGeneration": {
            "type": "integer",
            "description": "The generation of this object that the status describes.",
        },
    },
}
COLUMNS = (("Phase", "string"), ("Version", "integer"), ("Since", "date"), ("Reason", "string"))
"""The columns of `kubectl get pipelines`, which match `conveyor get pipelines`."""


def definition() -> dict[str, Any]:
    """Return the CustomResourceDefinition."""
    manifest = json_schema(KIND)
    models = manifest["$defs"]
    name = models["Metadata"]["properties"]["name"]["pattern"]
    properties = {
        "apiVersion": {"type": "string"},
        "kind": {"type": "string"},
        "metadata": {
            "type": "object",
            "properties": {"name": {"type": "string", "pattern": name}},
        },
        "spec": _structural(manifest["properties"]["spec"], models),
        "status": STATUS,
    }
    schema = {"type": "object", "required": ["spec"], "properties": properties}
    version = {
        "name": VERSION,
        "served": True,
        "storage": True,
        "schema": {"openAPIV3Schema": schema},
        "subresources": {"status": {}},
        "additionalPrinterColumns": [
            {"name": name, "type": kind, "jsonPath": f".status.{name.lower()}"}
            for name, kind in COLUMNS
        ],
    }
    names = {"kind": KIND, "listKind": f"{KIND}List", "plural": PLURAL, "singular": KIND.lower()}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{PLURAL}.{GROUP}"},
        "spec": {"group": GROUP, "scope": "Namespaced", "names": names, "versions": [version]},
    }


def _structural(schema: Schema, models: dict[str, Schema]) -> Schema:
    """Convert a JSON Schema to a Kubernetes structural schema."""
    if "$ref" in schema:
        model = models[schema["$ref"].rpartition("/")[2]]
        schema = {**model, **{key: value for key, value in schema.items() if key != "$ref"}}
    if "anyOf" in schema:  # An optional value.
        (value,) = (one for one in schema["anyOf"] if one != {"type": "null"})
        rest = {key: one for key, one in schema.items() if key != "anyOf"}
        return _structural({**_resolved(value, models), **rest}, models)
    kinds = schema["type"] if isinstance(schema["type"], list) else [schema["type"]]
    # A string that may be written without quotes.
    if {"string", "number", "boolean"} <= set(kinds):
        return {ANY_VALUE: True}
    found: Schema = {"type": kinds[0], **{key: schema[key] for key in _KEPT if key in schema}}
    default = schema.get("default")
    if default is not None and not isinstance(default, dict):
        text = default if isinstance(default, str) else json.dumps(default)
        found["description"] = f"{found.get('description', '')} Default: {text}.".strip()
    if kinds[0] == "string" and "pattern" in schema:
        found["pattern"] = schema["pattern"]
    if kinds[0] in ("integer", "number"):
        found |= {key: schema[key] for key in _OF_NUMBERS if key in schema}
    if kinds[0] == "array":
        found["items"] = _structural(schema["items"], models)
    if "properties" in schema:
        found["properties"] = {
            key: _structural(value, models) for key, value in schema["properties"].items()
        }
        if "required" in schema:
            found["required"] = schema["required"]
    elif isinstance(schema.get("additionalProperties"), dict):
        found["additionalProperties"] = _structural(schema["additionalProperties"], models)
    return found


def _resolved(schema: Schema, models: dict[str, Schema]) -> Schema:
    return models[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema
