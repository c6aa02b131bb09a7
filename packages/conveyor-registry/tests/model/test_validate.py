from typing import Any

import pytest

from conveyor_registry.model import (
    Pipeline,
    Problem,
    ServiceDocument,
    ServiceKind,
    ServiceTraits,
    Severity,
    check,
    validate,
)
from conveyor_registry.model.pipeline import as_written

OFFERS = [
    ServiceTraits(ServiceKind.SOURCE, "flights", stable_offsets=True, bounded=True),
    ServiceTraits(ServiceKind.TRANSFORM, "drop-cancelled"),
    ServiceTraits(ServiceKind.TRANSFORM, "enrich"),
    ServiceTraits(ServiceKind.LOOKUP, "users"),
    ServiceTraits(ServiceKind.SINK, "warehouse", idempotent=True),
]


def texts(problems: list[Problem]) -> str:
    return "\n".join(str(problem) for problem in problems)


def shaped(flights: dict[str, Any], stages: dict[str, str], edges: list[str]) -> list[Problem]:
    flights["spec"] = {
        "stages": [{"id": name, kind: name} for name, kind in stages.items()],
        "edges": [{"from": e.split(">")[0], "to": e.split(">")[1]} for e in edges],
    }
    return check(Pipeline.of(flights))


def test_a_good_pipeline_has_no_problems(pipeline: Pipeline) -> None:
    """The manual's example is valid in a cluster that has its services."""
    assert validate(pipeline, OFFERS, []) == []


def test_fan_out_and_fan_in_are_valid(flights: dict[str, Any]) -> None:
    """Two sources may feed one transform, which may feed two sinks."""
    stages = {"s": "source", "t": "source", "m": "transform", "x": "sink", "y": "sink"}
    assert shaped(flights, stages, ["s>m", "t>m", "m>x", "m>y"]) == []


@pytest.mark.parametrize(
    ("stages", "edges", "problem"),
    [
        ({"s": "source", "x": "sink"}, [], "the source stage 's' has no outgoing edge"),
        ({"s": "source", "x": "sink"}, [], "the sink stage 'x' is not reachable"),
        ({"m": "transform", "x": "sink"}, ["m>x"], "has no source stage"),
        ({"s": "source", "m": "transform"}, ["s>m"], "has no sink stage"),
        (
            {"s": "source", "m": "transform"},
            ["s>m"],
            "the transform stage 'm' has no outgoing edge",
        ),
        (
            {"s": "source", "m": "transform", "n": "transform", "x": "sink"},
            ["s>m", "m>n", "n>m", "n>x"],
            "cycle: m -> n -> m",
        ),
        (
            {"s": "source", "x": "sink"},
            ["s>x", "x>s"],
            "the sink stage 'x' cannot have an outgoing edge",
        ),
        (
            {"s": "source", "x": "sink"},
            ["s>x", "x>s"],
            "the source stage 's' cannot have an incoming edge",
        ),
        ({"s": "source", "x": "sink"}, ["s>x", "s>x"], "edges[0] already connects these stages"),
        (
            {"s": "source", "enrich": "transform", "x": "sink"},
            ["s>enrch", "enrich>x"],
            "no stage has the id 'enrch' (did you mean 'enrich'?)",
        ),
        (
            {"s": "source", "m": "transform", "n": "transform", "x": "sink"},
            ["s>x", "m>n", "n>x"],
            "the transform stage 'n' is not reachable",
        ),
    ],
)
def test_a_wrong_shape_is_refused(
    flights: dict[str, Any], stages: dict[str, str], edges: list[str], problem: str
) -> None:
    """A topology that would strand or loop records is rejected, with the stage's name."""
    assert problem in texts(shaped(flights, stages, edges))


def test_ids_are_unique(flights: dict[str, Any]) -> None:
    """A duplicate ID is reported at its second occurrence."""
    flights["spec"]["stages"][4]["id"] = "enrich"
    del flights["spec"]["edges"]
    assert "spec.stages[4].id: the id 'enrich' is already used by stages[2]" in texts(
        check(Pipeline.of(flights))
    )


def test_a_predicate_is_checked_with_its_caret(flights: dict[str, Any]) -> None:
    """A problem in a condition shows the text with a caret under the error."""
    flights["spec"]["edges"][3]["when"] = 'typ == "flight"'
    (problem,) = check(Pipeline.of(flights))
    assert problem.where == "spec.edges[3].when"
    assert str(problem).splitlines()[1:] == ['  typ == "flight"', "  ^"]


@pytest.mark.parametrize(
    ("edge", "severity", "problem"),
    [
        ({"slow": "drop"}, Severity.ERROR, "allowLoss: true"),
        ({"allowLoss": "true"}, Severity.WARNING, "no effect"),
        ({"spill": {"bytes": "1MiB"}}, Severity.WARNING, "no effect"),
        ({"deadLetterAfter": "10m"}, Severity.WARNING, "no effect"),
    ],
)
def test_what_an_edge_does_when_slow(
    flights: dict[str, Any], edge: dict[str, Any], severity: Severity, problem: str
) -> None:
    """Dropping records requires `allowLoss`, and options without effect cause a warning."""
    flights["spec"]["edges"][0] |= edge
    *_, found = check(Pipeline.of(flights))
    assert found.severity is severity
    assert problem in found.message


@pytest.mark.parametrize("slow", ["block", "spill", "dead-letter", "drop"])
def test_every_way_to_be_slow_is_carried_out(flights: dict[str, Any], slow: str) -> None:
    """Every `slow` policy is accepted; only `drop` requires `allowLoss`."""
    flights["spec"]["edges"][0] |= {"slow": slow, "allowLoss": str(slow == "drop").lower()}
    assert not check(Pipeline.of(flights))


def test_an_order_that_would_not_be_kept_is_refused(flights: dict[str, Any]) -> None:
    """An ordered edge is rejected if an upstream edge does not preserve the order."""
    first, second = flights["spec"]["edges"][:2]
    second["order"] = "partition"
    (problem,) = check(Pipeline.of(flights))
    assert problem.severity is Severity.ERROR
    assert problem.path == ("spec", "edges", 1, "order")
    assert f"the edge from {first['from']!r} to {first['to']!r}; set order" in problem.message
    first["order"] = "partition"
    assert not check(Pipeline.of(flights))


def test_exactly_once_needs_sinks_that_remember_what_they_have_written(
    flights: dict[str, Any],
) -> None:
    """Exactly-once needs transactional sinks, and the error says how to declare one."""
    flights["spec"]["delivery"] = "exactly-once"
    pipeline = Pipeline.of(flights)
    (problem,) = validate(pipeline, OFFERS, [])
    assert problem.severity is Severity.ERROR
    assert problem.where == "spec.stages[4].sink"
    assert "@sink(database=...)" in problem.message
    offers = [one._replace(transactional=one.kind is ServiceKind.SINK) for one in OFFERS]
    assert validate(pipeline, offers, []) == []


def test_state_behind_a_source_without_stable_offsets_gets_a_warning(pipeline: Pipeline) -> None:
    stateful = [one._replace(transactional=one.name == "enrich") for one in OFFERS]
    assert validate(pipeline, stateful, []) == []
    (problem,) = validate(pipeline, [one._replace(stable_offsets=False) for one in stateful], [])
    assert (problem.severity, problem.where) == (Severity.WARNING, "spec.stages[0].source")
    assert "'enrich' can count a record twice" in problem.message


def test_what_is_prepared_outlasts_the_longest_outage(flights: dict[str, Any]) -> None:
    """The shortest prepared-transaction timeout must exceed `maxOutage` under exactly-once."""
    offers = [one._replace(transactional=one.kind is ServiceKind.SINK) for one in OFFERS]
    offers += [
        ServiceTraits(ServiceKind.SINK, "warehouse", transactional=True, prepared_timeout_ms=ms)
        for ms in (900_000, 86_400_000)
    ]

    def messages(**spec: str) -> list[str]:
        pipeline = Pipeline.of(flights | {"spec": flights["spec"] | spec})
        return [problem.message for problem in validate(pipeline, offers, [])]

    (message,) = messages(delivery="exactly-once")
    assert "after 15m" in message
    assert "outage of 1h (maxOutage by default)" in message
    assert "set maxOutage below 15m" in message
    assert len(messages(delivery="exactly-once", maxOutage="15m")) == 1
    assert messages(delivery="exactly-once", maxOutage="14m") == []
    assert messages(delivery="at-least-once") == []
    assert messages(delivery="at-least-once", maxOutage="1d") == [
        "has no effect without delivery: exactly-once"
    ]


def test_exactly_once_loses_nothing_on_purpose(flights: dict[str, Any]) -> None:
    """Exactly-once rejects `slow: drop`, even with `allowLoss`."""
    flights["spec"]["delivery"] = "exactly-once"
    flights["spec"]["edges"][0] |= {"slow": "drop", "allowLoss": "true"}
    (problem,) = check(Pipeline.of(flights))
    assert problem.where == "spec.edges[0].slow"


def test_effectively_once_needs_what_it_rests_on(flights: dict[str, Any]) -> None:
    """Effectively-once needs stable offsets and idempotent sinks on every instance."""
    flights["spec"]["delivery"] = "effectively-once"
    pipeline = Pipeline.of(flights)
    assert validate(pipeline, OFFERS, []) == []
    weaker = [*OFFERS, ServiceTraits(ServiceKind.SINK, "warehouse", idempotent=False)]
    (problem,) = validate(pipeline, weaker, [])
    assert problem.severity is Severity.ERROR
    assert problem.where == "spec.stages[4].sink"
    found = texts(validate(pipeline, [], []))
    assert "stable offsets, but no instance is running" in found


def test_a_document_declares_for_a_service_that_cannot(flights: dict[str, Any]) -> None:
    """A document's declarations apply only if no instance describes itself."""
    flights["spec"]["delivery"] = "effectively-once"
    pipeline = Pipeline.of(flights)
    document = ServiceDocument.of(
        {
            "apiVersion": "conveyor/v1",
            "kind": "Sink",
            "metadata": {"name": "warehouse"},
            "spec": {"declares": {"idempotent": "true"}},
        }
    )
    assert validate(pipeline, OFFERS[:4], [document]) == []
    plain = ServiceTraits(ServiceKind.SINK, "warehouse")
    assert len(validate(pipeline, [*OFFERS[:4], plain], [document])) == 1


def test_an_unknown_service_is_a_warning_with_the_nearest(pipeline: Pipeline) -> None:
    """An unknown service only causes a warning with a suggestion, because it may start later."""
    offers = [*OFFERS[:2], ServiceTraits(ServiceKind.TRANSFORM, "enricher"), *OFFERS[3:]]
    (problem,) = validate(pipeline, offers, [])
    assert problem.severity is Severity.WARNING
    assert problem.nearest == "enricher"
    assert problem.where == "spec.stages[2].transform"


def test_a_service_of_another_kind_is_pointed_out(pipeline: Pipeline) -> None:
    """A sink does not satisfy a transform stage of the same name, and the message says so."""
    offers = [*OFFERS[:2], ServiceTraits(ServiceKind.SINK, "enrich"), *OFFERS[3:]]
    (problem,) = validate(pipeline, offers, [])
    assert "but a Sink has that name" in problem.message


def test_services_of_another_namespace_do_not_count(pipeline: Pipeline) -> None:
    """A service in another namespace is not used, but the message mentions it."""
    offers = [offer._replace(namespace="other") for offer in OFFERS]
    problems = validate(pipeline, offers, [])
    assert len(problems) == 5
    assert all("but there is one in namespace 'other'" in problem.message for problem in problems)


def test_paths_in_the_short_form_are_the_authors() -> None:
    """A problem in an expanded stage points to the key that the author wrote."""
    spec = {"source": "a", "steps": ["b", "c"], "sink": "d"}
    written = [as_written(("spec", "stages", i, "id"), spec) for i in range(4)]
    assert written == [
        ("spec", "source"),
        ("spec", "steps", 0),
        ("spec", "steps", 1),
        ("spec", "sink"),
    ]
    assert as_written(("spec", "stages", 1), {"stages": []}) == ("spec", "stages", 1)
