"""Equal parts of documents share one object, and unequal parts never do."""

from __future__ import annotations

import pytest

from conveyor_registry.model import DocumentRefused, Pipeline
from conveyor_registry.model.pipeline import Stage
from conveyor_registry.model.shared_parts import PARTS_MAX, forget_parts


def pipeline(name, *stages):
    ends = {"id": "in", "source": "in"}, {"id": "out", "sink": "out"}
    spec = {"stages": [ends[0], *stages, ends[1]]}
    head = {"apiVersion": "conveyor/v1", "kind": "Pipeline", "metadata": {"name": name}}
    return Pipeline.of({**head, "spec": spec})


def test_pipelines_share_equal_stages_and_edges():
    """Equal stages and edges are shared, also between pipelines parsed from canonical bytes."""
    one, other = (Pipeline.parse(pipeline(name).canonical()) for name in ("one", "other"))
    assert one != other
    assert one.stages[0] is other.stages[0]
    assert one.edges[0] is other.edges[0]
    assert one.stages[0].retry is one.stages[1].retry


def test_what_only_looks_equal_is_read_for_itself():
    """`true` is not a valid number of attempts, although it equals 1 in Python."""
    step = {"id": "a", "transform": "a"}
    assert pipeline("p", {**step, "retry": {"attempts": 1}}).stages[1].retry.attempts == 1
    with pytest.raises(DocumentRefused, match="whole number"):
        pipeline("p", {**step, "retry": {"attempts": True}})


def test_names_of_fields_are_no_keys():
    """Python field names are not valid document keys, even after Python code has used them."""
    assert Stage(id="a", transform="a", retry={"backoff_ms": 7}).retry.backoff_ms == 7
    with pytest.raises(DocumentRefused):
        pipeline("p", {"id": "a", "transform": "a", "retry": {"backoff_ms": 7}})


def test_no_more_than_a_bounded_number_is_kept():
    """An evicted part stays valid for its holder, and is parsed again for the next document."""
    forget_parts()
    first = pipeline("p", {"id": "a", "transform": "a"}).stages[1]
    for number in range(PARTS_MAX):
        pipeline("p", {"id": f"a{number}", "transform": "a"})
    again = pipeline("p", {"id": "a", "transform": "a"}).stages[1]
    assert again == first
    assert again is not first
