"""The audit history: balanced, unbalanced and unverified spans."""

from __future__ import annotations

from typing import Any

import pytest

from conveyor_grpc import errors
from conveyor_grpc.wire import admin_pb2 as wire
from conveyor_grpc.wire.sidecar_pb2 import EdgeAccount, SidecarHeartbeatRequest
from conveyor_router.sidecars.ledger_history import (
    SPAN_MAX_MS,
    SPANS_MAX,
    AuditBook,
    Span,
    SpanVerdict,
)

P, E = "default/p", "in->out"
LEASE_MS = 15_000


def beat(sidecar: str = "a", boot: str = "1", lanes: int = 1, **counts: Any) -> Any:
    account = EdgeAccount(pipeline=P, edge=E, lanes=lanes, **counts)
    return SidecarHeartbeatRequest(sidecar_id=sidecar, boot_id=boot, edges=[account])


def told(book: AuditBook, now_ms: int, since_ms: int = 0) -> list[Span]:
    return book.spans(P, E, since_ms, now_ms, LEASE_MS)


def book_since(since_ms: int) -> AuditBook:
    book = AuditBook()
    book.restart(since_ms)
    return book


def test_a_quiet_time_is_one_row() -> None:
    """Cumulative sums become per-heartbeat spans, and adjacent spans are merged."""
    book = book_since(0)
    for number in range(1, 101):
        at_ms = 5_000 * number
        assert book.take(beat(sent=10 * number, confirmed=9 * number), at_ms, 1_000) == []
    assert told(book, 500_000) == [Span(SpanVerdict.BALANCED, 1_000, 500_000, 1_000, 900)]
    later = told(book, 500_000, since_ms=400_000)
    assert len(later) == 1
    assert 500_000 - later[0].from_ms <= SPAN_MAX_MS, "a question about the last minutes is cut"


def test_an_imbalance_names_its_edge_and_interval() -> None:
    """It is reported once, in the interval where it was found, with counts and direction."""
    book = book_since(0)
    book.take(beat(sent=10, confirmed=10), 5_000, 0)
    wrong = {"disagreements": 1, "missing": 1, "problem": "1 record less"}
    assert book.take(beat(sent=30, confirmed=10, returned=5, **wrong), 10_000, 0) == [
        f"{P}: edge {E}: 1 record less"
    ]
    assert book.take(beat(sent=40, confirmed=35, returned=5, **wrong), 15_000, 0) == []
    assert [one.verdict for one in told(book, 15_000)] == [
        SpanVerdict.BALANCED,
        SpanVerdict.UNBALANCED,
        SpanVerdict.BALANCED,
    ]
    unbalanced = told(book, 15_000)[1]
    assert (unbalanced.from_ms, unbalanced.to_ms) == (5_000, 10_000)
    assert (unbalanced.missing, unbalanced.surplus, unbalanced.reason) == (1, 0, "1 record less")
    assert book.unbalanced(0) == {P: [E]}
    assert book.unbalanced(10_000) == {}


def test_a_time_is_judged_when_nothing_of_it_is_under_way() -> None:
    """Unconfirmed records are not balanced and, for a while, not unverified either."""
    book = book_since(0)
    book.take(beat(sent=10, confirmed=10), 5_000, 0)
    book.take(beat(sent=30, confirmed=10, unconfirmed_ms=5_000), 10_000, 0)
    assert told(book, 10_000) == [Span(SpanVerdict.BALANCED, 0, 5_000, 10, 10)]
    book.take(beat(sent=30, confirmed=10, unconfirmed_ms=20_000), 25_000, 0)
    doubt = told(book, 25_000)[-1]
    assert (doubt.verdict, doubt.from_ms, doubt.to_ms) == (SpanVerdict.UNVERIFIED, 5_000, 25_000)
    assert "in flight and not confirmed yet" in doubt.reason
    book.take(beat(sent=40, confirmed=40), 30_000, 0)
    assert told(book, 30_000) == [Span(SpanVerdict.BALANCED, 0, 30_000, 40, 40)]


def test_what_nobody_counted_is_unverified() -> None:
    """Covers a dead sidecar, a silent one, and consumers that sent no account."""
    book = book_since(0)
    book.take(beat(sent=10, confirmed=10), 5_000, 0)
    assert told(book, 5_000 + LEASE_MS)[-1].verdict is SpanVerdict.BALANCED
    silent = told(book, 5_001 + LEASE_MS)[-1]
    assert (silent.verdict, silent.from_ms) == (SpanVerdict.UNVERIFIED, 5_000)
    assert "sidecar a, which sends on this edge, is not reporting" in silent.reason
    book.take(beat(boot="2", sent=3, confirmed=3), 9_000, 8_000)
    began_anew = told(book, 9_000)[1]
    assert "sidecar a restarted" in began_anew.reason
    book.take(beat(boot="2", sent=9, confirmed=3, unproven=6), 14_000, 8_000)
    assert told(book, 14_000)[-1].reason == "the consumers did not account for 6 records"


def test_a_sidecar_that_leaves_in_order_leaves_nothing_open() -> None:
    """Neither does a sidecar that stopped sending, but one that vanishes leaves a gap."""
    book = book_since(0)
    book.take(beat("a", sent=10, confirmed=10, lanes=0), 5_000, 0)
    book.take(beat("b", sent=10, confirmed=10), 5_000, 0)
    book.take(beat("c", sent=10, confirmed=10), 5_000, 0)
    book.take(beat("d", sent=10, confirmed=9), 5_000, 0)
    book.leave("c", 6_000)
    book.leave("d", 6_000)
    book.keep_only(set(), {P}, 7_000)
    unknown = "the outcome of the last records that it sent is unknown"
    assert [one.reason for one in told(book, 60_000)] == [
        "",
        f"sidecar d left with records in flight: {unknown}",
        f"sidecar b vanished: {unknown}",
    ]
    book.keep_only(set(), set(), 7_000)
    assert told(book, 60_000) == []


def test_a_new_leader_takes_up_and_forgets_no_imbalance() -> None:
    """Earlier counts are excluded from its history, but earlier imbalances are shown."""
    book = book_since(100_000)
    before = {"disagreements": 2, "surplus": 1, "problem": "one too many"}
    found = book.take(beat(sent=1_000, confirmed=990, **before), 105_000, 50_000)
    assert found == [f"{P}: edge {E}: one too many"]
    (first,) = told(book, 105_000)
    assert (first.from_ms, first.sent, first.surplus) == (100_000, 0, 1)
    book.take(beat(sent=1_010, confirmed=1_010, **before), 110_000, 50_000)
    assert (told(book, 110_000)[-1].sent, told(book, 110_000)[-1].confirmed) == (10, 20)


def test_the_history_is_bounded() -> None:
    """An edge whose verdict keeps changing uses no more memory than others."""
    book = book_since(0)
    for number in range(1, 2 * SPANS_MAX):
        wrong = {"disagreements": number, "problem": f"case {number}"}
        book.take(beat(sent=number, **wrong), 5_000 * number, 0)
    assert len(told(book, 5_000 * 2 * SPANS_MAX)) == SPANS_MAX


@pytest.mark.asyncio
async def test_operators_see_the_history_and_the_imbalance(cluster: Any) -> None:
    """It appears in `Audit`, in the status, and as the phase's reason, which emits an event."""
    await cluster.run_flights()
    account = EdgeAccount(pipeline="default/flights", edge="in->mid", sent=5, confirmed=5, lanes=1)
    heartbeat = SidecarHeartbeatRequest(sidecar_id="a", boot_id="boot-1", edges=[account])
    await cluster.sidecars.heartbeat(heartbeat)
    heartbeat.edges[0].MergeFrom(EdgeAccount(disagreements=1, missing=1, problem="one less"))
    await cluster.sidecars.heartbeat(heartbeat)
    answer = await cluster.admin.audit("flights", since_s=3_600)
    assert [(one.edge, one.verdict) for one in answer.spans] == [
        ("in->mid", wire.AUDIT_VERDICT_BALANCED),
        ("in->mid", wire.AUDIT_VERDICT_UNBALANCED),
        ("mid->out", wire.AUDIT_VERDICT_UNVERIFIED),
    ]
    assert answer.spans[-1].reason == "no sidecar has reported on this edge yet"
    status = await cluster.admin.pipeline_status("flights")
    assert [edge.edge for edge in status.edges] == ["in->mid", "mid->out"]
    assert (status.edges[0].sent, status.edges[0].lanes) == (5, 1)
    assert [(one.edge, one.missing, one.reason) for one in status.imbalances] == [
        ("in->mid", 1, "one less")
    ]
    assert "in->mid" in cluster.leader.plane.ledger_remarks()["default/flights"]
    with pytest.raises(errors.NotFoundError, match="did you mean"):
        await cluster.admin.audit("fligths")
