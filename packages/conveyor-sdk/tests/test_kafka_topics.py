"""Topics of Kafka as sources."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterator
from datetime import UTC, datetime

import pytest
from confluent_kafka import Producer
from harness.kafka import kafka, make_topic

from conveyor_sdk import Busy, Record, Reject, sink, source
from conveyor_sdk.kafka_reader import COUNT_MAX
from conveyor_sdk.kafka_topics import KafkaTopic
from conveyor_sdk.testing import run_pipeline

pytestmark = pytest.mark.processes

AT = datetime(2026, 12, 1, 8, tzinfo=UTC)


@pytest.fixture(scope="module")
def broker() -> Iterator[str]:
    """A broker; returns its address."""
    with kafka() as servers:
        yield servers


def produce(servers: str, topic: str, numbers: range, partition: int = 0) -> None:
    """Write numbers into a partition."""
    producer = Producer({"bootstrap.servers": servers})
    for number in numbers:
        producer.produce(
            topic,
            b"%d" % number,
            key=b"k",
            partition=partition,
            headers=[("raw", b"\xff"), ("none", None)],
            timestamp=int(AT.timestamp() * 1000),
        )
    assert not producer.flush(10)


def test_a_source_reads_all_partitions(broker: str) -> None:
    """With key, headers and time."""
    make_topic(broker, "orders", 3)
    for partition in range(3):
        produce(broker, "orders", range(partition * 10, partition * 10 + 10), partition)
    topic = KafkaTopic(broker, "orders")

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


@pytest.mark.asyncio
async def test_reading_goes_on_where_it_was_and_waits_for_more(broker: str) -> None:
    """Also after more messages than are kept for somebody who does not take them."""
    make_topic(broker, "growing")
    total = COUNT_MAX * 3
    produce(broker, "growing", range(total))
    topic = KafkaTopic(broker, "growing")
    records = topic.records("0", 5)
    assert (await anext(records))[1] == 5
    await asyncio.sleep(0.5)  # until it is held back
    offsets = [(await anext(records))[1] for _ in range(6, total)]
    assert offsets == [*range(6, total)]
    later = asyncio.create_task(anext(records))
    await asyncio.sleep(0.2)
    assert not later.done()
    await asyncio.to_thread(produce, broker, "growing", range(1))
    record, offset = await asyncio.wait_for(later, 10)
    assert (record.value, offset) == (b"0", total)
    with pytest.raises(Busy, match="is read already"):
        await anext(topic.records("0"))
    await records.aclose()
    async for _, offset in topic.records("0", total, until_end=True):
        assert offset == total


@pytest.mark.asyncio
async def test_the_end_is_behind_what_is_not_decided_yet(broker: str) -> None:
    """A bounded source waits for an open transaction of others, and reads what follows it."""
    make_topic(broker, "undecided")
    produce(broker, "undecided", range(3))
    other = Producer({"bootstrap.servers": broker, "transactional.id": "other"})
    other.init_transactions(10)
    other.begin_transaction()
    other.produce("undecided", b"x")
    assert not other.flush(10)
    produce(broker, "undecided", range(3, 6))

    async def read() -> list[bytes]:
        records = KafkaTopic(broker, "undecided").records("0", until_end=True)
        return [record.value async for record, _ in records]

    reading = asyncio.create_task(read())
    await asyncio.sleep(0.7)
    assert not reading.done()
    await asyncio.to_thread(other.abort_transaction, 10)
    assert await asyncio.wait_for(reading, 10) == [b"%d" % number for number in range(6)]


@pytest.mark.asyncio
async def test_a_partition_that_is_opened_anew_gets_nothing_of_before(broker: str) -> None:
    """As when a source is told to read from elsewhere."""
    make_topic(broker, "sought")
    produce(broker, "sought", range(3_000))
    topic = KafkaTopic(broker, "sought")
    for start in (2_000, 5, 1_000, 0):
        records = topic.records("0", start)
        assert [(await anext(records))[1] for _ in range(50)] == [*range(start, start + 50)]
        await records.aclose()


@pytest.mark.asyncio
async def test_what_cannot_be_read_is_said(broker: str) -> None:
    """Messages that Kafka has deleted are not passed over in silence."""
    make_topic(broker, "short")
    with pytest.raises(Reject, match="deleted messages of short, partition 0"):
        await anext(KafkaTopic(broker, "short").records("0", 7))
    produce(broker, "short", range(3))
    narrow = KafkaTopic(broker, "short", config={"fetch.max.bytes": 500_000})
    with pytest.raises(Busy, match=r"fetch\.max\.bytes"):
        await anext(narrow.records("0"))
    nowhere = KafkaTopic(broker, "nowhere")
    assert await nowhere.partitions() == ["0"]
    with pytest.raises(Busy, match="Kafka has no topic nowhere"):
        await anext(nowhere.records("0"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("conveyor_sdk.kafka_client.WAIT_S", 0.2)
        with pytest.raises(Busy, match="Kafka: "):
            await KafkaTopic("127.0.0.1:9", "away").partitions()


def test_a_gap_where_reading_goes_on_is_nothing_strange(
    broker: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Kafka itself has an offset for the end of each transaction."""
    topic = KafkaTopic(broker, "orders")

    @source(partitions=topic.partitions, stable_offsets=True)
    async def orders(partition: str, resume: int | None) -> AsyncGenerator[tuple[bytes, int], None]:
        yield b"1", (resume or 0) + 1

    assert orders.offsets_have_gaps
    run_pipeline(
        orders, sink(name="none")(lambda value: None), resume=dict.fromkeys("012", 7), records=1
    )
    assert "it began with" not in caplog.text
