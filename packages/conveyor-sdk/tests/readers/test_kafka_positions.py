"""A Kafka source's positions: they identify the topic, and move over transaction markers."""

import asyncio
from contextlib import aclosing

import pytest
from harness.servers.kafka_clients import (
    delete_records,
    delete_topic,
    make_topic,
    offsets,
    open_transaction,
    produce,
    unique,
    wait_for,
)

from conveyor_sdk import Busy, Reject
from conveyor_sdk.kafka_topics import KafkaTopic
from conveyor_sdk.positions.log_offsets import Log
from conveyor_sdk.readers.kafka import reader as kafka_reader
from conveyor_sdk.readers.kafka.positions import LogIdentity


async def read(kafka, name, resume=None):
    """Return the offsets up to the current end."""
    records = KafkaTopic(kafka.servers, name).records("0", resume, until_end=True)
    return [offset async for _, offset in records]


def recreate(kafka, name, messages):
    delete_topic(kafka.servers, name)
    make_topic(kafka.servers, name)
    produce(kafka.servers, name, range(messages))


@pytest.mark.parametrize("identity", [LogIdentity("a-_", 0), LogIdentity("", 7), LogIdentity("a")])
def test_an_identity_is_read_as_it_was_stored(identity):
    assert LogIdentity.decode(identity.encode()) == identity
    assert LogIdentity.decode(b"kafka:abc:3") == ("abc", 3)
    assert LogIdentity.decode(b"\xff") == LogIdentity.decode(b"") == ("", None)


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("messages", [2, 5, 8])
async def test_a_position_is_rejected_in_a_recreated_topic(kafka, messages):
    name = make_topic(kafka.servers, unique("recreated"))
    produce(kafka.servers, name, range(5))
    log = (await read(kafka, name))[-1].log
    assert await read(kafka, name, log.offset(3)) == [3, 4]
    recreate(kafka, name, messages)
    with pytest.raises(Reject, match=f"topic {name} was recreated.*seek PIPELINE --to start"):
        await read(kafka, name, log.offset(5))
    assert await read(kafka, name) == [*range(messages)]


@pytest.mark.long
@pytest.mark.asyncio
async def test_a_topic_that_is_recreated_while_it_is_read_stops_its_reader(kafka, monkeypatch):
    """The reader may first report that the topic is missing; a sidecar then reopens it."""
    monkeypatch.setattr(kafka_reader, "CHECK_S", 0)
    monkeypatch.setattr(kafka_reader, "IDLE_CHECK_S", 1)
    name = make_topic(kafka.servers, unique("recreated"))
    produce(kafka.servers, name, range(1))
    async with aclosing(KafkaTopic(kafka.servers, name).records("0")) as records:
        await anext(records)
        recreate(kafka, name, 8)
        with pytest.raises((Reject, Busy), match=r"was recreated|no topic|Unknown topic"):
            await asyncio.wait_for(anext(records), 30)


@pytest.mark.asyncio
async def test_a_plain_offset_of_an_earlier_release_resumes_and_gains_an_identity(kafka):
    name = make_topic(kafka.servers, unique("earlier"))
    produce(kafka.servers, name, range(3))
    (offset,) = await read(kafka, name, 2)
    identity = LogIdentity.decode(offset.log.identity)
    assert (offset, len(identity.topic_id), identity.epoch) == (2, 22, 0)


@pytest.mark.long
@pytest.mark.asyncio
async def test_the_position_moves_over_markers_and_aborted_messages(kafka):
    """Skipping markers keeps the position in range when retention deletes them."""
    name = make_topic(kafka.servers, unique("idle"))
    open_transaction(kafka.servers, name, b"kept").commit_transaction()
    wait_for(lambda: offsets(kafka.servers, name) == (0, 2), "the commit marker")
    open_transaction(kafka.servers, name, b"aborted").abort_transaction()

    wait_for(lambda: offsets(kafka.servers, name) == (0, 4), "the markers")
    log, gaps = Log(b""), []
    log.on_gap = lambda start, end: gaps.append(end)
    assert await read(kafka, name, log.offset(1)) == []
    end = gaps[-1]
    assert (end.offset, LogIdentity.decode(end.identity).epoch) == (4, 0)
    delete_records(kafka.servers, name, 4)
    produce(kafka.servers, name, [b"next"])
    assert await read(kafka, name, Log(end.identity).offset(end.offset)) == [4]


@pytest.mark.asyncio
async def test_an_idle_partition_identifies_the_topic_of_a_plain_position(kafka):
    name = make_topic(kafka.servers, unique("idle"))
    produce(kafka.servers, name, range(3))
    log, gaps = Log(b""), asyncio.Queue()
    log.on_gap = lambda start, end: gaps.put_nowait((start, end))
    async with aclosing(KafkaTopic(kafka.servers, name).records("0", log.offset(3))) as records:
        reading = asyncio.create_task(anext(records))
        start, end = await asyncio.wait_for(gaps.get(), 60)
        produce(kafka.servers, name, [3])
        await reading
    assert (start, end.offset, len(LogIdentity.decode(end.identity).topic_id)) == (3, 3, 22)
