import json
from typing import Any

import pytest

from conveyor_registry.model import (
    Batch,
    Delivery,
    DocumentRefused,
    Edge,
    Miss,
    Pipeline,
    ServiceDocument,
    ServiceKind,
    Slow,
    document_of,
    parse_document,
)


def refused(data: Any) -> list[str]:
    with pytest.raises(DocumentRefused) as caught:
        Pipeline.of(data)
    return [str(problem) for problem in caught.value.problems]


def test_the_long_form_is_read(pipeline: Pipeline) -> None:
    """Every key of the long form is parsed, with its unit converted."""
    assert (pipeline.name, pipeline.namespace, pipeline.id) == (
        "flights",
        "default",
        "default/flights",
    )
    assert pipeline.delivery is Delivery.AT_LEAST_ONCE
    assert pipeline.enabled
    enrich = pipeline.stage("enrich")
    assert (enrich.kind, enrich.service, enrich.parallelism) == (ServiceKind.TRANSFORM, "enrich", 2)
    assert (enrich.retry.attempts, enrich.retry.backoff_ms, enrich.retry.max_ms) == (5, 100, 10_000)
    lookup = pipeline.stage("with-user")
    assert (lookup.kind, lookup.cache_ms, lookup.on_miss) == (ServiceKind.LOOKUP, 60_000, Miss.PASS)
    assert lookup.resolved().batch == Batch(records=200, bytes=1_048_576, linger_ms=5)
    assert pipeline.edges[3].slow is Slow.BLOCK
    assert pipeline.edges[3].id == "with-user->warehouse"
    assert pipeline.spec.dead_letters.keep_ms == 7 * 86_400_000
    assert pipeline.spec.dead_letters.bytes == 1 << 30


def test_absent_edges_are_a_straight_line(flights: dict[str, Any]) -> None:
    """Without edges the stages follow each other in order."""
    del flights["spec"]["edges"]
    edges = [edge.id for edge in Pipeline.of(flights).edges]
    assert edges == [
        "flights->drop-cancelled",
        "drop-cancelled->enrich",
        "enrich->with-user",
        "with-user->warehouse",
    ]


def test_the_short_form_means_the_same_as_the_long_one(flights: dict[str, Any]) -> None:
    """The short form (`source`, `steps`, `sink`) yields the same document as the long form."""
    flights["spec"] = {"source": "in", "steps": ["a", "b"], "sink": "out"}
    short = Pipeline.of(flights)
    flights["spec"] = {
        "stages": [
            {"id": "in", "source": "in"},
            {"id": "a", "transform": "a"},
            {"id": "b", "transform": "b"},
            {"id": "out", "sink": "out"},
        ]
    }
    assert Pipeline.of(flights) == short
    assert Pipeline.of(flights).digest == short.digest


def test_canonical_bytes_read_back_to_the_same_document(pipeline: Pipeline) -> None:
    """`parse` inverts `canonical`, whose output has sorted keys and no whitespace."""
    data = pipeline.canonical()
    assert Pipeline.parse(data) == pipeline
    assert parse_document(data).digest == pipeline.digest
    assert json.dumps(json.loads(data), sort_keys=True, separators=(",", ":")).encode() == data


def test_canonical_bytes_do_not_depend_on_spelling(
    flights: dict[str, Any], pipeline: Pipeline
) -> None:
    """Key order, units and explicit defaults do not affect the digest."""
    flights["spec"]["deadLetters"] = {"bytes": "1024MiB", "keep": "168h"}
    flights["spec"]["stages"][0] = {"source": "flights", "retry": None, "id": "flights"}
    flights["metadata"]["namespace"] = "default"
    assert Pipeline.of(flights).digest == pipeline.digest


def test_canonical_bytes_are_stable(flights: dict[str, Any]) -> None:
    """The canonical bytes match a golden value, because changing them changes every digest."""
    flights["spec"] = {"source": "a", "sink": "b"}
    assert Pipeline.of(flights).canonical() == (
        b'{"apiVersion":"conveyor/v1","kind":"Pipeline","metadata":{"labels":{},"name":"flights",'
        b'"namespace":"default"},"spec":{"deadLetters":{"bytes":"1GiB","keep":"7d"},'
        b'"delivery":"at-least-once","edges":[{"allowLoss":false,"from":"a","order":"none",'
        b'"slow":"block","to":"b"}],"enabled":true,"stages":[{"id":"a","retry":{"attempts":5,'
        b'"backoff":"100ms","jitter":0.2,"max":"10s"},"source":"a"},{"id":"b","retry":{"attempts":5,'
        b'"backoff":"100ms","jitter":0.2,"max":"10s"},"sink":"b"}]}}'
    )


def test_a_stage_overrides_its_document_key_by_key(flights: dict[str, Any]) -> None:
    """Config, timeout and batch come from the stage, then the document, then the defaults."""
    flights["spec"]["stages"][2] |= {
        "config": {"b": "stage", "c": "stage"},
        "batch": {"records": "7"},
    }
    document = ServiceDocument.of(
        {
            "apiVersion": "conveyor/v1",
            "kind": "Transform",
            "metadata": {"name": "enrich"},
            "spec": {
                "config": {"a": "document", "b": "document"},
                "timeout": "3s",
                "batch": {"records": "9", "linger": "1ms"},
            },
        }
    )
    stage = Pipeline.of(flights).stage("enrich")
    found = stage.resolved(document)
    assert found.config == {"a": "document", "b": "stage", "c": "stage"}
    assert found.timeout_ms == 3_000
    assert found.batch == Batch(records=7, bytes=1_048_576, linger_ms=1)
    assert stage.resolved(None).timeout_ms == 30_000


def test_retry_grows_to_its_maximum(pipeline: Pipeline) -> None:
    """The delay doubles from 100 ms and is capped at 10 s for any number of failures."""
    retry = pipeline.stage("enrich").retry
    assert [retry.delay_ms(n) for n in (1, 2, 3, 8, 10_000)] == [100, 200, 400, 10_000, 10_000]


@pytest.mark.parametrize(
    ("path", "value", "problem"),
    [
        ("spec.delivery", "at-leat-once", "'at-least-once'"),
        ("spec.enabled", "yes", "expected true or false, not 'yes'"),
        ("spec.stages.2.parallelism", "0", "too small; the minimum is 1"),
        ("spec.stages.2.parallelism", "1_000", "not a whole number"),
        ("spec.stages.2.parallelism", True, "expected a whole number"),
        ("spec.stages.2.retry.jitter", "1.5", "too large; the maximum is 1"),
        ("spec.stages.2.retry.attempts", "101", "too large; the maximum is 100"),
        ("spec.stages.2.retry.backoff", "11s", "backoff must not be longer than max"),
        ("spec.stages.2.timeout", "11m", "11m is too large; the maximum is 10m"),
        ("spec.stages.2.timeout", "30", "has no unit"),
        ("spec.stages.2.cache", "30s", "only in lookup stages"),
        ("spec.stages.2.watermark", {"idleTimeout": "30s"}, "only in source stages"),
        ("spec.stages.0.watermark", {"idleTimout": "30s"}, "did you mean 'idleTimeout'?"),
        ("spec.stages.0.watermark.idleTimeout", "1ms", "1ms is too small; the minimum is 1s"),
        ("spec.stages.0.watermark.maxOutOfOrderness", "8d", "too large"),
        ("spec.stages.2.sink", "b", "this one has transform and sink"),
        ("spec.stages.2.transform", None, "this one has none"),
        ("spec.stages.2.transform", "Enrich", "'Enrich' is not a valid name"),
        ("spec.stages.2.transfrom", "enrich", "did you mean 'transform'?"),
        ("spec.stages.2.config", {"a": [None]}, "the key has no value"),
        ("spec.stages.2.config", {str(i): "" for i in range(257)}, "too many entries: 257"),
        ("spec.stages.2.batch.bytes", "4MiB", "4MiB is too large; the maximum is 4032KiB"),
        ("spec.stages.2", "enrich", "expected a mapping, not 'enrich'"),
        ("spec.stages", "enrich", "expected a list, not 'enrich'"),
        ("spec.stages", [], "1 to 256 stages"),
        ("spec.edges.0.form", "a", "did you mean 'from'?"),
        ("spec.edges.0.slow", "dropp", "did you mean 'drop'?"),
        ("spec.edges.0.when", "", "at least 1 character"),
        ("spec.steps", [], "not both"),
        ("spec", None, "the key has no value"),
        ("metadata.name", "a" * 64, "is not a valid name"),
        ("metadata.name", None, "the key has no value"),
        ("metadata.labels", {"a b": "c"}, "is not a valid label"),
        ("metadata.labels", {"a": "c" * 257}, "longer than 256"),
        ("metadata.labels", {f"l{i}": "" for i in range(65)}, "too many labels: 65"),
        ("kind", "Pipelin", "is not one of: Pipeline"),
    ],
)
def test_a_mistake_is_named_with_its_path(
    flights: dict[str, Any], path: str, value: Any, problem: str
) -> None:
    """Each mistake yields one problem, located at its path, a parent or a child."""
    target: Any = flights
    *parents, last = path.split(".")
    for part in parents:
        target = target[int(part)] if part.isdigit() else target.setdefault(part, {})
    if isinstance(target, list):
        target[int(last)] = value
    else:
        target[last] = value
    found = refused(flights)
    assert len(found) == 1, found
    assert problem in found[0]
    shown = found[0].split(": ")[1].replace("[", ".").replace("]", "")
    assert path.startswith(shown) or shown.startswith(path)


def test_all_problems_are_reported_at_once(flights: dict[str, Any]) -> None:
    """All problems are reported together, so the author can fix the file in one pass."""
    flights["spec"]["stages"][0]["sorce"] = flights["spec"]["stages"][0].pop("source")
    flights["spec"]["deadLetter"] = {}
    flights["metadata"] = {}
    found = refused(flights)
    assert "error: metadata: the key 'name' is missing" in found
    assert "error: spec.stages[0].sorce: unknown key 'sorce' (did you mean 'source'?)" in found
    assert any("'deadLetters'" in line for line in found)


@pytest.mark.parametrize(
    ("spec", "problem"),
    [
        ({"source": "a"}, "has no sink"),
        ({"steps": ["a"]}, "has no source and no sink"),
        ({"source": "a", "steps": "b", "sink": "c"}, "steps must be a list"),
        ({"source": "a", "steps": [{"transform": "b"}], "sink": "c"}, "expected a string"),
        ({"source": "a", "sink": "c", "edges": []}, "not both"),
        ({"source": "a", "step": ["b"], "sink": "c"}, "'step' (did you mean 'steps'?)"),
        ({"sorce": "a", "sink": "c"}, "has no source; is 'sorce' a misspelling?"),
        ({"src": "a", "snk": "c"}, "unknown key 'src' (did you mean 'source'?)"),
    ],
)
def test_a_broken_short_form_is_refused(
    flights: dict[str, Any], spec: dict[str, Any], problem: str
) -> None:
    """The short form needs a source and a sink, and steps that are names."""
    flights["spec"] = spec
    assert problem in "\n".join(refused(flights))


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (None, "a document must be a mapping"),
        ([], "a document must be a mapping"),
        ({}, "must be 'conveyor/v1'"),
        ({"apiVersion": "v2", "kind": "Sink"}, "must be 'conveyor/v1', not 'v2'"),
        ({"apiversion": "conveyor/v1"}, "apiversion: this key must be spelled 'apiVersion'"),
        ({"apiVersion": "conveyor/v1", "Kind": "Sink"}, "Kind: this key must be spelled 'kind'"),
        ({"apiVersion": "conveyor/v1", "kind": "Snk"}, "did you mean 'Sink'?"),
        ({"apiVersion": "conveyor/v1", "kind": ["Sink"]}, "is not one of: Pipeline"),
    ],
)
def test_what_is_no_document_is_refused(data: Any, problem: str) -> None:
    """`apiVersion` and `kind` are checked first, because all other checks depend on them."""
    with pytest.raises(DocumentRefused, match=problem.replace("?", r"\?")):
        document_of(data)


@pytest.mark.parametrize("data", [b"{", b"[" * 100_000, b"\xff", b" " * (256 * 1024 + 1)])
def test_bytes_that_are_no_document_are_refused(data: bytes) -> None:
    """Malformed, deeply nested and oversized JSON raises `DocumentRefused`."""
    with pytest.raises(DocumentRefused):
        parse_document(data)


def test_patience_ms_is_an_alias_of_wait_timeout_ms() -> None:
    edge = Edge.model_validate({"from": "a", "to": "b", "deadLetterAfter": "2s"})
    assert edge.patience_ms == edge.wait_timeout_ms == 2_000
