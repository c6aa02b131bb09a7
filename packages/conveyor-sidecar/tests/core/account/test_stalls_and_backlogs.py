"""How long a stage has made no progress, and how many records wait on an edge."""

import pytest

from conveyor_sidecar.core.effects import CallService
from conveyor_sidecar.core.events import (
    CallFailed,
    CallFailureKind,
    CallFinished,
    Failure,
    FailureKind,
    Tick,
)
from conveyor_sidecar.core.messages import Done, LaneMessage
from conveyor_sidecar.core.table import Slow, SourcePartition
from sidecar_harness.harness import Harness


def sink():
    bench = Harness()
    bench.services_up("k")
    bench.table("src>k", {"src": "up", "k": "me"})
    bench.hello("src>k")
    return bench


def stalled_ms(bench):
    since_ms = bench.engine.statistics(bench.now_ms).open["p", "k"].stalled_since_ms
    return None if since_ms is None else bench.now_ms - since_ms


def next_call(bench):
    while not bench.got(CallService):
        bench.do(Tick(), after_ms=100)
    return bench.one(CallService).call_id


def test_a_stall_lasts_across_timeouts_and_retries_and_ends_with_a_success():
    bench = sink()
    bench.frame(1, "a")
    began_ms = bench.now_ms
    bench.do(CallFailed(next_call(bench), CallFailureKind.DEADLINE, "timeout"), after_ms=12_000)
    for _ in range(70):
        busy = (Failure(0, FailureKind.BUSY, "locked"),)
        bench.do(CallFinished(next_call(bench), failures=busy), after_ms=12_000)
    call = next_call(bench)
    assert stalled_ms(bench) == bench.now_ms - began_ms > 14 * 60_000
    bench.do(CallFinished(call))
    assert stalled_ms(bench) is None
    bench.do(Tick(), after_ms=3_600_000)
    bench.frame(2, "b", offsets=(1,))
    assert stalled_ms(bench) == 0


def test_a_rejection_is_progress():
    bench = sink()
    bench.frame(1, "a")
    call = next_call(bench)
    bench.frame(2, "b", offsets=(1,))
    bench.do(CallFinished(call, failures=(Failure(0, FailureKind.REJECT, "no"),)), after_ms=9_000)
    assert stalled_ms(bench) == 0


@pytest.mark.parametrize("slow", [Slow.BLOCK, Slow.SPILL])
def test_a_backlog_has_sent_queued_and_spilled_records(slow):
    bench = Harness(linger_ms=0, stage_records_max=8)
    bench.services_up("src")
    partitions = (SourcePartition("src", 0, "0", term=5),)
    bench.table("src>k", {"src": "me", "k": "other"}, partitions=partitions, edge={"slow": slow})
    bench.open_source()
    link, began_ms = bench.link_up(records=2), bench.now_ms
    for number in range(8):
        bench.read(str(number))
        bench.now_ms += 10
    backlog = bench.engine.statistics().backlogs["p", "src>k"]
    assert (backlog.records, backlog.since_ms) == (8, began_ms)
    bench.hear(link, LaneMessage(done=[Done(1, 1)]))
    backlog = bench.engine.statistics().backlogs["p", "src>k"]
    assert (backlog.records, backlog.since_ms) == (7, began_ms + 10)
