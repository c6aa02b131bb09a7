"""The normal path of a batch through the engine, and of its acknowledgement back."""

from dataclasses import replace

import pytest

from conveyor_sidecar.core.effects import (
    CallService,
    CloseSource,
    CommitPositions,
    Drained,
    Effect,
    EndedUpTo,
    GrantSourceCredit,
    OpenLink,
    OpenPartition,
    OpenSource,
    PartitionCompleted,
    RevokePartition,
    SendLaneMessage,
    StoreDeadLetter,
)
from conveyor_sidecar.core.events import (
    BoundsChanged,
    CallFinished,
    DeadLetterFailed,
    DeadLetterStored,
    Drain,
    FailureKind,
    Oversize,
    PositionRefusal,
    PositionsCommitted,
    PositionsFailed,
    ServiceDown,
    SourceBatchRead,
    SourceFailed,
    SourceFinished,
    SourcePartitionFailed,
    SourceRevoked,
    Tick,
)
from conveyor_sidecar.core.messages import Done, LaneMessage
from conveyor_sidecar.core.table import PartitionKey, SourcePartition
from sidecar_harness.harness import Harness, outputs_of, records_of

MINE = SourcePartition("src", 0, "0", term=5)
KEY = PartitionKey("p", "src", "0")


def reading(**options: object) -> tuple[Harness, str]:
    """Return a sidecar with an open source and an open lane to another sidecar."""
    bench = Harness(linger_ms=0, **options)
    bench.services_up("src")
    bench.table("src>k", {"src": "me", "k": "other"}, partitions=(MINE,))
    bench.open_source()
    return bench, bench.link_up()


def done(bench: Harness, link: str, low: int, lane: int = 1, after_ms: int = 0) -> None:
    bench.hear(link, LaneMessage(done=[Done(lane, low)]), after_ms)


def test_a_source_is_opened_where_the_table_says() -> None:
    """The engine opens the stream, then the partition at its position, and then grants credit."""
    bench = Harness()
    bench.services_up("src")
    mine = SourcePartition("src", 0, "0", term=5, resume=b"pos", from_start=False, next_ordinal=9)
    bench.table("src>k", {"src": "me", "k": "other"}, partitions=(mine,))
    kinds = [type(effect) for effect in bench.effects]
    assert kinds.index(OpenSource) < kinds.index(OpenPartition) < kinds.index(GrantSourceCredit)
    opened = bench.one(OpenPartition)
    assert (opened.resume, opened.from_start, opened.term) == (b"pos", False, 5)


def test_a_batch_goes_out_and_its_done_moves_the_position() -> None:
    """An acknowledged batch is committed, and only then may the source discard it."""
    bench, link = reading()
    bench.read("a", "bb", position=b"2")
    frame = bench.said(link).data[0]
    assert (frame.body, frame.sequence) == (b"abb", 1)
    assert list(frame.offsets) == [0, 1]
    assert frame.origins[0].term == 5
    assert not bench.got(CommitPositions)
    done(bench, link, 1)
    commit = bench.one(CommitPositions)
    (position,) = commit.positions
    assert (position.ordinal, position.position, position.term) == (2, b"2", 5)
    bench.do(PositionsCommitted(commit.request_id))
    assert bench.one(EndedUpTo).position == b"2"


def test_a_later_batch_does_not_move_the_position_alone() -> None:
    """R2: nothing is committed while an earlier batch is unacknowledged."""
    bench, link = reading()
    bench.read("a", position=b"1")
    bench.read("b", position=b"2")
    bench.do(Tick(), after_ms=10)
    bench.hear(link, LaneMessage(done=[Done(1, 0, [(2, 2)])]))
    assert not bench.got(CommitPositions)
    done(bench, link, 2)
    assert bench.one(CommitPositions).positions[0].position == b"2"


def test_commits_are_spaced_and_repeated_until_decided() -> None:
    """One commit is in flight at a time, and a failed one is retried with the latest position."""
    bench, link = reading()
    bench.read("a", position=b"1")
    done(bench, link, 1)
    request = bench.one(CommitPositions).request_id
    bench.read("b", position=b"2")
    done(bench, link, 2, after_ms=1_000)
    assert not bench.got(CommitPositions)
    bench.do(PositionsFailed(request, "no leader"))
    assert not bench.got(CommitPositions)
    bench.do(Tick(), after_ms=300)
    again = bench.one(CommitPositions)
    assert again.positions[0].position == b"2"
    bench.do(PositionsCommitted(request))
    assert not bench.got(EndedUpTo)


def test_a_refused_commit_fences_the_partition() -> None:
    """R6: a rejected commit stops the reading, and records in flight no longer move the
    position.
    """
    bench, link = reading()
    bench.read("a", position=b"1")
    done(bench, link, 1)
    request = bench.one(CommitPositions).request_id
    bench.do(PositionsCommitted(request, (PositionRefusal(KEY, 6),)))
    assert bench.one(RevokePartition).partition == "0"
    bench.read("b", position=b"2")
    assert not bench.said().data
    assert bench.engine.statistics().records == 0
    bench.table("src>k", {"src": "me", "k": "other"}, revision=2, partitions=(MINE,))
    bench.do(SourceRevoked(bench.source, bench.stream, "0"))
    assert not bench.got(OpenPartition)


def test_a_finished_partition_is_committed_as_finished_and_completed() -> None:
    """The end of a partition is committed after all its records are acknowledged."""
    bench, link = reading()
    bench.read("a", position=b"1")
    bench.do(SourceFinished(bench.source, bench.stream, "0"))
    assert not bench.got(CommitPositions)
    done(bench, link, 1)
    commit = bench.one(CommitPositions)
    assert commit.positions[0].finished
    bench.do(PositionsCommitted(commit.request_id))
    assert bench.one(PartitionCompleted).partition == KEY


def test_a_broken_source_stream_is_read_on_where_it_was() -> None:
    """A broken source stream resumes after the last record received."""
    bench, _ = reading()
    bench.read("a", position=b"1")
    bench.do(SourceFailed(bench.source, bench.stream, "broken"))
    bench.do(Tick(), after_ms=5_000)
    bench.open_source()
    opened = bench.one(OpenPartition)
    assert (opened.resume, opened.from_start, opened.term) == (b"1", False, 5)
    bench.read("b", position=b"2")
    assert list(bench.said().data[0].offsets) == [1]


def test_a_named_record_is_a_dead_letter_with_its_ordinal() -> None:
    """An oversize record keeps its ordinal, and is acknowledged when its dead letter is stored."""
    bench, link = reading()
    body, lengths = records_of("a", "b")
    bench.do(
        SourceBatchRead(
            bench.source,
            bench.stream,
            "0",
            body,
            lengths,
            b"3",
            oversize=(Oversize(1, 5_000_000, b"digest"),),
        )
    )
    assert list(bench.said(link).data[0].offsets) == [0, 2]
    letter = bench.one(StoreDeadLetter)
    assert letter.tombstone is not None
    assert "record 1 of partition '0' has 5000000 bytes" in letter.failures[0].reason
    done(bench, link, 1)
    assert not bench.got(CommitPositions)
    bench.do(DeadLetterFailed(letter.letter_id, "disk full"))
    bench.do(Tick(), after_ms=2_000)
    assert bench.one(StoreDeadLetter) is letter
    bench.do(DeadLetterStored(letter.letter_id))
    assert bench.one(CommitPositions).positions[0].ordinal == 3


def test_a_record_above_the_limit_is_buried_with_its_bytes() -> None:
    """If a source sends a record above the limit, the dead letter keeps its bytes."""
    bench, _ = reading(record_bytes_max=10)
    bench.read("a", "b" * 11, position=b"2")
    assert bench.said().data[0].body == b"a"
    letter = bench.one(StoreDeadLetter)
    assert letter.frame.body == b"b" * 11
    assert "record of 11 bytes; the limit is 10" in letter.failures[0].reason


@pytest.mark.parametrize(
    ("batch", "text"),
    [
        ({"position": b""}, "a position has 0 bytes"),
        ({"position": b"x" * 1_025}, "a position has 1025 bytes"),
        ({"lengths": b"\x01\x00\x00\x00"}, "lengths add up to 1"),
        ({"oversize": (Oversize(7, 1),)}, "a tombstone's index is outside"),
    ],
)
def test_a_batch_that_breaks_the_contract_closes_the_stream(batch: dict, text: str) -> None:
    """An invalid batch is discarded and logged, and the position does not move."""
    bench, _ = reading()
    body, lengths = records_of("a", "b")
    fields = {"position": b"1", "lengths": lengths, **batch}
    bench.do(SourceBatchRead(bench.source, bench.stream, "0", body, **fields))
    assert any(text in str(getattr(effect, "fields", "")) for effect in bench.effects)
    bench.do(Tick(), after_ms=5_000)
    assert bench.one(OpenPartition).from_start


@pytest.mark.parametrize("size", [1, 400_000])
def test_a_source_that_sends_without_credit_cannot_fill_the_memory(size: int) -> None:
    """A source that exceeds its record or byte credit is closed, and later resumed."""
    bench, _ = reading(stage_records_max=100)
    batches = 0
    while not bench.got(CloseSource):
        bench.read(*["x" * size] * 2, position=str(batches).encode())
        batches += 1
        assert batches <= 51
    held = bench.engine.statistics()
    assert held.records == 2 * (batches - 1) <= 100
    assert held.bytes <= bench.engine.options.retained_bytes_max
    bench.do(Tick(), after_ms=5_000)
    assert bench.one(OpenPartition).resume == str(batches - 2).encode()


def test_more_room_lets_a_source_read_on_at_once() -> None:
    """A higher limit grants credit immediately, and a lower one drops nothing."""
    bench, _ = reading(retained_bytes_max=100_000)
    while bench.got(GrantSourceCredit) or not bench.engine.statistics().bytes:
        bench.read("x" * 20_000, position=b"1")
    held = bench.engine.statistics().bytes
    bench.do(BoundsChanged(10_000_000))
    assert bench.one(GrantSourceCredit)
    bench.do(BoundsChanged(1))
    assert not bench.got(GrantSourceCredit)
    assert bench.engine.statistics().bytes == held


def test_a_replay_in_another_order_is_told_where_offsets_are_promised() -> None:
    """A source whose stable offsets decrease is reported with both offsets."""
    bench = Harness()
    bench.services_up("src")
    bench.table("src>k", {"src": "me", "k": "other"}, partitions=(MINE,), stable_offsets=True)
    bench.open_source()
    body, lengths = records_of("a", "b")
    offsets = (7).to_bytes(8, "little") + (5).to_bytes(8, "little")
    bench.do(SourceBatchRead(bench.source, bench.stream, "0", body, lengths, b"8" * 8, offsets))
    assert any("offset 5 came after 7" in str(getattr(e, "fields", "")) for e in bench.effects)


@pytest.mark.parametrize(("replay_term", "written"), [(0, 1), (6, 2)])
def test_what_an_operator_has_read_again_is_written_again(replay_term: int, written: int) -> None:
    """After a seek, records are written again, even though their stable offsets are known."""
    bench = Harness(linger_ms=0)
    bench.services_up("src", "k")
    runs = {"src": "me", "k": "me"}
    lineages = set()

    def read_from_the_start(mine: SourcePartition) -> None:
        bench.table("src>k", runs, revision=mine.term, partitions=(mine,), stable_offsets=True)
        if bench.got(RevokePartition):
            bench.do(SourceRevoked(bench.source, bench.stream, "0"))
        else:
            bench.open_source()
        assert bench.one(OpenPartition).from_start
        event = SourceBatchRead(bench.source, bench.stream, "0", *records_of("a"), bytes(8))
        event.offsets = bytes(8)
        bench.do(event)
        for call in bench.got(CallService):
            lineages.add(call.frame.lineage())
            bench.do(CallFinished(call.call_id))

    read_from_the_start(MINE)
    read_from_the_start(replace(MINE, term=6, replay_term=replay_term))
    assert bench.engine.statistics().stages["p", "k"].written == len(lineages) == written


def test_local_lanes_go_through_the_same_machinery() -> None:
    """Stages on one sidecar need no link, but retain and acknowledge records in the same way."""
    bench = Harness()
    bench.services_up("src", "t", "k")
    bench.table("src>t>k", {"src": "me", "t": "me", "k": "me"}, partitions=(MINE,))
    assert not bench.got(OpenLink)
    bench.open_source()
    bench.read("a", "b", position=b"2")
    call = bench.one(CallService)
    assert (call.instance.stage, call.frame.body, call.attempt) == ("t", b"ab", 1)
    bench.do(CallFinished(call.call_id, outputs_of(("A", 0), ("B", 1))))
    write = bench.one(CallService)
    assert (write.instance.stage, write.frame.body) == ("k", b"AB")
    assert write.frame.lineage() != call.frame.lineage()
    bench.do(CallFinished(write.call_id))
    assert bench.one(CommitPositions).positions[0].position == b"2"
    now = bench.engine.statistics()
    assert (now.records, now.bytes) == (0, 0)
    counters = now.stages
    assert counters["p", "src"].read == 2
    assert counters["p", "t"].emitted == 2
    assert counters["p", "k"].written == 2


def test_a_drain_ends_what_is_open_then_says_so() -> None:
    """`Drained` follows only after reading stops and all records are acknowledged and committed."""
    bench, link = reading()
    bench.read("a", position=b"1")
    bench.do(Drain())
    assert bench.one(RevokePartition).partition == "0"
    assert not bench.got(Drained)
    bench.do(SourceRevoked(bench.source, bench.stream, "0"))
    done(bench, link, 1)
    commit = bench.one(CommitPositions)
    assert not bench.got(Drained)
    bench.do(PositionsCommitted(commit.request_id))
    assert bench.got(Drained)


def test_an_idle_engine_drains_at_once() -> None:
    bench = Harness()
    bench.do(Drain())
    assert bench.got(Drained)


def test_a_partition_whose_retries_fail_slowly_stays_reported_during_them() -> None:
    bench, _ = reading()
    refused = SourcePartitionFailed(bench.source, bench.stream, "0", FailureKind.REJECT, "gone", 0)

    def unread_after(after_ms: int) -> int:
        bench.do(Tick(), after_ms=after_ms)
        return bench.engine.statistics().open["p", "src"].unread

    for while_retried in (0, 1, 1):
        bench.do(refused)
        assert unread_after(59_000) == 1
        assert unread_after(1_000) == while_retried
        assert bench.one(OpenPartition).partition == "0"
        assert unread_after(10_000) == while_retried
    assert unread_after(10_000) == 0


def test_a_partition_that_the_source_refuses_is_told_and_asked_for_again() -> None:
    """A rejected partition is reported, and retried each minute and when the source restarts."""
    bench, _ = reading()
    refused = SourcePartitionFailed(
        bench.source, bench.stream, "0", FailureKind.REJECT, "offset 5 is no longer retained", 0
    )
    bench.do(refused)
    held = bench.engine.statistics().open["p", "src"]
    assert (held.unread, held.problem) == (1, "partition 0: offset 5 is no longer retained")
    for _ in range(59):
        bench.do(Tick(), after_ms=1_000)
        assert not bench.got(OpenPartition)
    bench.do(Tick(), after_ms=1_000)
    assert bench.one(OpenPartition).partition == "0"
    assert not bench.engine.statistics().open["p", "src"].unread
    bench.do(refused)
    for _ in range(3):
        bench.do(ServiceDown("me/src", "its connection broke"), after_ms=1_000)
        bench.services_up("src")
        bench.open_source()
        assert bench.one(OpenPartition).partition == "0"
        bench.do(replace(refused, stream=bench.stream))
    for _ in range(59):
        bench.do(Tick(), after_ms=1_000)
        assert not bench.got(OpenPartition), "asked for by the wait of an earlier process"
    bench.do(Tick(), after_ms=1_000)
    assert bench.one(OpenPartition).partition == "0"


def test_records_leave_before_what_nobody_waits_for() -> None:
    """Calls and outgoing records are dispatched before less urgent effects, such as credit."""
    bench = Harness(linger_ms=0, frame_records=4)
    bench.services_up("src", "t")
    bench.table("src>t>k", {"src": "me", "t": "me", "k": "other"}, partitions=(MINE,))
    bench.open_source()
    link = bench.link_up()
    left: list[list[Effect]] = []
    bench.engine.perform_now = left.append

    bench.read(*"abcdef")
    ((call,),) = left
    assert isinstance(call, CallService)
    assert bench.got(GrantSourceCredit)

    left.clear()
    bench.do(
        CallFinished(call.call_id, outputs_of(*[(name, i) for i, name in enumerate("ABCDEF")]))
    )
    ((sent, *_), *_) = left
    assert isinstance(sent, SendLaneMessage)
    assert sent.link == link
    assert sent.message.data
