"""Kafka topics as sources."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import AsyncGenerator
from contextlib import aclosing
from datetime import UTC, datetime

import pytest
from harness.servers import kafka_clients
from harness.servers.kafka_clients import make_topic, open_transaction, unique

from conveyor_sdk import Busy, Record, Reject, sink, source
from conveyor_sdk.kafka_topics import KafkaTopic
from conveyor_sdk.readers.kafka.reader import COUNT_MAX, KafkaReader
from conveyor_sdk.testing import run_pipeline

AT = datetime.now(UTC).replace(microsecond=0)


@pytest.fixture
def broker(kafka) -> str:
    """The address of the shared broker."""
    return kafka.servers


def produce(servers: str, topic: str, numbers: range, partition: int = 0) -> None:
    """Write numbers into a partition."""
    headers = [("raw", b"\xff"), ("none", None)]
    fields = {"key": b"k", "headers": headers, "timestamp": int(AT.timestamp() * 1000)}
    kafka_clients.produce(servers, topic, numbers, partition=partition, **fields)


@pytest.mark.long
def test_a_source_reads_all_partitions(broker: str) -> None:
    """Records of all partitions arrive with their key, headers and event time."""
    name = make_topic(broker, unique("orders"), 3)
    for partition in range(3):
        produce(broker, name, range(partition * 10, partition * 10 + 10), partition)
    topic = KafkaTopic(broker, name)

    @source(partitions=topic.partitions, stable_offsets=True, bounded=True)
    async def orders(
        partition: str, resume: int | None
    ) -> AsyncGenerator[tuple[Record[bytes], int], None]:
        async for record, offset in topic.records(partition, resume, until_end=True):
            yield record, offset

    found: list[Record[int]] = []

    @sink
    def seen(record: Record[int]) -> None:
        found.append(record)

    assert not run_pipeline(orders, seen).dead_letters
    assert sorted(record.value for record in found) == [*range(30)]
    assert found[0] == Record(
        found[0].value, "k", headers={"raw": "\\xff", "none": ""}, event_time=AT
    )


@pytest.mark.long
@pytest.mark.asyncio
async def test_reading_goes_on_where_it_was_and_waits_for_more(broker: str) -> None:
    """Reading starts at the position and waits for new messages, also after backpressure."""
    name = make_topic(broker, unique("growing"))
    total = COUNT_MAX * 3
    produce(broker, name, range(total))
    topic = KafkaTopic(broker, name)
    records = topic.records("0", 5)
    assert (await anext(records))[1] == 5
    await asyncio.sleep(0.5)  # Let the reader's buffer fill up.
    offsets = [(await anext(records))[1] for _ in range(6, total)]
    assert offsets == [*range(6, total)]
    later = asyncio.create_task(anext(records))
    await asyncio.sleep(0.2)
    assert not later.done()
    await asyncio.to_thread(produce, broker, name, range(1))
    record, offset = await asyncio.wait_for(later, 10)
    assert (record.value, offset) == (b"0", total)
    with pytest.raises(Busy, match="is already being read"):
        await anext(topic.records("0"))
    await records.aclose()
    async for _, offset in topic.records("0", total, until_end=True):
        assert offset == total


@pytest.mark.asyncio
async def test_the_end_is_behind_what_is_not_decided_yet(broker: str) -> None:
    """A bounded source waits for another producer's open transaction and reads past it."""
    name = make_topic(broker, unique("undecided"))
    produce(broker, name, range(3))
    other = open_transaction(broker, name, b"x")
    produce(broker, name, range(3, 6))

    async def read() -> list[bytes]:
        records = KafkaTopic(broker, name).records("0", until_end=True)
        return [record.value async for record, _ in records]

    reading = asyncio.create_task(read())
    await asyncio.sleep(0.7)
    assert not reading.done()
    await asyncio.to_thread(other.abort_transaction, 10)
    assert await asyncio.wait_for(reading, 10) == [b"%d" % number for number in range(6)]


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_partition_that_is_opened_anew_gets_nothing_of_before(broker: str) -> None:
    """A reopened partition delivers no messages that were buffered before the seek."""
    name = make_topic(broker, unique("sought"))
    produce(broker, name, range(3_000))
    topic = KafkaTopic(broker, name)
    for start in (2_000, 5, 1_000, 0):
        records = topic.records("0", start)
        assert [(await anext(records))[1] for _ in range(50)] == [*range(start, start + 50)]
        await records.aclose()


@pytest.mark.asyncio
async def test_what_cannot_be_read_is_said(broker: str) -> None:
    """Deleted offsets, a missing topic and an unavailable broker raise specific errors."""
    name = make_topic(broker, unique("short"))
    produce(broker, name, range(3))
    with pytest.raises(Reject, match="ends at offset 3, before the position 7"):
        await anext(KafkaTopic(broker, name).records("0", 7))
    kafka_clients.delete_records(broker, name, 2)
    with pytest.raises(Reject, match=f"deleted offsets 1 to 1 of {name}, partition 0"):
        await anext(KafkaTopic(broker, name).records("0", 1))
    narrow = KafkaTopic(broker, name, config={"fetch.max.bytes": 500_000})
    with pytest.raises(Busy, match=r"fetch\.max\.bytes"):
        await anext(narrow.records("0"))
    nowhere = KafkaTopic(broker, "nowhere")
    assert await nowhere.partitions() == ["0"]
    with pytest.raises(Busy, match="Kafka has no topic nowhere"):
        await anext(nowhere.records("0"))
    with pytest.MonkeyPatch.context() as patch, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        patch.setattr("conveyor_sdk.readers.kafka.client.WAIT_S", 0.2)
        with pytest.raises(Busy, match="Kafka: "):
            await KafkaTopic(f"127.0.0.1:{closed.getsockname()[1]}", "away").partitions()


def test_a_gap_where_reading_goes_on_is_nothing_strange(
    broker: str, caplog: pytest.LogCaptureFixture
) -> None:
    """An offset gap on resume logs no warning, because transaction markers use offsets."""
    topic = KafkaTopic(broker, make_topic(broker, unique("gaps")))

    @source(partitions=topic.partitions, stable_offsets=True)
    async def orders(partition: str, resume: int | None) -> AsyncGenerator[tuple[bytes, int], None]:
        yield b"1", (resume or 0) + 1

    assert orders.offsets_have_gaps
    run_pipeline(
        orders, sink(name="none")(lambda value: None), resume=dict.fromkeys("012", 7), records=1
    )
    assert "but the first record has offset" not in caplog.text


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_partition_that_was_paused_delivers_after_it_is_reopened(broker, monkeypatch):
    """The consumer outlives the partition, because another partition is being read."""
    name = make_topic(broker, unique("paused"), 2)
    produce(broker, name, range(COUNT_MAX * 2))
    produce(broker, name, range(1), partition=1)
    paused, request = asyncio.Event(), KafkaReader._wish

    def watched(reader, word, partition):
        request(reader, word, partition)
        if word == "hold":
            paused.set()

    monkeypatch.setattr(KafkaReader, "_wish", watched)
    topic = KafkaTopic(broker, name)
    async with asyncio.timeout(30), aclosing(topic.records("1")) as other:
        await anext(other)
        async with aclosing(topic.records("0")) as records:
            await anext(records)
            await paused.wait()
        async with aclosing(topic.records("0", 3)) as records:
            assert [(await anext(records))[1] for _ in range(3)] == [3, 4, 5]


async def read_all(servers, name):
    records = KafkaTopic(servers, name).records("0", until_end=True)
    return [record async for record, _ in records]


@pytest.mark.asyncio
async def test_a_timestamp_that_is_no_date_does_not_block_its_partition(broker, caplog):
    """Some producers write microseconds. Kafka 4 accepts them only if the topic allows it."""
    config = {"message.timestamp.after.max.ms": str(2**63 - 1)}
    name = make_topic(broker, unique("microseconds"), config=config)
    microseconds = int(AT.timestamp()) * 1_000_000
    kafka_clients.produce(broker, name, [0, 1], timestamp=microseconds)
    produce(broker, name, range(2, 3))
    first, _, last = await read_all(broker, name)
    assert first == Record(b"0", headers={"conveyor-kafka-timestamp": str(microseconds)})
    assert (last.value, last.event_time) == (b"2", AT)
    assert caplog.text.count(f"has the timestamp {microseconds}") == 1


def produce_header_name(servers, topic, name):
    """Write "0" with a raw Produce request, because the client encodes header names."""
    record = b"\0\0\0\x01\x020\x02" + bytes([2 * len(name)]) + name + b"\x01"
    now = int(AT.timestamp() * 1000)
    checked = struct.pack(">hiqqqhiiB", 0, 0, now, now, -1, -1, -1, 1, 2 * len(record)) + record
    crc = 0xFFFFFFFF
    for byte in checked:  # CRC-32C
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    batch = struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, crc ^ 0xFFFFFFFF) + checked
    request = struct.pack(">hhihhhiih", 0, 3, 1, -1, -1, -1, 30_000, 1, len(topic))
    request += topic.encode() + struct.pack(">iii", 1, 0, len(batch)) + batch
    host, port = servers.split(":")
    with socket.create_connection((host, int(port)), 30) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        assert connection.recv(1_000)


@pytest.mark.asyncio
async def test_a_header_name_that_is_not_utf_8_does_not_block_its_partition(broker, caplog):
    name = make_topic(broker, unique("headers"))
    produce(broker, name, range(200))  # CPython specializes the calls of a hot loop
    produce_header_name(broker, name, b"\xff")
    produce(broker, name, range(1, 2))
    *_, first, second = await read_all(broker, name)
    assert (first.value, first.headers) == (b"0", {"conveyor-kafka-headers": "unreadable"})
    assert second.value == b"1"
    assert "is not UTF-8" in caplog.text


@pytest.mark.asyncio
async def test_a_tombstone_differs_from_an_empty_value(broker):
    name = make_topic(broker, unique("tombstones"))
    kafka_clients.produce(broker, name, [None, b""], key=b"k")
    found = [(one.value, one.headers) for one in await read_all(broker, name)]
    assert found == [(b"", {"conveyor-tombstone": "true"}), (b"", {})]
