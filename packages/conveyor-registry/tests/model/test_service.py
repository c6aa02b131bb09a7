from typing import Any

import pytest

from conveyor_registry.model import (
    DocumentRefused,
    ServiceDocument,
    ServiceKind,
    ServiceTraits,
    check_configs,
    document_of,
)


def document(kind: str, **spec: Any) -> ServiceDocument:
    return ServiceDocument.of(
        {"apiVersion": "conveyor/v1", "kind": kind, "metadata": {"name": "enrich"}, "spec": spec}
    )


def test_the_manuals_example_is_read() -> None:
    """Every key of a service document is parsed, and the document survives a round trip."""
    found = document(
        "Transform",
        match={"port": "50053", "grpcService": "acme.Enricher", "labels": {}},
        declares={
            "idempotent": "false",
            "stableOffsets": "false",
            "bounded": "false",
            "partitions": ["0"],
        },
        endpoint="10.0.0.7:50053",
        config={"airlines": "airlines.csv"},
        timeout="30s",
        batch={"records": "500", "bytes": "256KiB", "linger": "5ms"},
    )
    assert found.service_kind is ServiceKind.TRANSFORM
    assert found.spec.match is not None
    assert (found.spec.match.port, found.spec.match.grpc_service) == (50053, "acme.Enricher")
    assert found.spec.timeout_ms == 30_000
    assert ServiceDocument.parse(found.canonical()) == found
    assert document_of(found.plain()) == found


def test_a_spec_may_be_absent() -> None:
    """A document that only names a service is complete."""
    found = document_of({"apiVersion": "conveyor/v1", "kind": "Lookup", "metadata": {"name": "u"}})
    assert isinstance(found, ServiceDocument)
    assert found.offer() is None


def test_declarations_become_an_offer() -> None:
    """A document's declarations yield the same traits as a service's own description."""
    declares = {"stableOffsets": "true", "bounded": "true", "partitions": ["1", "2"]}
    assert document("Source", declares=declares).offer() == ServiceTraits(
        kind=ServiceKind.SOURCE,
        name="enrich",
        partitions=("1", "2"),
        stable_offsets=True,
        bounded=True,
    )


@pytest.mark.parametrize(
    ("kind", "spec", "problem"),
    [
        ("Source", {"declares": {"idempotent": "true"}}, "only a Sink"),
        ("Sink", {"declares": {"bounded": "true"}}, "only a Source"),
        ("Source", {"declares": {"partitions": []}}, "between 1 and 10000"),
        ("Source", {"declares": {"partitions": ["a", "a"]}}, "listed twice"),
        ("Source", {"declares": {"partitions": [""]}}, "1 to 253"),
        ("Sink", {"endpoint": "10.0.0.7"}, "not host:port"),
        ("Sink", {"endpoint": "10.0.0.7:0"}, "has no port"),
        ("Sink", {"match": {"port": "65536"}}, "too large"),
        ("Sink", {"match": {"grpcService": "acme/Enricher"}}, "fully qualified gRPC service name"),
        ("Sink", {"mach": {}}, "did you mean 'match'"),
        ("Sink", {"timeout": "0ms"}, "too small"),
    ],
)
def test_a_mistake_is_refused(kind: str, spec: dict[str, Any], problem: str) -> None:
    """Each kind of mistake in a service document is named."""
    with pytest.raises(DocumentRefused, match=problem):
        document(kind, **spec)


@pytest.mark.parametrize(
    ("spec", "said"),
    [
        ({"endpoint": "127.0.0.1:1", "token": "${env:A}"}, []),
        ({"endpoint": "prices:1", "tls": {}, "token": "${env:A}"}, []),
        ({"endpoint": "prices:1"}, [(False, "endpoint", "in plaintext")]),
        ({"endpoint": "prices:1", "token": "${env:A}"}, [(True, "token", "add tls")]),
        (
            {"endpoint": "prices:1", "tls": {"key": "${env:A}"}},
            [(True, "tls", "must be set together")],
        ),
        ({"tls": {}}, [(True, "tls", "with an endpoint")]),
        ({"token": "${env:A}"}, [(True, "token", "with an endpoint")]),
    ],
)
def test_the_way_to_an_endpoint(spec: dict[str, Any], said: list[tuple[bool, str, str]]) -> None:
    """A remote plaintext endpoint causes a warning, and sending it a token is an error."""
    problems = check_configs(ServiceDocument.parse(document("Sink", **spec).canonical()))
    for problem, (is_error, key, words) in zip(problems, said, strict=True):
        assert (problem.severity == "error", problem.path) == (is_error, ("spec", key))
        assert words in problem.message


@pytest.mark.parametrize("token", ["hunter-2", "hunter-2${env:A}", "${env:CONVEYOR_LOCAL_TOKEN}"])
def test_a_token_is_a_reference_and_none_to_the_sidecar_s_own(token: str) -> None:
    with pytest.raises(DocumentRefused, match="token") as refused:
        document("Sink", endpoint="127.0.0.1:1", token=token)
    assert "hunter" not in str(refused.value)
