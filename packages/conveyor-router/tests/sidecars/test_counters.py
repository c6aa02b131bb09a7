"""The stage counters that the leader collects from heartbeats."""

from typing import Any

import pytest

from conveyor_grpc.wire.sidecar_pb2 import SidecarHeartbeatRequest, StageCounters, StageWatermark
from conveyor_router.sidecars import counters
from conveyor_router.sidecars.counters import CountersBook


def beat(sidecar: str, boot: str, **counts: Any) -> SidecarHeartbeatRequest:
    stage = StageCounters(pipeline="default/p", stage="s", **counts)
    return SidecarHeartbeatRequest(sidecar_id=sidecar, boot_id=boot, stages=[stage])


def test_totals_add_sidecars_and_replace_repeated_reports() -> None:
    """Counters are cumulative, so a boot's newest report replaces the earlier ones."""
    book = CountersBook()
    book.take(beat("a", "1", records_in=10, open_records=3), 0)
    book.take(beat("a", "1", records_in=25, open_records=2), 0)
    book.take(beat("b", "1", records_in=5, open_records=1), 0)
    total = book.total("default/p", "s")
    assert (total.records_in, total.open_records) == (30, 3)


def test_the_error_of_the_sidecar_in_trouble_is_told() -> None:
    """Other sidecars may still report errors that they have recovered from."""
    book = CountersBook()
    book.take(beat("a", "1", last_error="connection refused"), 0)
    book.take(beat("b", "1", last_error="no such table", put_off=3), 0)
    book.take(beat("c", "1", last_error="timeout"), 0)
    book.take(beat("d", "1", put_off=9), 0)
    assert book.total("default/p", "s").last_error == "no such table"


def test_a_new_boot_keeps_what_was_counted_and_drops_what_was_open() -> None:
    """Totals never decrease under one leader, and a dead process has nothing in flight."""
    book = CountersBook()
    book.take(beat("a", "1", records_in=25, open_records=2), 0)
    book.take(beat("a", "2", records_in=4, open_records=1), 0)
    total = book.total("default/p", "s")
    assert (total.records_in, total.open_records) == (29, 1)
    counted = book.at("a", "default/p", "s")
    assert counted is not None
    assert counted.records_in == 4


def test_a_sidecar_that_is_gone_leaves_its_counts() -> None:
    """Expired sidecars are folded into the totals, and deleted pipelines are dropped."""
    book = CountersBook()
    book.take(beat("a", "1", records_in=25), 0)
    book.keep_only([], ["default/p"])
    assert book.report("a") is None
    assert book.total("default/p", "s").records_in == 25
    book.keep_only([], [])
    assert book.total("default/p", "s").records_in == 0


def test_it_is_known_since_when_everything_is_counted() -> None:
    """A graceful shutdown leaves no gap in the counts, but a killed sidecar does."""
    book = CountersBook()
    book.restart(1_000)
    assert book.counted_since("default/p", 2_000) == (2_000, True)
    assert book.counted_since("default/p", 500) == (1_000, False)
    book.take(beat("a", "1", records_in=25), 0, 3_000)
    book.leave("a")
    book.take(beat("a", "2", records_in=5), 0, 4_000)
    assert book.counted_since("default/p", 2_000) == (2_000, True)
    book.take(beat("a", "3"), 0, 5_000)
    assert book.counted_since("default/p", 2_000) == (5_000, False)
    assert book.counted_since("default/other", 2_000) == (2_000, True)
    book.keep_only([], ["default/p"], 6_000)
    assert book.counted_since("default/p", 2_000) == (6_000, False)
    assert book.total("default/p", "s").records_in == 30
    book.begin("default/p")
    assert book.counted_since("default/p", 7_000) == (7_000, True)


def test_a_pipeline_made_anew_counts_from_zero() -> None:
    """Counts that live sidecars have for the earlier pipeline are discarded too."""
    book = CountersBook()
    book.take(beat("a", "1", records_in=25), 0)
    book.take(beat("a", "2", records_in=5), 0)
    book.begin("default/p")
    assert book.total("default/p", "s").records_in == 0
    book.take(beat("a", "2", records_in=3), 0)
    assert book.total("default/p", "s").records_in == 3


def test_what_is_open_is_told_by_pipeline() -> None:
    """A sidecar with load but no stage is assumed to hold records of every pipeline."""
    book = CountersBook()
    book.take(beat("a", "1", open_records=3), 0)
    report = book.report("a")
    assert report is not None
    assert (report.open_of("default/p"), report.open_of("default/other")) == (3, 0)
    book.take(SidecarHeartbeatRequest(sidecar_id="a", boot_id="1", load=0.1), 0)
    assert report.open_of("default/other") == 1
    book.take(SidecarHeartbeatRequest(sidecar_id="a", boot_id="1"), 0)
    assert report.open_of("default/p") == 0


def test_a_new_leader_begins_at_zero_and_says_since_when() -> None:
    """Counters cover one leadership."""
    book = CountersBook()
    book.take(beat("a", "1", records_in=25), 0)
    book.restart(1_000)
    assert (book.total("default/p", "s").records_in, book.since_ms) == (0, 1_000)


def test_reports_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """A sidecar that invents stages cannot fill the leader's memory."""
    monkeypatch.setattr(counters, "REPORTS_MAX", 2)
    book = CountersBook()
    stages = [StageCounters(pipeline="p", stage=str(n), records_in=1) for n in range(5)]
    book.take(SidecarHeartbeatRequest(sidecar_id="a", boot_id="1", stages=stages), 0)
    assert [book.total("p", str(n)).records_in for n in range(5)] == [1, 1, 0, 0, 0]
    book.take(SidecarHeartbeatRequest(sidecar_id="a", boot_id="2", stages=stages[3:]), 0)
    assert book.total("p", "3").records_in == 1


def test_rates_are_taken_between_heartbeats_of_one_boot() -> None:
    """Rapid heartbeats, a first report and a long gap do not distort the rates."""
    book = CountersBook()
    book.take(beat("a", "1", records_in=1_000_000), 10_000)
    assert book.rate("default/p", "s", 10_000) is None
    book.take(beat("a", "1", records_in=1_000_050), 10_100)
    assert book.rate("default/p", "s", 10_100) is None
    book.take(beat("a", "1", records_in=1_000_500), 15_000)
    assert book.rate("default/p", "s", 15_000) == 100.0
    book.take(beat("b", "1", records_in=0), 15_000)
    book.take(beat("b", "1", records_in=50), 20_000)
    assert book.rate("default/p", "s", 20_000) == 110.0
    assert book.rate("default/p", "s", 50_000) == 10.0
    book.take(beat("b", "2", records_in=70), 25_000)
    assert book.rate("default/p", "s", 50_001) is None


def watermarks(*said: tuple[int | None, int]) -> StageWatermark:
    """Return a stage's combined watermark for the given (seconds, status) reports."""
    book = CountersBook()
    for number, (seconds, status) in enumerate(said):
        heartbeat = beat(f"s{number}", "1")
        heartbeat.stages[0].watermark.status = status
        heartbeat.stages[0].watermark.holder = f"p{number}"
        if seconds is not None:
            heartbeat.stages[0].watermark.event_time.seconds = seconds
        book.take(heartbeat, 0)
    book.take(beat("older-release", "1"), 0)
    return book.total("default/p", "s").watermark


def test_a_stage_is_as_far_as_the_last_sidecar_that_is_waited_for() -> None:
    """Idle and finished sidecars are ignored, unless there are no others."""
    active, idle, finished = 1, 2, 3
    found = watermarks((50, active), (40, active), (10, idle), (20, finished))
    assert (found.event_time.seconds, found.holder, found.status) == (40, "p1", active)
    unknown = watermarks((50, active), (None, active))
    assert (unknown.HasField("event_time"), unknown.holder) == (False, "p1")
    left = watermarks((10, idle), (20, finished), (None, finished))
    assert (left.event_time.seconds, left.status) == (20, idle)
    assert watermarks((10, finished), (None, finished)).status == finished
    assert not CountersBook().total("default/p", "s").HasField("watermark")


def test_a_stage_that_has_moved_away_holds_no_watermark() -> None:
    book = CountersBook()
    heartbeat = beat("a", "1")
    heartbeat.stages[0].watermark.status = 1
    book.take(heartbeat, 0)
    book.take(SidecarHeartbeatRequest(sidecar_id="a", boot_id="1"), 0)
    assert not book.total("default/p", "s").HasField("watermark")


def test_a_backlog_is_known_only_while_a_sidecar_reports_it() -> None:
    """A source that has caught up reports 0, which differs from one that reports nothing."""
    book = CountersBook()
    book.take(beat("a", "1"), 0)
    assert not book.total("default/p", "s").HasField("backlog")
    book.take(beat("a", "1", backlog=0), 0)
    assert book.total("default/p", "s").HasField("backlog")
    book.take(beat("a", "1", backlog=3), 0)
    book.take(beat("b", "1", backlog=4), 0)
    assert book.total("default/p", "s").backlog == 7
    book.take(SidecarHeartbeatRequest(sidecar_id="b", boot_id="1"), 0)
    assert book.total("default/p", "s").backlog == 3
