"""The JSON Schema accepts and rejects the same documents as `conveyor apply`.

The schema validates a document as an editor reads it: with the YAML 1.2 core schema, in which `30`
is a number and `true` is a boolean.
"""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, ClassVar

import pytest
import yaml
from jsonschema import Draft202012Validator

from conveyor_config import ManifestsRefused, json_schema, load_manifests
from conveyor_config.yaml import read_yaml
from conveyor_registry.model import KINDS, DocumentRefused, document_of

VALIDATORS = {kind: Draft202012Validator(json_schema(kind)) for kind in ("Manifest", *KINDS)}


class Editor(getattr(yaml, "CSafeLoader", yaml.SafeLoader)):
    """A loader that resolves scalars with the YAML 1.2 core schema."""

    yaml_implicit_resolvers: ClassVar[dict[str, Any]] = {}


for tag, pattern, first in (
    ("null", r"~|null|Null|NULL|", "~nN\0"),
    ("bool", r"true|True|TRUE|false|False|FALSE", "tTfF"),
    ("int", r"[-+]?[0-9]+|0o[0-7]+|0x[0-9a-fA-F]+", "-+0123456789"),
    ("float", r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?", "-+0123456789."),
):
    where = [letter.strip("\0") for letter in first]
    Editor.add_implicit_resolver(f"tag:yaml.org,2002:{tag}", re.compile(f"^(?:{pattern})$"), where)


class Written(str):
    """A value that is inserted into the YAML text verbatim."""


STAGES = [
    {
        "id": "a",
        "source": "a",
        "watermark": {"maxOutOfOrderness": "5s", "idleTimeout": "1m"},
        "rebalance": {"delay": "1s", "maxMoves": 2, "every": "1m", "freeze": True},
    },
    {
        "id": "b",
        "lookup": "b",
        "parallelism": 2,
        "loadBalancing": {
            "strategy": "latency",
            "preferOwnZone": True,
            "zones": ["a"],
            "partitionZones": {"p": "a"},
        },
        "abandonDatabase": "db-0f",
        "retry": {"attempts": 5, "backoff": "1s", "max": "1h", "jitter": 0.2},
        "circuitBreaker": {"enabled": True, "failures": 5, "hold": "1m"},
        "retryBudget": {"ratio": 0.5, "minPerSecond": 5},
        "autoscale": {
            "min": 1,
            "max": 100,
            "utilization": 0.5,
            "catchUp": "5m",
            "window": "30s",
            "scaleDownAfter": "5m",
        },
        "slowStart": {"window": "1m"},
        "config": {"x": "y"},
        "timeout": "30s",
        "batch": {"bytes": "1KiB", "linger": "5ms"},
        "cache": "60s",
        "rateLimit": "40/s",
        "rateLimitGroup": "api",
        "miss": "pass",
        "version": "v1",
        "canary": {
            "version": "v2",
            "share": "10%",
            "duration": "5m",
            "minRecords": 5,
            "maxErrorIncrease": "1%",
            "maxSlowdown": 2,
            "maxLatency": "1s",
            "promotion": "manual",
        },
        "shadow": {"version": "v2", "share": "10%", "config": {"x": "z"}},
    },
    {"id": "c", "transform": "connector/c", "renamedFrom": "d", "match": {"labels": {"a": "b"}}},
]
EDGES = [
    {
        "from": "a",
        "to": "b",
        "order": "key",
        "slow": "spill",
        "deadLetterAfter": "10m",
        "allowLoss": True,
        "when": 'headers["x"] == "1"',
        "spill": {"bytes": "1GiB"},
    },
    {"from": "b", "to": "c"},
]
METADATA = {"name": "n", "namespace": "default", "labels": {"team": "data"}}
DOCUMENTS: dict[str, dict[str, Any]] = {
    "Pipeline": {
        "delivery": "at-least-once",
        "enabled": True,
        "stages": STAGES,
        "edges": EDGES,
        "deadLetters": {"keep": "7d", "bytes": "1GiB"},
        "maxOutage": "2h",
        "checkpoints": {"every": "1h", "keep": 24, "to": "s3://backups/prod"},
    },
    "Source": {
        "match": {"port": 50053, "grpcService": "acme.Orders", "labels": {"a": "b"}},
        "declares": {"stableOffsets": True, "bounded": True, "partitions": ["a"]},
        "endpoint": "10.0.0.7:50053",
        "tls": {
            "ca": "${file:ca.pem}",
            "serverName": "orders.example.com",
            "certificate": "${file:cert.pem}",
            "key": "${env:KEY}",
        },
        "token": "${env:TOKEN}",
        "config": {"file": "a.csv"},
        "timeout": "30s",
        "batch": {"records": 10},
    },
    "Transform": {"connector": "map"},
    "Sink": {"declares": {"idempotent": True, "transactional": True, "preparedTimeout": "1d"}},
    "Namespace": {
        "quota": {"pipelines": 1, "sidecars": 1, "services": 1, "groups": 1, "documents": "1MiB"}
    },
}
VALUES = """
30s 30S 1.5h 0.5ms 1.0s 30 '30' 30_s '_30s_' 1KiB 1kib 0.5B -1 0 1.5 true 'true' yes ~ [] [1]
{} {a:_b} {a:_} {-:_b} Abc a.b:80 PASS retry '' 9999999999999999999 0.1234567s
"""
UNTOLD = re.compile(
    r"group.s rate|too (large|small)|not a whole number of|cannot belong to another namespace"
)
"""Errors that the schema cannot express: unit ranges, and a Namespace inside another."""
DOUBTED = "true"
"""A valid name that an editor reads as a boolean."""


def documents() -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield valid documents that together use every key."""
    for kind, spec in DOCUMENTS.items():
        yield kind, {"apiVersion": "conveyor/v1", "kind": kind, "metadata": METADATA, "spec": spec}
    short = {"source": "a", "steps": ["b"], "sink": "c"}
    yield (
        "short",
        {
            "apiVersion": "conveyor/v1",
            "kind": "Pipeline",
            "metadata": {"name": "n"},
            "spec": short,
        },
    )


def keys_of(schema: Any) -> Iterator[str]:
    """Yield all keys of a schema."""
    if isinstance(schema, dict):
        yield from schema.get("properties", ())
    for part in schema.values() if isinstance(schema, dict) else schema:
        if isinstance(part, dict | list):
            yield from keys_of(part)


def test_every_key_is_tried() -> None:
    """Every key of the schema appears in the documents above."""
    tried = {path[-1] for _, document in documents() for path in places(document)}
    assert {*keys_of(json_schema("Manifest"))} <= tried


def places(value: Any, path: tuple[str | int, ...] = ()) -> Iterator[tuple[str | int, ...]]:
    """Yield all paths in plain data."""
    if path:
        yield path
    keys = (
        value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ()
    )
    for key in keys:
        yield from places(value[key], (*path, key))


def changed(value: Any, path: tuple[Any, ...], new: Written) -> Any:
    """Return a copy of plain data with the value at `path` replaced."""
    if not path:
        return new
    copy = dict(value) if isinstance(value, dict) else list(value)
    copy[path[0]] = changed(value[path[0]], path[1:], new)
    return copy


def flow(value: Any) -> str:
    """Return plain data as one line of YAML."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key}: {flow(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(flow, value)) + "]"
    return value if isinstance(value, Written) else json.dumps(value)


def refused(text: bytes) -> str:
    """Return why the loader rejects a document, or an empty string."""
    try:
        for one in read_yaml(text):
            document_of(one.value)
    except DocumentRefused as error:
        return str(error)
    return ""


def marked(text: bytes, kind: str = "Manifest") -> str:
    """Return why the schema rejects a document, or an empty string."""
    for one in yaml.load_all(text, Editor):
        for error in VALIDATORS[kind].iter_errors(one):
            return error.message
    return ""


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(("name", "document"), [*documents()])
def test_at_every_key(name: str, document: dict[str, Any]) -> None:
    """The schema and the loader agree on every sample value at every key."""
    assert not refused(flow(document).encode())
    assert not marked(flow(document).encode())
    differences = []
    for path in places(document):
        for value in VALUES.split():
            text = flow(changed(document, path, Written(value.replace("_", " ")))).encode()
            refusal, mark = refused(text), marked(text, document["kind"])
            known = UNTOLD.search(refusal) or (value == DOUBTED and not refusal)
            # Conditions are checked only with the whole pipeline.
            known = known or path[-1] == "when"
            if bool(refusal) != bool(mark) and not known:
                differences.append(f"{path} {value}: {refusal[:90]!r}, schema {mark[-90:]!r}")
    assert not differences, "\n".join(differences)


SINK = "apiVersion: conveyor/v1\nkind: Sink\nmetadata: {name: journal}\nspec:\n  timeout: 30s\n"


@pytest.mark.parametrize(
    "text",
    [
        SINK.encode("utf-8-sig"),
        SINK.replace("\n", "\r\n").encode(),
        SINK.replace("\n", "\r\n").encode("utf-8-sig"),
        f"---\n{SINK}---\n{SINK.replace('journal', 'other')}...\n".encode(),
        f"# Größe\n{SINK}".encode(),
    ],
    ids=["byte-order mark", "Windows line ends", "both", "two documents", "not ASCII"],
)
def test_texts_as_editors_save_them(text: bytes, tmp_path: Path) -> None:
    """The schema and the loader accept each encoding, and find the same error in it."""
    file = tmp_path / "sink.yaml"
    file.write_bytes(text)
    assert load_manifests([file]).services[0].spec.timeout_ms == 30_000
    assert not marked(text)
    file.write_bytes(text.replace(b"30s", b"30S"))
    with pytest.raises(ManifestsRefused, match="has the unknown unit 'S'"):
        load_manifests([file])
    assert marked(file.read_bytes())


@pytest.mark.parametrize(
    ("spec", "accepted"),
    [
        ("{source: a, steps: [b], sink: c}", True),
        ("{source: a, steps: , sink: c}", True),
        ("{source: a, sink: c, edges: [{from: a, to: c}]}", False),
        ("{source: a, sink: c, stages: [{id: a, source: a}]}", False),
        ("{source: a, steps: [b]}", False),
        ("{steps: [b]}", False),
        ("{}", False),
        ("{stages: [{id: a, source: a}, {id: c, sink: c}]}", True),
        ("{stages: [{id: a, source: a}, {id: c, sink: c, source: }]}", True),
        ("{stages: [{id: a, source: a}, {id: c, sink: c, source: c}]}", False),
        ("{stages: [{id: a, source: a}, {id: c}]}", False),
        ("{stages: [{id: a, source: a}, {id: c, sink: c, cache: 1m}]}", False),
        ("{stages: [{id: a, source: a}, {id: c, sink: c, watermark: {}}]}", False),
        ("{stages: [{id: a, source: a}, {id: c, sink: c, time_out: 1m}]}", False),
        ("{stages: [{id: a, source: a}, {id: c, sink: c, timeout_ms: 1s}]}", False),
        ("{source: a, sink: c, dead_letters: {keep: 1d}}", False),
        ("{source: a, sink: c, deadLetters: {keep_ms: 1d}}", False),
        ("{source: a, sink: c, deadLetters: {keep: 1d}}", True),
        ("{source: a, sink: c, delivery: effectively-once}", True),
        ("{source: a, sink: c, delivery: exactly-once}", True),
        (
            "{stages: [{id: a, source: a}, {id: c, sink: c}],"
            " edges: [{from: a, to: c, slow: drop}]}",
            False,
        ),
        (
            "{stages: [{id: a, source: a}, {id: c, sink: c}],"
            " edges: [{from: a, to: c, slow: drop, allowLoss: true}]}",
            True,
        ),
    ],
)
def test_keys_that_belong_together(spec: str, accepted: bool, tmp_path: Path) -> None:
    """Both agree on rules across keys: the pipeline's form, a stage's kind and `allowLoss`."""
    text = f"{{apiVersion: conveyor/v1, kind: Pipeline, metadata: {{name: a}}, spec: {spec}}}"
    file = tmp_path / "pipeline.yaml"
    file.write_text(text)
    assert (marked(text.encode()) == "") == accepted
    if accepted:
        assert len(load_manifests([file])) == 1
    else:
        with pytest.raises(ManifestsRefused):
            load_manifests([file])
