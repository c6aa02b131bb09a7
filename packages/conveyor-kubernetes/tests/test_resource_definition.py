"""The `Pipeline` CustomResourceDefinition."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from harness.shown_pipelines import shown_pipelines
from jsonschema import Draft202012Validator

from conveyor_cli.display.views import VIEWS
from conveyor_kubernetes.resource_definition import ANY_VALUE, API_VERSION, definition
from conveyor_kubernetes.translation import document_of
from conveyor_registry.model import DocumentRefused

ROOT = Path(__file__).parents[3]
(VERSION,) = definition()["spec"]["versions"]
SCHEMA = VERSION["schema"]["openAPIV3Schema"]
UNKNOWN = {"$ref", "$defs", "anyOf", "oneOf", "if", "then", "const", "default", "propertyNames"}


def schemas(schema: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield schema
    for inner in schema.get("properties", {}).values():
        yield from schemas(inner)
    for key in ("items", "additionalProperties"):
        if key in schema:
            yield from schemas(schema[key])


def test_the_schema_has_the_form_that_kubernetes_takes() -> None:
    """Every value has one type, and no unsupported keyword is used."""
    for schema in schemas(SCHEMA):
        assert schema == {ANY_VALUE: True} or isinstance(schema["type"], str)
        assert not UNKNOWN & schema.keys()
        assert not {"properties", "additionalProperties"} <= schema.keys()
        re.compile(schema.get("pattern", ""))


@pytest.mark.parametrize(
    "path", sorted(ROOT.glob("examples/*/*.yaml")), ids=lambda p: p.parent.name
)
def test_manifests_are_objects(path: Path) -> None:
    """Only `apiVersion` differs."""
    validator = Draft202012Validator(SCHEMA)
    for document in yaml.safe_load_all(path.read_text()):
        if document["kind"] == "Pipeline":
            validator.validate({**document, "apiVersion": API_VERSION})


def test_the_pipelines_of_the_manual_are_objects() -> None:
    """Both Kubernetes and the controller accept them."""
    shown = shown_pipelines()
    assert len(shown) > 5
    for text in shown:
        written = yaml.safe_load(text)
        Draft202012Validator(SCHEMA).validate(written)
        written["metadata"].setdefault("namespace", "default")
        document_of(written)


def test_numbers_and_flags_in_config_are_texts() -> None:
    """They are converted as in a manifest. Other types are rejected with their path."""

    def with_config(**config: Any) -> dict[str, Any]:
        stages = [{"id": "a", "source": "a", "config": config}, {"id": "b", "sink": "b"}]
        return {"metadata": {"name": "x", "namespace": "etl"}, "spec": {"stages": stages}}

    written = with_config(currency="EUR", rate=1.17, tries=3, strict=True)
    Draft202012Validator(SCHEMA).validate(written)
    texts = {"currency": "EUR", "rate": "1.17", "tries": "3", "strict": "true"}
    assert document_of(written).stages[0].config == texts
    nested = document_of(with_config(steps=[{"mask": {"keepLast": 4, "hash": False}}]))
    assert nested.stages[0].config == {"steps": [{"mask": {"keepLast": "4", "hash": "false"}}]}
    with pytest.raises(DocumentRefused, match=r"config\.rates\[0\]"):
        document_of(with_config(rates=[None]))


@pytest.mark.parametrize(
    "spec",
    [
        {"source": "a", "sink": "B!"},
        {"source": "a", "sink": "b", "delivery": "at-most-once"},
        {"stages": [{"source": "a"}]},
        {"stages": [{"id": "a", "source": "a", "retry": {"attempts": 0}}]},
    ],
)
def test_mistakes_are_found_before_anything_is_stored(spec: dict[str, Any]) -> None:
    """This covers only what Kubernetes can validate."""
    errors = Draft202012Validator(SCHEMA).iter_errors({"metadata": {"name": "x"}, "spec": spec})
    assert next(errors)


def test_columns_are_those_of_the_command() -> None:
    """`kubectl` adds the namespace and name, and capitalizes the headings."""
    columns = [one["name"].upper() for one in VERSION["additionalPrinterColumns"]]
    assert ["NAMESPACE", "NAME", *columns] == list(VIEWS["pipelines"].columns)
    shown = {
        one["jsonPath"].removeprefix(".status.") for one in VERSION["additionalPrinterColumns"]
    }
    assert shown <= SCHEMA["properties"]["status"]["properties"].keys()


def test_it_says_what_a_key_is_without() -> None:
    """Defaults appear in `kubectl explain` but are not written to objects."""
    assert "Default: at-least-once." in json.dumps(SCHEMA)
