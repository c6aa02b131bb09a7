"""Rates of slow stages, counts of the last minute, and sidecars without a current report."""

from types import SimpleNamespace

import pytest

from conveyor_grpc.wire.sidecar_pb2 import (
    DeadLetterCount,
    EdgeAccount,
    SidecarHeartbeatRequest,
    StageCounters,
)
from conveyor_router.operators.silent_sidecars import SilentSidecars
from conveyor_router.sidecars.counters import REMOVED_SHOWN_MS, CountersBook
from conveyor_router.sidecars.ledger_history import AuditBook

STAGE = ("default/p", "s")


def beat(sidecar="a", letters=0, **counts):
    return SidecarHeartbeatRequest(
        sidecar_id=sidecar,
        boot_id="1",
        stages=[StageCounters(pipeline="default/p", stage="s", **counts)] if counts else [],
        dead_letters=[DeadLetterCount(pipeline="default/p", records=letters)],
    )


@pytest.mark.parametrize("heartbeat_s", [1, 5])
@pytest.mark.parametrize("every_s", [0.2, 4, 8, 25])
def test_a_steady_trickle_never_has_the_rate_zero(heartbeat_s, every_s):
    book = CountersBook()
    for second in range(0, 300, heartbeat_s):
        book.take(beat(records_in=int(second / every_s)), second * 1_000)
        if second > 60:
            assert 0.5 < book.rate(*STAGE, second * 1_000) * every_s < 2


def test_a_fast_stage_that_stops_shows_it_at_once_and_is_idle_a_minute_later():
    book = CountersBook()
    for second in range(0, 105, 5):
        book.take(beat(records_in=1_000 * min(second, 95)), second * 1_000)
    assert book.rate(*STAGE, 100_000) == 0
    assert book.recent(*STAGE, 100_000).records_in > 0
    for second in range(105, 160, 5):
        book.take(beat(records_in=95_000), second * 1_000)
    assert book.recent(*STAGE, 155_000).records_in == 0


def test_a_stage_that_takes_batches_has_a_rate_between_them_until_it_is_stuck():
    book = CountersBook()
    for second in range(20):
        book.take(beat(records_in=50 * (second // 10), calls_open=1), second * 1_000)
    assert book.rate(*STAGE, 19_000) == 50 / 19
    book.take(beat(records_in=100, calls_open=1), 20_000)
    book.take(beat(records_in=100, calls_open=1), 21_000)
    assert book.rate(*STAGE, 21_000) == 100 / 21
    book.take(beat(records_in=100, calls_open=1, stalled_ms=10_000), 22_000)
    assert book.rate(*STAGE, 22_000) == 0


def test_recent_counts_leave_out_what_happened_before_this_leader():
    book = CountersBook()
    book.take(beat(dead_lettered=900), 0)
    assert book.recent(*STAGE, 0) is None
    book.take(beat(dead_lettered=904, dropped=2), 5_000)
    book.take(beat("b"), 2_000)
    book.take(beat("b", dead_lettered=1), 5_000)
    recent = book.recent(*STAGE, 5_000)
    assert (recent.window_ms, recent.dead_lettered, recent.dropped) == (5_000, 5, 2)
    assert book.recent(*STAGE, 40_000) is None


def test_a_recreated_pipeline_counts_from_zero():
    book = CountersBook()
    for second in (0, 5):
        book.take(beat(records_in=900 + second), second * 1_000)
    book.begin("default/p")
    book.take(beat(records_in=50), 10_000)
    assert book.recent(*STAGE, 10_000).records_in == 50
    assert book.rate(*STAGE, 10_000) == 10


def test_the_backlog_of_an_edge_is_unknown_unless_every_producer_reports_it():
    book = AuditBook()

    def report(sidecar, **backlog):
        edges = [EdgeAccount(pipeline="default/p", edge="a->b", **backlog)]
        book.take(SidecarHeartbeatRequest(sidecar_id=sidecar, boot_id="1", edges=edges), 0, 0)
        return book.total("default/p", "a->b")

    report("a", outstanding=7_000, oldest_outstanding_ms=840_000)
    total = report("b", outstanding=700, oldest_outstanding_ms=5)
    assert (total.outstanding, total.oldest_outstanding_ms) == (7_700, 840_000)
    assert not report("of-an-earlier-release").HasField("outstanding")


def silent(book, now_ms, registered=("a",), assigned=("a",)):
    options = SimpleNamespace(sidecar_lease_ms=15_000)
    plane = SimpleNamespace(counters=book, now_ms=lambda: now_ms, options=options)
    rows = [SimpleNamespace(sidecar_id=name, stage="s") for name in assigned]
    state = SimpleNamespace(sidecars=registered, instances_of=lambda _: rows)
    return SilentSidecars(plane, state).of("default/p")


def test_a_sidecar_is_silent_before_its_first_heartbeat_and_after_two_missed_ones():
    book = CountersBook()
    (unheard,) = silent(book, 0)
    assert (unheard.stages, unheard.HasField("silent_ms")) == (["s"], False)
    book.take(beat(letters=3), 0)
    assert silent(book, 10_000) == []
    (late,) = silent(book, 10_001)
    assert (late.silent_ms, late.dead_letters, late.removed) == (10_001, 3, False)


def test_the_letters_of_a_removed_sidecar_are_remembered_until_it_returns():
    book = CountersBook()
    book.take(beat(letters=3), 0)
    book.take(beat("empty"), 0)
    book.forget(["a", "empty"])
    (removed,) = silent(book, 1, (), ())
    assert (removed.sidecar_id, removed.dead_letters, removed.removed) == ("a", 3, True)
    assert silent(book, REMOVED_SHOWN_MS, (), ()) == []
    book.take(beat(letters=3), 2)
    assert silent(book, 3) == []
