from typing import Any

from conveyor_registry.model import Change, Pipeline, changes


def test_equal_documents_have_no_changes(pipeline: Pipeline) -> None:
    assert changes(pipeline, Pipeline.parse(pipeline.canonical())) == []


def test_a_changed_value_is_named_by_stage(flights: dict[str, Any], pipeline: Pipeline) -> None:
    """A change identifies a stage by its ID, not by its index."""
    flights["spec"]["stages"][2]["parallelism"] = "3"
    assert changes(pipeline, Pipeline.of(flights)) == [
        Change("spec.stages[enrich].parallelism", 2, 3)
    ]


def test_an_inserted_stage_is_one_addition(flights: dict[str, Any], pipeline: Pipeline) -> None:
    """Inserting a stage does not change later stages; edges are identified by their endpoints."""
    flights["spec"]["stages"].insert(1, {"id": "mask", "transform": "mask"})
    flights["spec"]["edges"][0]["to"] = "mask"
    flights["spec"]["edges"].insert(1, {"from": "mask", "to": "drop-cancelled"})
    found = changes(pipeline, Pipeline.of(flights))
    assert {(c.path, c.before is None, c.after is None) for c in found} == {
        ("spec.stages[mask]", True, False),
        ("spec.edges[flights->drop-cancelled]", False, True),
        ("spec.edges[flights->mask]", True, False),
        ("spec.edges[mask->drop-cancelled]", True, False),
    }


def test_a_new_order_is_a_change(flights: dict[str, Any], pipeline: Pipeline) -> None:
    """Reordering the stages is reported as a change."""
    flights["spec"]["stages"].reverse()
    (change,) = changes(pipeline, Pipeline.of(flights))
    assert change.path == "spec.stages"


def test_a_new_document_is_one_change(pipeline: Pipeline) -> None:
    (change,) = changes(None, pipeline)
    assert change.before is None
