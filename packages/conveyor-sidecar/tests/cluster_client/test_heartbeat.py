"""The engine statistics that a heartbeat reports."""

from __future__ import annotations

from conveyor_grpc.wire.sidecar_pb2 import DeadLetterCount
from conveyor_sidecar.cluster_client import SidecarIdentity, heartbeat_request
from conveyor_sidecar.core.account.ledger import EdgeAccount
from conveyor_sidecar.core.account.statistics import (
    EngineStatistics,
    LaneStatistics,
    OpenRecords,
    StageCounters,
    StageWatermark,
)
from conveyor_sidecar.core.event_time.watermark import Flow, Watermark


def test_a_stage_reports_counters_and_what_is_open() -> None:
    """A stage reports totals since boot, and the count, size and age of its open records."""
    statistics = EngineStatistics(
        now_ms=5_000,
        records=50,
        stages={
            ("default/p", "work"): StageCounters(
                received=9, emitted=7, passed=6, rejected=1, credit_wait_ms=12
            ),
            ("default/p", "idle"): StageCounters(),
        },
        open={
            ("default/p", "work"): OpenRecords(2, 30, 1_000),
            ("default/p", "idle"): OpenRecords(),
        },
    )
    beat = heartbeat_request(
        SidecarIdentity("pod-a", "7"),
        revision_applied=3,
        statistics=statistics,
        records_max=100,
        dead_letters=[DeadLetterCount(pipeline="default/p", records=4)],
        last_errors={("default/p", "work"): "x" * 1_000},
    )
    assert beat.load == 0.5
    work, idle = beat.stages
    assert (work.records_in, work.records_out) == (9, 7)
    assert (work.open_records, work.open_bytes, work.oldest_open_ms) == (2, 30, 4_000)
    assert work.credit_wait_ms == 12
    assert len(work.last_error) == 512
    assert (idle.open_records, idle.oldest_open_ms) == (0, 0)
    assert beat.dead_letters[0].records == 4


def beat_of(statistics: EngineStatistics) -> list[object]:
    return list(
        heartbeat_request(
            SidecarIdentity("pod-a", "7"),
            revision_applied=3,
            statistics=statistics,
            records_max=100,
            dead_letters=[],
            last_errors={},
        ).edges
    )


def test_the_ledger_of_an_edge_comes_with_the_state_of_its_lanes() -> None:
    """An edge reports its ledger and its lanes under the edge's name in the manifest."""
    lane = {"pipeline": "default/p", "edge": "a>b", "peer": "pod-b", "retained_bytes": 1}
    lanes = [
        LaneStatistics(**lane, producer=0, consumer=0, ready=True, starved=True, retained_frames=1),
        LaneStatistics(
            **lane, producer=0, consumer=1, ready=False, starved=False, retained_frames=1
        ),
    ]
    (edge,) = beat_of(
        EngineStatistics(
            edges={("default/p", "a>b"): EdgeAccount(sent=9, confirmed=7)},
            lanes=lanes,
            spills_refused={("default/p", "a>b"): "the disk is full"},
        )
    )
    assert (edge.edge, edge.sent, edge.confirmed) == ("a->b", 9, 7)
    assert (edge.lanes, edge.lanes_open, edge.lanes_starved) == (2, 1, 1)
    assert edge.spill_refused == "the disk is full"


def test_a_stage_that_does_not_balance_says_so() -> None:
    """A stage reports a mismatch unless every received record has left or is still held."""
    work = ("default/p", "work")
    counters = StageCounters(received=9, passed=5, filtered=1, rejected=1)
    (balanced,) = beat_of(
        EngineStatistics(stages={work: counters}, open={work: OpenRecords(2, 2, 0, in_hand=2)})
    )
    assert (balanced.edge, balanced.disagreements) == ("work", 0)
    (short,) = beat_of(EngineStatistics(stages={work: counters}))
    assert (short.disagreements, short.missing) == (1, 2)
    assert short.problem == "9 records were received, but 7 are accounted for"


def test_a_source_names_the_partition_that_holds_its_watermark() -> None:
    """A source reports the partition that holds back its watermark; other stages may have none."""
    place = "default/p", "orders"
    found = StageWatermark(Watermark(1_234_567, Flow.ACTIVE), "p3", 40_000)
    beat = heartbeat_request(
        SidecarIdentity("pod-a", "7"),
        revision_applied=3,
        statistics=EngineStatistics(
            stages={place: StageCounters(), ("default/p", "former"): StageCounters()},
            watermarks={place: found},
        ),
        records_max=100,
        dead_letters=[],
        last_errors={},
    )
    orders, former = beat.stages
    watermark = orders.watermark
    assert watermark.event_time.ToMicroseconds() == 1_234_567
    assert (watermark.status, watermark.holder, watermark.quiet_ms) == (1, "p3", 40_000)
    assert not former.HasField("watermark")
