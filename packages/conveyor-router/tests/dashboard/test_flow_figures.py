"""Rates and latencies estimated from the sidecars' counters."""

from __future__ import annotations

from conveyor_grpc.wire.admin_pb2 import PipelineStatusResponse
from conveyor_router.dashboard.flow_figures import FlowFigures
from conveyor_router.dashboard.page_data import waiting_on


def status(read: int, opened: int, sent: int) -> PipelineStatusResponse:
    """Return the status of a source with some unacknowledged records."""
    found = PipelineStatusResponse()
    source, sink = found.stages.add(stage="in"), found.stages.add(stage="out")
    source.total.records_in, source.total.open_records = read, opened
    sink.total.records_in = sent
    found.edges.add(edge="in->out", sent=sent, confirmed=sent)
    return found


def test_a_record_needs_as_long_as_those_before_it_take_to_leave() -> None:
    """With 50 in flight and 100 acknowledged per second, each takes half a second."""
    flow = FlowFigures()
    assert flow.measure(status(1_000, 50, 950), 0.0) == ({}, {})
    figures = flow.measure(status(2_000, 50, 1_950), 10.0)
    assert figures.rates == {"in->out": 100.0}
    assert figures.to_the_end_s["in"] == 0.5
    stuck = FlowFigures()
    stuck.measure(status(1_000, 50, 950), 0.0)
    assert "in" not in stuck.measure(status(1_200, 250, 950), 10.0).to_the_end_s


def test_a_sidecar_that_begins_anew_makes_no_figure_wrong() -> None:
    """Its counters restart from zero."""
    flow = FlowFigures()
    flow.measure(status(1_000, 50, 950), 0.0)
    assert flow.measure(status(10, 0, 10), 10.0) == ({}, {})


def test_a_backlog_that_is_not_reported_is_derived_or_unknown() -> None:
    """Sidecars before 0.3.0 report open records only, which could wait on any outgoing edge."""
    found = status(1_000, 70, 930)
    found.stages[1].total.open_records = 20
    assert waiting_on(found) == {"in->out": 70}
    found.edges.add(edge="in->other", sent=9, confirmed=5)
    assert waiting_on(found) == {"in->out": None, "in->other": None}
    found.edges[0].outstanding, found.edges[1].outstanding = 70, 0
    assert waiting_on(found) == {"in->out": 70, "in->other": 0}
