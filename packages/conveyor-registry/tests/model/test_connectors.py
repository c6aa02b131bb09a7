"""Manifests name connectors and nest their configuration."""

from __future__ import annotations

from typing import Any

import pytest

from conveyor_registry.model import (
    DocumentRefused,
    Pipeline,
    ServiceDocument,
    changes,
    check_configs,
    connector_of,
    is_name,
    validate,
)
from conveyor_registry.model.connectors import service_name

HEAD = {"apiVersion": "conveyor/v1", "metadata": {"name": "p"}}


def pipeline(**sink: Any) -> Pipeline:
    stages = [{"id": "in", "source": "connector/files"}, {"id": "out", **sink}]
    return Pipeline.of({**HEAD, "kind": "Pipeline", "spec": {"stages": stages}})


def service(kind: str = "Sink", **spec: Any) -> ServiceDocument:
    return ServiceDocument.of({**HEAD, "kind": kind, "spec": spec})


def test_a_stage_overrides_its_document_by_top_level_key() -> None:
    config, match = {"url": "u", "key": ["a", "b"]}, {"labels": {"zone": "1", "disk": "ssd"}}
    document = service(connector="postgres", config=config, match=match)
    stage = pipeline(sink="p", config={"key": ["c"]}, match={"labels": {"zone": "2"}}).stage("out")
    found = connector_of("default/p", stage, document)
    assert found is not None
    assert (found.name, found.config) == ("postgres", {"url": "u", "/key/0": "c"})
    assert found.labels == {"zone": "2", "disk": "ssd"}
    assert connector_of("default/p", stage) is None
    assert len({found.digest("out", 1), found.digest("out", 2), found.digest("out+7", 1)}) == 3


def test_the_config_is_stored_and_compared_as_written() -> None:
    config = {"steps": [{"drop": []}, {"set": {"a/b": "1", "7": "x"}}]}
    before = pipeline(sink="connector/x", config=config)
    assert Pipeline.parse(before.canonical()).stage("out").config == config
    after = pipeline(sink="connector/x", config={**config, "auth": {"user": "u"}})
    assert changes(before, after) == [("spec.stages[out].config.auth", None, {"user": "u"})]


def test_the_keys_of_an_ordinary_service_are_not_escaped() -> None:
    assert pipeline(sink="out", config={"/a": "1"}).stage("out").resolved().config == {"/a": "1"}


def test_the_short_form_names_a_stage_after_its_connector() -> None:
    spec = {"source": "orders", "sink": "connector/stdout"}
    found = Pipeline.of({**HEAD, "kind": "Pipeline", "spec": spec})
    assert [edge.id for edge in found.edges] == ["orders->stdout"]


def test_service_names_are_valid_and_distinct() -> None:
    pairs = [
        ("n/a-b", "c"),
        ("n/a", "b-c"),
        ("n/" + "x" * 63, "y" * 63),
        ("n/" + "x" * 63, "y" * 62),
    ]
    names = {service_name(*pair) for pair in pairs}
    assert len(names) == len(pairs)
    assert all(map(is_name, names))


def deep(levels: int) -> Any:
    return "x" if not levels else [deep(levels - 1)]


@pytest.mark.parametrize(
    ("stage", "where", "said"),
    [
        ({"config": {"steps": [{"drop": None}]}}, "config.steps[0].drop", "the key has no value"),
        ({"config": {"a": deep(100)}}, "config", "nested too deeply"),
        ({"config": {"a": ["x"] * 257}}, "config", "too many entries: 257"),
        ({"sink": "connectors/x"}, "sink", "write a connector as connector/x"),
        ({"sink": "connector/"}, "sink", "is not a valid name"),
        ({"match": {"port": 1}}, "match.port", "unknown key"),
    ],
)
def test_a_mistake_has_its_path(stage: dict, where: str, said: str) -> None:
    with pytest.raises(DocumentRefused) as caught:
        pipeline(**{"sink": "connector/x", **stage})
    (problem,) = caught.value.problems
    assert problem.where == f"spec.stages[1].{where}"
    assert said in problem.message


def test_secret_references_are_checked_at_any_depth() -> None:
    config = {"auth": [{"token": "plain", "user": "${env:CONVEYOR_X}"}]}
    found = check_configs(pipeline(sink="connector/x", config=config))
    assert [(one.severity, one.path[4:]) for one in found] == [
        ("warning", ("auth", 0, "token")),
        ("error", ("auth", 0, "user")),
    ]


def test_only_a_connector_has_nested_config_and_match() -> None:
    found = pipeline(sink="p", config={"key": ["a"]}, match={})
    assert validate(found, [], [service(connector="x")]) == []
    assert [one.where for one in validate(found, [], [service()])] == [
        "spec.stages[1].config.key",
        "spec.stages[1].match",
    ]
    assert [one.where for one in check_configs(service(config={"a": []}))] == ["spec.config.a"]


@pytest.mark.parametrize(
    "more", [{"endpoint": "a:1"}, {"declares": {}}, {"match": {"port": 1}}, {"kind": "Lookup"}]
)
def test_a_connector_excludes_other_ways_to_find_a_service(more: dict) -> None:
    with pytest.raises(DocumentRefused, match="connector"):
        service(connector="x", **more)
