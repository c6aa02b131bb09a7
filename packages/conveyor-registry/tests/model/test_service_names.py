"""Suggestions for a missing service, and their cost."""

from __future__ import annotations

import pytest

from conveyor_registry.model import ServiceDocument, ServiceKind, ServiceNames, service_names

SINK, SOURCE = ServiceKind.SINK, ServiceKind.SOURCE


def test_what_the_author_may_have_meant() -> None:
    """Suggestions cover another kind, another namespace, and a similar name of the same kind."""
    names = ServiceNames(
        [("default", SINK, "orders"), ("default", SOURCE, "flights"), ("other", SOURCE, "orders")]
    )
    assert names.other_kind("default", SOURCE, "orders") is SINK
    assert names.other_kind("default", SINK, "orders") is None
    assert names.elsewhere("default", SOURCE, "orders") == "other"
    assert names.elsewhere("other", SOURCE, "orders") is None
    assert names.nearest("default", SOURCE, "flight") == "flights"
    assert names.nearest("default", SOURCE, "flights") is None
    assert names.nearest("default", SINK, "flight") is None


def test_what_is_only_documented_elsewhere_is_not_called_registered() -> None:
    """A service that only has a document can be suggested, but is not reported as registered."""
    said = {"apiVersion": "conveyor/v1", "kind": "Sink", "spec": {}}
    document = ServiceDocument.of({**said, "metadata": {"name": "orders", "namespace": "other"}})
    names = ServiceNames(documents=[document])
    assert names.elsewhere("default", SINK, "orders") is None
    assert names.nearest("other", SINK, "order") == "orders"


def test_thousands_of_pipelines_cost_few_searches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each name is searched for once, and the number of searches is bounded."""
    searched: list[str] = []

    def nearest(name: str, known: set[str]) -> None:
        searched.append(name)

    monkeypatch.setattr(service_names, "nearest", nearest)
    names = ServiceNames()
    for _ in range(10):
        names.nearest("default", SINK, "orders")
    assert searched == ["orders"]
    for number in range(2 * service_names.SOUGHT_MAX):
        names.nearest("default", SINK, str(number))
    assert len(searched) == service_names.SOUGHT_MAX
