"""A canary gets its share, and returns what it fails."""

from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from conveyor_sdk.carrier.columns import write_u32
from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.wire.record_pb2 import Record
from conveyor_sidecar.core.account.statistics import StageCounters
from conveyor_sidecar.core.edges.canary_split import CanarySplit
from conveyor_sidecar.core.effects import CallService, StoreDeadLetter
from conveyor_sidecar.core.events import (
    BadRow,
    CallFailureKind,
    CallFinished,
    Failure,
    FailureKind,
    ServiceUp,
    TableChanged,
    Tick,
)
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.messages import Hello, LaneMessage, LaneOpen, StageInstance
from conveyor_sidecar.core.stage.canary_meter import CanaryMeter
from conveyor_sidecar.core.table import Table
from sidecar_harness.canaries import CANARY_SEEDS
from sidecar_harness.harness import Harness, frame_of
from sidecar_harness.simulator import run


def split(share: float) -> CanarySplit:
    return CanarySplit(frozenset({1}), (1,), share)


@pytest.mark.parametrize("share", [0.02, 0.5, 1])
def test_the_share_of_records_holds_for_uneven_frames(share: float) -> None:
    chance, router, sent = Random(1), split(share), [0, 0]
    lanes = {1: SimpleNamespace(may_send=True)}
    for _ in range(20_000):
        records, instance = chance.choice((1, 50, 2_000)), int(router.choose(lanes) is not None)
        router.sent(instance, records, chance)
        sent[instance] += records
    assert sent[1] / sum(sent) == pytest.approx(share, rel=0.1)


def test_a_larger_share_keeps_the_keys_of_a_smaller_one() -> None:
    few, many = ({n for n in range(1_000) if split(share).owner(n)} for share in (0.1, 0.3))
    assert few < many
    assert (len(few), len(many)) == pytest.approx((100, 300), abs=3)


@pytest.mark.parametrize("takes_nacks", [True, False])
def test_a_table_with_a_bad_row_is_returned_whole_or_else_retried(takes_nacks: bool) -> None:
    bench = Harness()
    bench.do(ServiceUp("me/k", 1, accepts_tables=True))
    bench.table("src>k", {"src": "up", "k": "me", "k.1": "other"})
    pipeline = bench.engine.table.pipelines["p"]
    instances = tuple(replace(one, canary=one.sidecar_id == "me") for one in pipeline.instances)
    stages = {**pipeline.stages, "k": replace(pipeline.stages["k"], trial=7)}
    bench.do(TableChanged(Table(9, {"p": replace(pipeline, instances=instances, stages=stages)})))
    ends = StageInstance("src", 0, 1), StageInstance("k", 0, 1)
    opening = LaneOpen(1, "p", 1, "src>k", *ends, 1, 1, takes_nacks=takes_nacks)
    bench.hear("in", LaneMessage(hello=Hello("up", "up-boot", [opening])))
    body = record_field(Record(table={"rows": 5}).SerializeToString())
    frame = replace(
        frame_of("a"),
        lane=1,
        sequence=1,
        producer_term=1,
        body=body,
        lengths_column=write_u32([len(body)]),
        rows_column=write_u32([5]),
    )
    bench.hear("in", LaneMessage(data=[frame]))
    failure = Failure(0, FailureKind.ROWS, "no", rows=(BadRow(2, b"", "no"),))
    for _ in range(1 if takes_nacks else 20):
        bench.do(CallFinished(bench.one(CallService).call_id, None, (failure,)))
        assert not bench.got(StoreDeadLetter)
        if not (bench.got(CallService) or bench.said().nacks):
            bench.do(Tick(), 100)
    assert [nack.attempt for nack in bench.said().nacks] == [2] * takes_nacks
    tally = bench.engine.statistics().stages["p", "k"].trial.canary
    assert (tally.failed, tally.records) == (1, 5)


@pytest.mark.parametrize(
    ("starts_s", "stalled_s"), [([1], 0), ([1] * 9, 0), ([1, 121], 0), ([1, 11, 21, 31, 41], 41)]
)
def test_waiting_is_not_a_stall(starts_s: list[int], stalled_s: int) -> None:
    meter, tracked = CanaryMeter(StageCounters(), 7, True), TrackedFrame(frame_of("a"), ())
    for start in starts_s:
        meter.completed(tracked, 1_000 * start, 1_000 * (start + 1), CallFailureKind.BUSY)
    assert meter.report(1_000, 500_000).peaks == {"canary_stalled_seconds": stalled_s}


@pytest.mark.long
@pytest.mark.parametrize("seed", CANARY_SEEDS[:5])
def test_simulated_canaries_cost_no_record(seed: int) -> None:
    assert run(seed).problem == ""
