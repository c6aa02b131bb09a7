"""A source's stream, driven as a sidecar drives it: credit, resume, revocation, endings."""

from __future__ import annotations

import asyncio
import hashlib
import time

import pytest

from conveyor_sdk import Busy, Record, Reject, Retry, source
from conveyor_sdk._runtime.sources import partition_stream
from conveyor_sdk._runtime.sources.loop_share import HELD_S
from conveyor_sdk._runtime.sources.source_stream import SourceStream
from conveyor_sdk.context import context_of
from conveyor_sdk.positions.position import OpaquePositions
from conveyor_sdk.wire import record_pb2, source_pb2

PLENTY = 10**9


class Sidecar:
    """An in-process fake of the sidecar's end of a source stream."""

    def __init__(self, origin, **call):
        self.requests: asyncio.Queue[source_pb2.ReadRequest | None] = asyncio.Queue(100)
        self.answers: asyncio.Queue[source_pb2.ReadResponse] = asyncio.Queue(10_000)
        self.refuse_writes = False
        self._stream = SourceStream(
            origin, context_of(record_pb2.Call(**call)), self._write, asyncio.to_thread
        )

    async def __aenter__(self):
        self.serving = asyncio.create_task(self._stream.run(self._asked()))
        return self

    async def __aexit__(self, *_):
        await self.requests.put(None)
        await asyncio.wait_for(self.serving, 10)

    async def _asked(self):
        while (request := await self.requests.get()) is not None:
            yield request

    async def _write(self, message):
        if self.refuse_writes:
            raise ConnectionError("the sidecar is gone")
        await self.answers.put(source_pb2.ReadResponse.FromString(message))

    async def open(self, partition="0", resume=b"", from_start=False):
        message = source_pb2.OpenPartition(
            partition=partition, resume=resume, from_start=from_start
        )
        await self.requests.put(source_pb2.ReadRequest(open=message))

    async def grant(self, records=PLENTY, size=PLENTY):
        credit = record_pb2.Credit(records_limit=records, bytes_limit=size)
        await self.requests.put(source_pb2.ReadRequest(credit=credit))

    async def revoke(self, partition="0"):
        message = source_pb2.RevokePartition(partition=partition)
        await self.requests.put(source_pb2.ReadRequest(revoke=message))

    async def ended(self, origin, position, partition="0"):
        message = source_pb2.Ended(partition=partition, position=origin.positions.encode(position))
        await self.requests.put(source_pb2.ReadRequest(ended=message))

    async def answer(self):
        return await asyncio.wait_for(self.answers.get(), 10)

    async def settled(self):
        """Let everything run that can run without new input."""
        for _ in range(100):
            await asyncio.sleep(0)

    async def until_closed(self):
        """Return the batches and the message that ended the partition."""
        batches = []
        while (answer := await self.answer()).WhichOneof("message") == "batch":
            batches.append(answer.batch)
        return batches, answer


@pytest.fixture
def no_pauses(monkeypatch):
    """Keep a slow machine from causing timed pauses, which cut batches and outlast `settled`."""
    monkeypatch.setattr("conveyor_sdk._runtime.sources.loop_share.HELD_S", 60)


def payloads(batches):
    return [record.payload for batch in batches for record in batch.records]


def counter(count, **options):
    async def numbers(resume):
        for number in range(resume or 0, count):
            yield number, number

    return source(name="numbers", bounded=True, stable_offsets=True, **options)(numbers)


@pytest.mark.asyncio
@pytest.mark.usefixtures("no_pauses")
async def test_a_bounded_source_is_read_to_its_end_in_full_batches(monkeypatch):
    """All records arrive in order, in growing batches, followed by Finished."""
    monkeypatch.setattr(partition_stream, "LINGER_S", 60)
    monkeypatch.setattr(partition_stream, "QUICK_S", 60)
    async with Sidecar(counter(4000)) as sidecar:
        await sidecar.open()
        await sidecar.grant()
        batches, last = await sidecar.until_closed()
    assert payloads(batches) == [str(n).encode() for n in range(4000)]
    assert [len(batch.records) for batch in batches] == [500, 500, 1000, 2000]
    assert [n for batch in batches for n in batch.offsets] == list(range(4000))
    assert not any(batch.positions for batch in batches)
    assert last.finished.partition == "0"


@pytest.mark.asyncio
@pytest.mark.usefixtures("no_pauses")
async def test_nothing_is_sent_without_credit():
    """A batch may exceed the byte credit, but never the record credit."""
    async with Sidecar(counter(100)) as sidecar:
        await sidecar.open()
        await sidecar.settled()
        assert sidecar.answers.empty()
        await sidecar.grant(records=30, size=0)
        await sidecar.settled()
        assert sidecar.answers.empty()
        await sidecar.grant(records=30, size=1)
        await sidecar.settled()
        assert len((await sidecar.answer()).batch.records) == 30
        await sidecar.grant(records=10, size=1)  # An older grant arrives late.
        await sidecar.settled()
        assert sidecar.answers.empty()
        await sidecar.grant(records=95)
        assert len((await sidecar.answer()).batch.records) == 65
        await sidecar.settled()
        assert sidecar.answers.empty()
        await sidecar.grant(records=PLENTY)
        assert len((await sidecar.answer()).batch.records) == 5
        assert (await sidecar.answer()).HasField("finished")


@pytest.mark.asyncio
@pytest.mark.usefixtures("no_pauses")
async def test_the_generator_runs_ahead_by_one_batch_at_most():
    """A source that never waits does not fill the memory while there is no credit."""
    pulled = 0

    @source
    async def endless(resume):
        nonlocal pulled
        while True:
            pulled += 1
            yield pulled, pulled

    async with Sidecar(endless) as sidecar:
        await sidecar.open()
        await sidecar.settled()
        assert pulled == 500
        await sidecar.grant(records=500)
        await sidecar.settled()
        assert pulled == 1000
        assert len((await sidecar.answer()).batch.records) == 500


@pytest.mark.asyncio
@pytest.mark.usefixtures("no_pauses")
@pytest.mark.parametrize(
    ("waiting_max", "sizes"), [(1, [500, 500, 1000, 2000, 2000]), (0, [500] * 5)]
)
async def test_batches_that_wait_for_credit_grow_unless_many_do(monkeypatch, waiting_max, sizes):
    """Batches that wait for credit grow even if they fill slowly, up to `WAITING_MAX`."""
    monkeypatch.setattr(partition_stream, "LINGER_S", 60)
    monkeypatch.setattr(partition_stream, "QUICK_S", 0)
    monkeypatch.setattr(partition_stream, "WAITING_MAX", waiting_max)
    async with Sidecar(counter(PLENTY)) as sidecar:
        await sidecar.open()
        sent_bytes = 0
        for size in sizes:
            await sidecar.settled()
            await sidecar.grant(size=sent_bytes + 1)  # one batch may overshoot
            batch = (await sidecar.answer()).batch
            sent_bytes += sum(record.ByteSize() for record in batch.records)
            assert len(batch.records) == size


@pytest.mark.asyncio
async def test_many_partitions_together_leave_the_loop_its_turns(monkeypatch):
    """Many busy partitions together do not block the event loop and its health checks."""
    now_s, names = 0.0, [str(number) for number in range(20)]
    monkeypatch.setattr("conveyor_sdk._runtime.sources.loop_share.monotonic", lambda: now_s)

    @source(partitions=lambda: names, bounded=True, stable_offsets=True)
    async def busy(partition, resume):
        nonlocal now_s
        for number in range(100):
            now_s += 0.001
            yield number, number

    longest_s = 0.0
    async with Sidecar(busy) as sidecar:
        await sidecar.grant()
        for name in names:
            await sidecar.open(partition=name)
        while now_s < 1.9:
            before_s = now_s
            await asyncio.sleep(0)
            longest_s = max(longest_s, now_s - before_s)
    assert longest_s < 2 * HELD_S


@pytest.mark.asyncio
async def test_a_trickle_is_not_held_up():
    """A lone record goes out at once although the batch is not full."""
    more = asyncio.Event()

    @source
    async def slow(resume):
        yield "first", 1
        await more.wait()
        yield "second", 2

    async with Sidecar(slow) as sidecar:
        await sidecar.grant()
        await sidecar.open()
        assert payloads([(await sidecar.answer()).batch]) == [b"first"]
        more.set()
        assert payloads([(await sidecar.answer()).batch]) == [b"second"]


@pytest.mark.asyncio
async def test_what_a_source_yields_leaves_though_it_waits_without_await():
    """A source that blocks between records does not delay those it has already yielded."""
    sent = []

    @source(bounded=True)
    async def polled(resume):
        for number in range(1, 9):
            yield str(number), number
            if number % 2 == 0:  # Records arrive in pairs.
                time.sleep(0.15)
                sent.append(sum(len(batch.batch.records) for batch in list(answers)))

    async with Sidecar(polled) as sidecar:
        answers = sidecar.answers._queue  # This holds every response written.
        await sidecar.grant()
        await sidecar.open()
        while not sent or sent[-1] < 8:
            await asyncio.sleep(0.01)
    assert sent[1:] == [4, 6, 8]


@pytest.mark.asyncio
async def test_a_source_that_waits_too_long_gets_on_when_it_is_read_anew():
    """A reopened blocking source sends what it has yielded before it blocks again."""
    sent = []

    @source
    async def polled(resume):
        for number in range(1, 100):
            yield str(number), number
            if number % 3 == 0:
                time.sleep(0.3)
                sent.append(sidecar.answers.qsize())

    for _ in range(2):
        async with Sidecar(polled) as sidecar:
            await sidecar.grant()
            await sidecar.open()
            while not sent:
                await asyncio.sleep(0.01)
        first, *_ = sent
        sent.clear()
    assert first == 3


@pytest.mark.asyncio
async def test_a_source_that_waits_without_await_hears_of_new_credit():
    """A blocking source still lets the event loop deliver new credit."""
    pulled = 0

    @source
    async def polled(resume):
        nonlocal pulled
        for pulled in range(1, 100):
            yield str(pulled), pulled
            time.sleep(0.03)

    async with Sidecar(polled) as sidecar:
        await sidecar.open()
        for number in range(1, 6):
            await sidecar.grant(records=number)
            assert payloads([(await sidecar.answer()).batch]) == [str(number).encode()]
        assert pulled < 40


@pytest.mark.asyncio
@pytest.mark.parametrize("ahead", [0, 1])
async def test_a_source_whose_offsets_are_one_too_high_is_told(ahead, caplog):
    """Offsets that are one too high log a warning, since each restart would lose a record."""

    async def numbers(resume):
        for number in range(resume or 0, 9):
            yield number, number + ahead

    async with Sidecar(source(bounded=True, stable_offsets=True)(numbers)) as sidecar:
        await sidecar.grant()
        for resume in (b"", (5).to_bytes(8, "big")):
            assert not caplog.messages
            await sidecar.open(resume=resume)
            await sidecar.until_closed()
    assert ["resumed at offset 5" in one for one in caplog.messages] == [True] * ahead


@pytest.mark.asyncio
async def test_a_source_resumes_where_it_is_told():
    """`resume` is the last opaque position or the next offset; `from_start` overrides it."""
    seen = []

    @source(bounded=True)
    async def lines(resume):
        seen.append(resume)
        yield "x", {"file": "a", "line": 3}

    position = OpaquePositions().encode({"file": "a", "line": 2})
    async with Sidecar(lines) as sidecar:
        await sidecar.grant()
        for resume, from_start in ((b"", False), (position, False), (position, True)):
            await sidecar.open(resume=resume, from_start=from_start)
            batches, _ = await sidecar.until_closed()
            assert OpaquePositions().decode(batches[0].positions[0]) == {"file": "a", "line": 3}
    assert seen == [None, {"file": "a", "line": 2}, None]

    async with Sidecar(counter(10)) as sidecar:
        await sidecar.grant()
        await sidecar.open(resume=(7).to_bytes(8, "big"))
        batches, _ = await sidecar.until_closed()
    assert payloads(batches) == [b"7", b"8", b"9"]


@pytest.mark.asyncio
async def test_a_position_of_another_kind_is_a_failure_not_a_fresh_start():
    """Silently restarting from the beginning would repeat every record."""
    async with Sidecar(counter(3)) as sidecar:
        await sidecar.grant()
        await sidecar.open(resume=b"j[1]")
        batches, last = await sidecar.until_closed()
    assert batches == []
    assert "not an offset of 8 bytes" in last.failure.reason


@pytest.mark.asyncio
async def test_revoking_closes_the_generator_and_names_the_position():
    """Revoking runs `finally` blocks and returns the position after the last record sent."""
    closed = []

    @source(partitions=["a", "b"])
    async def endless(partition, resume):
        try:
            n = resume or 0
            while True:
                n += 1
                yield n, n
                await asyncio.sleep(0)
        finally:
            closed.append(partition)

    async with Sidecar(endless) as sidecar:
        await sidecar.open("a")
        await sidecar.grant(records=40)
        sent = 0
        while sent < 40:
            sent += len((await sidecar.answer()).batch.records)
        await sidecar.revoke("a")
        revoked = (await sidecar.answer()).revoked
        assert (revoked.partition, OpaquePositions().decode(revoked.position)) == ("a", 40)
        assert closed == ["a"]
        await sidecar.revoke("b")  # It was never opened, so it has no position.
        assert (await sidecar.answer()).revoked == source_pb2.Revoked(partition="b")
        await sidecar.open("b", resume=OpaquePositions().encode(5))
        await sidecar.grant(records=41)
        assert payloads([(await sidecar.answer()).batch]) == [b"6"]
        await sidecar.revoke("b")
        assert OpaquePositions().decode((await sidecar.answer()).revoked.position) == 6
    assert closed == ["a", "b"]


@pytest.mark.asyncio
@pytest.mark.usefixtures("no_pauses")
async def test_opening_again_starts_anew():
    """A second open replaces the first and drops the first one's unsent records."""
    async with Sidecar(counter(20)) as sidecar:
        await sidecar.open()
        await sidecar.settled()
        await sidecar.open(resume=(15).to_bytes(8, "big"))
        await sidecar.grant()
        batches, _ = await sidecar.until_closed()
    assert payloads(batches) == [str(n).encode() for n in range(15, 20)]


@pytest.mark.asyncio
async def test_a_partition_that_does_not_exist_is_refused_by_name():
    """The failure lists the existing partitions, or says why they cannot be listed."""
    async with Sidecar(counter(1)) as sidecar:
        await sidecar.open("7")
        failure = (await sidecar.answer()).failure
    assert failure.kind == record_pb2.FAILURE_KIND_REJECT
    assert "no partition '7'; it has: 0" in failure.reason

    def broken():
        raise OSError("no disk")

    @source(partitions=broken)
    async def reads(partition, resume):
        yield 1, 1

    async with Sidecar(reads) as sidecar:
        await sidecar.open("7")
        assert "partitions: OSError: no disk" in (await sidecar.answer()).failure.reason


@pytest.mark.parametrize(
    ("error", "kind", "reason"),
    [
        (ValueError("odd"), record_pb2.FAILURE_KIND_RETRY, "ValueError: odd"),
        (Retry("later", after=3), record_pb2.FAILURE_KIND_RETRY, "later"),
        (Busy("slow", after=3), record_pb2.FAILURE_KIND_BUSY, "slow"),
        (Reject("gone"), record_pb2.FAILURE_KIND_REJECT, "gone"),
    ],
)
@pytest.mark.asyncio
async def test_a_generator_that_raises_fails_after_what_it_yielded(error, kind, reason):
    """Records yielded before an exception are sent, and other partitions continue."""

    @source(partitions=["a", "b"], bounded=True)
    async def fragile(partition, resume):
        yield partition, 1
        if partition == "a":
            raise error

    async with Sidecar(fragile) as sidecar:
        await sidecar.grant()
        await sidecar.open("a")
        batches, last = await sidecar.until_closed()
        assert payloads(batches) == [b"a"]
        assert (last.failure.kind, last.failure.reason) == (kind, reason)
        if isinstance(error, Retry | Busy):
            assert last.failure.retry_after.ToTimedelta().total_seconds() == 3
        await sidecar.open("b")
        assert (await sidecar.until_closed())[1].HasField("finished")


@pytest.mark.parametrize(
    ("stable", "items", "reason"),
    [
        (False, ["only"], "a source must yield (value, position) pairs"),
        (False, [(1, None)], "None is not a valid position"),
        (False, [(1, {1})], "has no JSON form"),
        (True, [(1, 5), (2, 5)], "offset 5 after 5"),
        (True, [(1, 5), (2, 4)], "offset 4 after 5"),
        (True, [(1, "5")], "an integer from 0 to"),
    ],
)
@pytest.mark.asyncio
async def test_what_cannot_be_sent_is_named(stable, items, reason):
    """Invalid items, positions and offset orders fail the partition with the reason."""

    @source(stable_offsets=stable, bounded=True)
    async def odd(resume):
        for item in items:
            yield item

    async with Sidecar(odd) as sidecar:
        await sidecar.grant()
        await sidecar.open()
        _, last = await sidecar.until_closed()
    assert reason in last.failure.reason


@pytest.mark.asyncio
@pytest.mark.parametrize("stable", [False, True])
async def test_a_value_without_a_payload_form_is_named_and_the_source_goes_on(stable, caplog):
    """Each unencodable value is reported with its position and field, but logged once."""
    values = [1, {"id": 7, "t": float("nan")}, 2, None, "\ud800", {"at": object}]

    @source(stable_offsets=stable, bounded=True)
    async def rows(resume):
        for number, value in enumerate(values):
            yield value, number

    async with Sidecar(rows) as sidecar:
        await sidecar.open()
        await sidecar.grant()
        batches, last = await sidecar.until_closed()
    assert last.HasField("finished")
    assert payloads(batches) == [b"1", b"2"]
    named = [one for batch in batches for one in batch.oversize]
    assert [(one.before, one.reason, one.detail) for one in named] == [
        (1, "t: nan is not a JSON value", "{'id': 7, 't': nan}"),
        (2, "None cannot be a record's value", "None"),
        (2, "'\\ud800' contains an unpaired surrogate", "'\\ud800'"),
        (2, "at: a type is not a JSON value", "{'at': <class 'object'>}"),
    ]
    assert [rows.positions.decode(one.position) for one in named] == (
        [2, 4, 5, 6] if stable else [1, 3, 4, 5]
    )
    assert caplog.text.count("is dead-lettered") == 1


@pytest.mark.asyncio
async def test_an_unbounded_source_that_returns_is_asked_again_later(monkeypatch):
    """An unbounded source that returns is polled again from after its last record."""
    monkeypatch.setattr("conveyor_sdk._runtime.sources.partition_stream.REOPEN_AFTER_S", 0.01)
    table = ["a", "b"]
    polls = []

    @source(stable_offsets=True)
    async def polled(resume):
        polls.append(resume)
        for offset in range(resume or 0, len(table)):
            yield table[offset], offset

    async with Sidecar(polled) as sidecar:
        await sidecar.grant()
        await sidecar.open()
        assert payloads([(await sidecar.answer()).batch]) == [b"a", b"b"]
        while len(polls) < 3:
            await asyncio.sleep(0.01)
        table.append("c")
        assert payloads([(await sidecar.answer()).batch]) == [b"c"]
        await sidecar.revoke()
        assert (await sidecar.answer()).revoked.position == (3).to_bytes(8, "big")
    assert polls[:3] == [None, 2, 2]


@pytest.mark.parametrize("stable", [False, True])
@pytest.mark.asyncio
async def test_records_above_the_limit_become_named_tombstones(stable):
    """An oversized record is replaced by its size, digest and position; others are sent."""
    big = b"x" * (4 * 2**20)

    @source(bounded=True, stable_offsets=stable)
    async def mixed(resume):
        for n, value in enumerate([b"a", big, b"b", big]):
            yield value, n

    async with Sidecar(mixed) as sidecar:
        await sidecar.grant()
        await sidecar.open()
        batches, last = await sidecar.until_closed()
    assert last.HasField("finished")
    assert payloads(batches) == [b"a", b"b"]
    named, places, before = [], [], 0
    for batch in batches:  # Fast digests yield a single batch.
        named += batch.oversize
        places += [before + o.before for o in batch.oversize]
        before += len(batch.records)
    assert places == [1, 2]
    assert [o.sha256 for o in named] == [hashlib.sha256(big).digest()] * 2
    assert all(o.size > len(big) for o in named)
    positions = [mixed.positions.decode(o.position) for o in named]
    assert positions == ([2, 4] if stable else [1, 3])
    assert [o.offset for o in named] == ([1, 3] if stable else [0, 0])


@pytest.mark.asyncio
async def test_batches_stay_within_the_bytes_of_a_message():
    """Large records go in batches that a plain gRPC server accepts."""

    @source(bounded=True)
    async def large(resume):
        for n, size in enumerate([200_000, 4_000_000, 4_000_000, 10]):
            yield Record(bytes(size), type="big"), n

    async with Sidecar(large) as sidecar:
        await sidecar.grant()
        await sidecar.open()
        batches, _ = await sidecar.until_closed()
    assert [len(p) for p in payloads(batches)] == [200_000, 4_000_000, 4_000_000, 10]
    assert all(batch.ByteSize() < 4 * 2**20 for batch in batches)
    assert batches[0].records[0].type == "big"


@pytest.mark.asyncio
async def test_ended_positions_are_told():
    """The `ended` callback, plain or async, receives the latest acknowledged position."""
    told = asyncio.Queue(10)

    def make(name):
        async def queue(resume):
            yield 1, "m-1"

        return source(name=name, bounded=True)(queue)

    plain, awaited = make("plain"), make("awaited")

    @plain.ended
    def acknowledge(position):
        loop.call_soon_threadsafe(told.put_nowait, position)
        if position == "m-0":
            raise OSError("queue is down")

    @awaited.ended
    async def acknowledge_both(partition, position):
        await told.put((partition, position))

    loop = asyncio.get_running_loop()
    for origin, names in ((plain, ["m-0", "m-1"]), (awaited, ["m-1"])):
        async with Sidecar(origin) as sidecar:
            for name in names:
                ended = source_pb2.Ended(partition="0", position=OpaquePositions().encode(name))
                await sidecar.requests.put(source_pb2.ReadRequest(ended=ended))
                expected = name if origin is plain else ("0", name)
                assert await asyncio.wait_for(told.get(), 10) == expected


@pytest.mark.asyncio
async def test_config_reaches_the_generator():
    """ctx carries what the manifest gave for the stage."""

    @source(bounded=True)
    async def configured(resume, ctx):
        yield ctx.config["path"], 1

    async with Sidecar(configured, config={"path": "here"}) as sidecar:
        await sidecar.grant()
        await sidecar.open()
        batches, _ = await sidecar.until_closed()
    assert payloads(batches) == [b"here"]


@pytest.mark.asyncio
async def test_a_broken_connection_ends_the_stream():
    """A write that fails ends the stream with its error and closes the generators."""
    closed = asyncio.Event()

    @source
    async def endless(resume):
        try:
            while True:
                yield 1, 1
                await asyncio.sleep(0)
        finally:
            closed.set()

    sidecar = Sidecar(endless)
    await sidecar.__aenter__()
    sidecar.refuse_writes = True
    await sidecar.grant()
    await sidecar.open()
    with pytest.raises(ExceptionGroup) as caught:
        await asyncio.wait_for(sidecar.serving, 10)
    assert caught.group_contains(ConnectionError)
    assert closed.is_set()


class MuteError(Exception):
    """An exception whose `__str__` raises."""

    def __str__(self):
        raise KeyError("text")


@pytest.mark.asyncio
@pytest.mark.parametrize("error", [None, GeneratorExit(), MuteError()])
async def test_a_source_that_loses_its_connection_says_so(error):
    """Yielded records are sent before the failure that makes the sidecar reopen the source."""

    @source
    async def rows(resume):
        yield 1, 1
        if error is not None:
            raise error
        waiting = asyncio.get_running_loop().create_future()
        waiting.cancel()  # Client libraries do this on a lost connection.
        await waiting

    async with Sidecar(rows) as sidecar:
        await sidecar.open()
        await sidecar.grant()
        batches, last = await sidecar.until_closed()
    assert payloads(batches) == [b"1"]
    assert last.failure.kind == record_pb2.FAILURE_KIND_RETRY
    assert last.failure.reason.startswith(("CancelledError", "GeneratorExit", "MuteError"))


@pytest.mark.asyncio
@pytest.mark.parametrize("error", [StopIteration(), asyncio.CancelledError(), SystemExit(1)])
async def test_a_function_for_ended_that_fails_is_called_again(error, caplog):
    """After any exception, the `ended` callback is still called with the next position."""
    told = []

    @source
    async def rows(resume):
        yield 1, 1

    @rows.ended
    def ended(position):
        told.append(position)
        if position == 1:
            raise error

    async with Sidecar(rows) as sidecar:
        await sidecar.ended(rows, 1)
        while "the ended callback failed" not in caplog.text:
            await asyncio.sleep(0.001)
        await sidecar.ended(rows, 2)
        while len(told) < 2:
            await asyncio.sleep(0.001)
    assert told == [1, 2]


@pytest.mark.asyncio
@pytest.mark.usefixtures("no_pauses")
async def test_what_a_source_has_yielded_is_sent_when_its_process_stops():
    """On shutdown the generator is closed, and its last records are sent given credit."""
    waiting, closed = asyncio.Event(), asyncio.Event()

    @source(name="taken")
    async def taken(resume):
        try:
            for number in range(3):
                yield number, number
            waiting.set()
            await asyncio.Event().wait()
        finally:
            closed.set()

    async with Sidecar(taken) as sidecar:
        await sidecar.open()
        await sidecar.grant(records=1)
        assert payloads([(await sidecar.answer()).batch]) == [b"0"]
        await waiting.wait()
        leaving = asyncio.create_task(sidecar._stream.leave())
        await closed.wait()
        assert not leaving.done()
        await sidecar.grant()
        assert payloads([(await sidecar.answer()).batch]) == [b"1", b"2"]
        await asyncio.wait_for(leaving, 10)
        await sidecar.open("0")
        await sidecar.settled()
        assert sidecar.answers.empty()


@pytest.mark.asyncio
@pytest.mark.usefixtures("no_pauses")
async def test_a_queue_hears_of_all_that_it_gave_before_its_process_stops():
    """Shutdown waits for acknowledgements, so that a queue does not redeliver its records."""
    heard = []
    queue = counter(5)
    queue.bounded = False
    queue.ended(heard.append)
    async with Sidecar(queue) as sidecar:
        await sidecar.open()
        await sidecar.grant()
        assert len((await sidecar.answer()).batch.records) == 5
        leaving = asyncio.create_task(sidecar._stream.leave())
        for position in (2, 4):
            await sidecar.settled()
            assert not leaving.done()
            await sidecar.ended(queue, position)
        await asyncio.wait_for(leaving, 10)
    assert heard == [3, 5]


@pytest.mark.asyncio
async def test_an_old_time_out_does_not_hide_a_lost_connection():
    """A cancellation left over from a library's timeout does not mask a later failure."""

    @source
    async def polled(resume):
        asyncio.current_task().cancel()
        try:
            await asyncio.sleep(10)
        except asyncio.CancelledError:
            yield 1, 1  # Continue after the timeout.
        waiting = asyncio.get_running_loop().create_future()
        waiting.cancel()
        await waiting

    async with Sidecar(polled) as sidecar:
        await sidecar.open()
        await sidecar.grant()
        batches, last = await sidecar.until_closed()
    assert payloads(batches) == [b"1"]
    assert last.failure.reason.startswith("CancelledError: an awaited operation was cancelled")
