"""The engine keeps records flowing while routers are unavailable and owners change."""

from conveyor_sidecar.core.effects import (
    CallService,
    CommitPositions,
    Drained,
    EndedUpTo,
    OpenPartition,
    PartitionReleased,
    RevokePartition,
)
from conveyor_sidecar.core.events import (
    CallFinished,
    Drain,
    PositionRefusal,
    PositionsCommitted,
    PositionsFailed,
    SourceFinished,
    SourceRevoked,
    StopReading,
    TableChanged,
    Tick,
)
from conveyor_sidecar.core.table import PartitionKey, SourcePartition, Table
from sidecar_harness.harness import PIPELINE, Harness, outputs_of

STEP_S = 5
STEPS = 3_600 // STEP_S
HERE = {"src": "me", "k": "me"}


def reading(*partitions: str) -> Harness:
    """Return a sidecar with a source and a sink, which owns these partitions in term 5."""
    bench = Harness(linger_ms=0)
    bench.services_up("src", "k")
    owned = tuple(SourcePartition("src", 0, name, term=5) for name in partitions)
    bench.table("src>k", HERE, partitions=owned)
    bench.open_source()
    return bench


def write(bench: Harness) -> CommitPositions | None:
    """Complete the sink's call, and return the commit that the engine then requests."""
    bench.do(CallFinished(bench.one(CallService).call_id))
    commits = bench.got(CommitPositions)
    return commits[0] if commits else None


def test_an_hour_without_any_router() -> None:
    """Records flow for an hour without routers, and one commit then catches up.

    Only the uncommitted count grows meanwhile. A partition that was reassigned is revoked.
    """
    bench = reading("0", "1")
    asked = 0
    for step in range(STEPS):
        for partition in ("0", "1"):
            bench.read("a", "b", partition=partition, position=str(step).encode())
            commit = write(bench)
            if commit is not None:
                asked += 1
                bench.do(PositionsFailed(commit.request_id, "no router answers"))
        bench.do(Tick(), after_ms=1_000 * STEP_S)
        for commit in bench.got(CommitPositions):
            asked += 1
            bench.do(PositionsFailed(commit.request_id, "no router answers"))
    now = bench.engine.statistics()
    assert now.stages["p", "k"].written == 4 * STEPS
    assert (now.records, now.bytes, now.uncommitted) == (0, 0, 4 * STEPS)
    assert 0 < asked <= 4 * STEPS
    bench.do(Tick(), after_ms=1_000)
    commit = bench.one(CommitPositions)
    assert [(one.ordinal, one.term) for one in commit.positions] == [(2 * STEPS, 5)] * 2
    newer = PositionRefusal(PartitionKey("p", "src", "1"), 6)
    bench.do(PositionsCommitted(commit.request_id, (newer,)))
    assert bench.one(EndedUpTo).partition == "0"
    assert bench.one(RevokePartition).partition == "1"
    assert bench.engine.statistics().uncommitted == 0
    bench.read("c", partition="0", position=b"end")
    assert bench.one(CallService).frame.body == b"c"


def test_a_partition_is_released_when_nothing_of_it_is_left() -> None:
    """A draining partition is released once, after its records are written and committed."""
    bench = reading("0")
    bench.read("a", position=b"1")
    call = bench.one(CallService)
    leaving = SourcePartition("src", 0, "0", term=5, draining=True)
    bench.table("src>k", HERE, revision=2, partitions=(leaving,))
    assert bench.one(RevokePartition).partition == "0"
    bench.do(SourceRevoked(bench.source, bench.stream, "0"))
    bench.do(CallFinished(call.call_id))
    assert not bench.got(PartitionReleased)
    held = bench.engine.statistics().open["p", "src"]
    assert (held.uncommitted, held.released) == (1, [])
    bench.do(PositionsCommitted(bench.one(CommitPositions).request_id))
    assert bench.one(PartitionReleased).partition == ("p", "src", "0")
    assert bench.engine.statistics().open["p", "src"].released == ["0"]
    bench.do(Tick(), after_ms=1_000)
    assert not bench.got(PartitionReleased)


def test_the_last_position_of_what_drains_is_committed_at_once() -> None:
    """The last commit of a draining partition bypasses the rate limit, because a move waits."""
    bench = reading("0")
    bench.read("a", position=b"1")
    bench.do(CallFinished(bench.one(CallService).call_id))
    bench.do(PositionsCommitted(bench.one(CommitPositions).request_id))
    bench.read("b", position=b"2")
    call = bench.one(CallService)
    leaving = SourcePartition("src", 0, "0", term=5, draining=True)
    bench.table("src>k", HERE, revision=2, partitions=(leaving,))
    bench.do(SourceRevoked(bench.source, bench.stream, "0"))
    bench.do(CallFinished(call.call_id))
    assert bench.one(CommitPositions).positions[0].position == b"2"


def test_the_end_of_a_partition_is_committed_at_once() -> None:
    """The end of a partition bypasses the commit rate limit, because the last windows wait."""
    bench = reading("0")
    bench.read("a", position=b"1")
    bench.do(CallFinished(bench.one(CallService).call_id))
    bench.do(PositionsCommitted(bench.one(CommitPositions).request_id))
    bench.do(SourceFinished(bench.source, bench.stream, "0"))
    assert bench.one(CommitPositions).positions[0].finished


def test_a_partition_is_released_only_when_its_source_has_stopped_reading() -> None:
    """Release waits for the source to stop, because some sources allow only one reader."""
    bench = reading("0")
    leaving = SourcePartition("src", 0, "0", term=5, draining=True)
    bench.table("src>k", HERE, revision=2, partitions=(leaving,))
    assert bench.one(RevokePartition).partition == "0"
    assert not bench.got(PartitionReleased)
    bench.do(SourceRevoked(bench.source, bench.stream, "0"))
    assert bench.one(PartitionReleased).partition == ("p", "src", "0")


def test_a_partition_that_may_stay_is_read_on_where_it_was() -> None:
    """A cancelled drain resumes reading, without repeating the records in flight."""
    bench = reading("0")
    bench.read("a", position=b"1")
    call = bench.one(CallService)
    for revision, draining in enumerate((True, False), start=2):
        one = SourcePartition("src", 0, "0", term=5, draining=draining)
        bench.table("src>k", HERE, revision=revision, partitions=(one,))
    bench.do(SourceRevoked(bench.source, bench.stream, "0"))
    opened = bench.one(OpenPartition)
    assert (opened.resume, opened.term) == (b"1", 5)
    bench.do(CallFinished(call.call_id))
    assert bench.one(CommitPositions).positions[0].position == b"1"
    assert bench.engine.statistics().open["p", "src"].released == []


def test_where_reading_was_left_off_is_known_for_as_long_as_it_may_go_on() -> None:
    """The resume point survives a pause, but not a new term of the partition."""
    key = PartitionKey(PIPELINE, "src", "0")
    owned = (SourcePartition("src", 0, "0", term=5),)
    bench = reading("0")
    bench.read("a", "b", position=b"2")
    assert list(bench.one(CallService).frame.offsets) == [0, 1]
    bench.do(TableChanged(Table(2, idle={key: 5})))
    bench.table("src>k", HERE, revision=3, partitions=owned)
    bench.open_source()
    bench.read("a", position=b"1")
    assert list(bench.one(CallService).frame.offsets) == [2], "0 and 1 were given to others"
    bench.do(TableChanged(Table(4, idle={key: 6})))
    bench.table("src>k", HERE, revision=5, partitions=owned)
    bench.open_source()
    bench.read("a", position=b"1")
    assert list(bench.one(CallService).frame.offsets) == [0], "nothing is remembered of term 5"


def test_a_drain_ends_what_waits_for_a_service_of_the_same_sidecar() -> None:
    """During a drain, local stages still get credit for the records that were already read."""
    bench = Harness(linger_ms=0, frame_records=1)
    bench.services_up("src", "t", "k")
    everything = {"src": "me", "t": "me", "k": "me"}
    bench.table("src>t>k", everything, partitions=(SourcePartition("src", 0, "0", term=5),))
    bench.open_source()
    bench.read(*"abcdefghijkl", position=b"12")
    waiting = bench.got(CallService)
    bench.do(Drain())
    bench.do(SourceRevoked(bench.source, bench.stream, "0"))
    drained = False
    while waiting:
        call = waiting.pop()
        made = None
        if call.instance.stage == "t":
            names = call.frame.body.decode()
            made = outputs_of(*[(name, place) for place, name in enumerate(names)])
        bench.do(CallFinished(call.call_id, made))
        waiting += bench.got(CallService)
        for commit in bench.got(CommitPositions):
            bench.do(PositionsCommitted(commit.request_id))
            drained = drained or bool(bench.got(Drained))
    assert bench.engine.statistics().stages["p", "k"].written == 12
    assert drained


def test_who_reads_no_more_still_takes_what_others_send() -> None:
    """After `StopReading` the sources finish, but the engine still accepts records from peers."""
    bench = Harness(linger_ms=0, frame_records=1)
    bench.services_up("src", "k")
    bench.table("src>k", HERE, partitions=(SourcePartition("src", 0, "0", term=5),))
    bench.open_source()
    bench.read("a", position=b"1")
    call = bench.one(CallService)
    bench.do(StopReading())
    assert not bench.engine.sources_ended
    bench.do(SourceRevoked(bench.source, bench.stream, "0"))
    bench.do(CallFinished(call.call_id))
    commit = bench.one(CommitPositions)
    assert not bench.engine.sources_ended
    bench.do(PositionsCommitted(commit.request_id))
    assert bench.engine.sources_ended
    assert not bench.got(Drained)
