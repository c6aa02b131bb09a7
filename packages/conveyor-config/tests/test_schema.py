import json
from typing import Any

import pytest
from jsonschema import Draft202012Validator

from conveyor_config import SCHEMA_KINDS, json_schema


def references(schema: Any) -> set[str]:
    if isinstance(schema, dict):
        found = {schema["$ref"]} if isinstance(schema.get("$ref"), str) else set()
        return found.union(*(references(value) for value in schema.values()), set())
    if isinstance(schema, list):
        return set().union(*(references(value) for value in schema))
    return set()


def properties(kind: str) -> dict[str, dict[str, Any]]:
    """Return every key of a schema, under names such as `Stage.timeout`."""
    schema = json_schema(kind)
    models = {**schema["$defs"], kind: schema}
    return {
        f"{name}.{key}": value
        for name, model in models.items()
        for key, value in model.get("properties", {}).items()
    }


@pytest.mark.long
@pytest.mark.parametrize("kind", SCHEMA_KINDS)
def test_every_kind_has_a_valid_schema(kind: str) -> None:
    """Every schema conforms to JSON Schema 2020-12."""
    Draft202012Validator.check_schema(json_schema(kind))


@pytest.mark.parametrize("kind", SCHEMA_KINDS)
def test_every_key_is_described(kind: str) -> None:
    """Every key is described in a sentence, and durations and sizes state their range."""
    found = properties(kind)
    assert [
        name for name, key in found.items() if not key.get("description", "").endswith(".")
    ] == []
    assert [name for name, key in found.items() if "x-range" in json.dumps(key)] == []
    amounts = [
        key for key in found.values() if "(ms|" in json.dumps(key) or "KiB" in json.dumps(key)
    ]
    assert all("Range: " in key["description"] for key in amounts if "$ref" not in json.dumps(key))


@pytest.mark.parametrize("kind", SCHEMA_KINDS)
def test_defaults_are_written_as_in_a_document(kind: str) -> None:
    """Every default is valid for its key, so durations have their unit."""
    definitions = json_schema(kind)["$defs"]
    wrong = {
        name: key["default"]
        for name, key in properties(kind).items()
        if "default" in key
        and not Draft202012Validator({**key, "$defs": definitions}).is_valid(key["default"])
    }
    assert wrong == {}


def test_defaults_are_the_models() -> None:
    """The schema has the models' defaults, spelled as in a manifest."""
    found = properties("Pipeline")
    assert found["RetryPolicy.backoff"]["default"] == "100ms"
    assert found["DeadLetterPolicy.bytes"]["default"] == "1GiB"
    assert found["Stage.retry"]["default"]["max"] == "10s"
    assert "default" not in found["Stage.timeout"]
    assert properties("sidecar")["DataPlaneSection.retained_bytes_max"]["default"] == "32MiB"


@pytest.mark.parametrize("kind", SCHEMA_KINDS)
def test_every_kind_has_a_closed_schema(kind: str) -> None:
    """Every schema is JSON, all its references resolve, and it rejects unknown keys."""
    schema = json.loads(json.dumps(json_schema(kind)))
    assert schema["$schema"].endswith("2020-12/schema")
    for reference in references(schema):
        assert reference.removeprefix("#/$defs/") in schema["$defs"]
    for model in schema["$defs"].values():
        if model["type"] == "object":
            assert model["additionalProperties"] is False


def test_keys_are_the_manifests() -> None:
    """The schema has camelCase keys, patterns for units, and standard bounds."""
    stage = json_schema("Pipeline")["$defs"]["Stage"]["properties"]
    parallelism = stage["parallelism"]["anyOf"][0]
    assert (parallelism["minimum"], parallelism["maximum"]) == (1, 1024)
    assert parallelism["type"] == ["integer", "string"]
    assert "pattern" in stage["timeout"]["anyOf"][0]
    assert "deadLetterAfter" in json_schema("Pipeline")["$defs"]["Edge"]["properties"]


def test_both_forms_of_a_pipeline_fit() -> None:
    """The schema accepts either `stages` with optional `edges`, or the short form."""
    spec = json_schema("Pipeline")["$defs"]["PipelineSpec"]
    assert {"stages", "edges", "source", "steps", "sink"} <= set(spec["properties"])
    assert [form["required"] for form in spec["oneOf"]] == [["stages"], ["source", "sink"]]


def test_a_service_schema_is_of_its_kind() -> None:
    """The Sink schema accepts only documents of that kind."""
    assert json_schema("Sink")["properties"]["kind"]["const"] == "Sink"


def test_an_unknown_kind_names_the_nearest() -> None:
    with pytest.raises(ValueError, match="did you mean Pipeline"):
        json_schema("pipelines")
