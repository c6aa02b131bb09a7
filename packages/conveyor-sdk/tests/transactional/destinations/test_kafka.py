"""A `read_committed` consumer sees each message of a Kafka sink exactly once."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from threading import Thread
from typing import Any

import pytest
from harness.servers.kafka_clients import committed, make_topic, open_transaction, unique

from conveyor_sdk import Busy, DefinitionError, Record, Reject, sink, transform
from conveyor_sdk.databases import KafkaDatabase, Messages
from conveyor_sdk.destinations.kafka import destination as module
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.testing import PIPELINE, run_pipeline, source_of
from conveyor_sdk.wire import sink_pb2

ORDERS = [{"city": "Köln", "sum": 3}, {"city": "Nice", "sum": 4}, {"city": "Köln", "sum": 5}]


@pytest.fixture
def broker(kafka) -> str:
    """The address of the shared broker."""
    return kafka.servers


@pytest.fixture
def topic(broker: str) -> str:
    """An empty topic of the test's own."""
    return make_topic(broker, unique("sales"))


def saving(servers: str, topic: str) -> Sink:
    """Return a new sink that writes its records unchanged, as another process would."""

    @sink(database=KafkaDatabase(servers, notes=f"notes-of-{topic}"))
    def save(batch: list[Any], db: Messages) -> None:
        for one in batch:
            db.write(one, topic)

    return save


def written(servers: str, topic: str) -> Sequence[bytes | None]:
    """Return the values of a topic."""
    return [message.value() for message in committed(servers, topic)]


@pytest.mark.long
def test_every_message_is_there_once(broker: str, topic: str) -> None:
    """Each message is written once despite duplicated batches and a restart."""
    for _ in range(2):
        run = run_pipeline(source_of(ORDERS), saving(broker, topic), duplicate=True)
        assert not run.dead_letters
    assert written(broker, topic) == [
        '{"city":"Köln","sum":3}'.encode(),
        b'{"city":"Nice","sum":4}',
        '{"city":"Köln","sum":5}'.encode(),
    ]


def test_a_message_has_what_its_record_has(broker: str, topic: str) -> None:
    """Messages keep the key, headers and event time, and an unsendable one fails alone."""
    at = datetime.now(UTC).replace(microsecond=0) - timedelta(hours=1)

    @sink(database=KafkaDatabase(broker, notes=f"notes-of-{topic}"))
    def save(number: int, db: Messages) -> None:
        if number == 1:
            db.write(Record("x", key="k", headers={"of": "ü"}, event_time=at), topic)
        elif number == 2:
            db.write(Record(None, key="k"), topic)
        elif number == 3:
            db.write("never", topic)
            raise Reject("not this one")
        elif number == 4:
            db.write(b"." * 2_000_000, topic)
        else:
            db.write(None, topic)

    run = run_pipeline(source_of(range(1, 6)), save, attempts=1)
    empty, large, refused = sorted(letter.reason for letter in run.dead_letters)
    assert empty == "None cannot be a record's value"
    assert large.startswith("a message of 2000000 bytes is too large for Kafka")
    assert refused == "not this one"
    first, gone = committed(broker, topic)
    assert (first.value(), first.key(), first.headers()) == (b"x", b"k", [("of", "ü".encode())])
    assert first.timestamp()[1] == at.timestamp() * 1000
    assert (gone.value(), gone.key()) == (None, b"k")


@pytest.mark.long
def test_a_message_that_kafka_refuses_is_given_up_alone(broker: str, topic: str) -> None:
    """A message that the broker rejects does not fail the others of its transaction."""

    database = KafkaDatabase(
        broker, notes=f"notes-of-{topic}", config={"message.max.bytes": 4_000_000}
    )

    @sink(database=database)
    def save(batch: list[int], db: Messages) -> None:
        for number in batch:
            db.write(b"%d" % number * (2_000_000 if number == 7 else 1), topic)

    run = run_pipeline(source_of(range(10)), save, attempts=1)
    assert [letter.reason for letter in run.dead_letters] == [
        f"ValueError: Kafka rejected a message to {topic}: Broker: Message size too large"
    ]
    assert sorted(written(broker, topic)) == [b"%d" % number for number in range(10) if number != 7]


class Killed(BaseException):
    """Simulates the death of the process at the point where it is raised."""


@pytest.mark.long
@pytest.mark.asyncio
@pytest.mark.parametrize("moment", ["before", "after"])
async def test_a_process_may_die_around_its_commit(
    broker: str,
    topic: str,
    call_of: Callable[..., bytes],
    monkeypatch: pytest.MonkeyPatch,
    moment: str,
) -> None:
    """A crash before the commit rolls back, and one after it is deduplicated."""
    await saving(broker, topic).answer(SinkRequest.parse(call_of([0, 1, 2])))
    commit = module.Writer.commit

    def dying(writer: module.Writer) -> None:
        if moment == "after":
            commit(writer)
        raise Killed

    with monkeypatch.context() as patch:
        patch.setattr(module.Writer, "commit", dying)
        answer = await saving(broker, topic).answer(SinkRequest.parse(call_of([3, 4, 5])))
        assert sink_pb2.SinkResponse.FromString(answer).failures
    for offsets in ([3, 4, 5], [6, 7]):
        answer = await saving(broker, topic).answer(SinkRequest.parse(call_of(offsets)))
        assert not sink_pb2.SinkResponse.FromString(answer).failures
    assert written(broker, topic) == [b"%d" % number for number in range(8)]


@pytest.mark.long
@pytest.mark.asyncio
async def test_who_was_held_up_writes_nothing_twice(
    broker: str,
    topic: str,
    call_of: Callable[..., bytes],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A process that stalls in its transaction does not repeat its successor's messages."""
    monkeypatch.setattr(module, "TURN_S", (0.2, 0.2))
    meanwhile: list[Callable[[], None]] = []

    @sink(database=KafkaDatabase(broker, notes=f"notes-of-{topic}"))
    def held_up(batch: list[int], db: Messages) -> None:
        for number in batch:
            db.write(number, topic)
        while meanwhile:
            thread = Thread(target=meanwhile.pop())
            thread.start()
            thread.join()

    other = saving(broker, topic)
    for numbers in ([0, 1], [2, 3]):
        request = SinkRequest.parse(call_of(numbers))
        meanwhile.append(partial(asyncio.run, other.answer(request)))
        for expected in ("has started writing for", "is also writing for"):
            refused = sink_pb2.SinkResponse.FromString(await held_up.answer(request))
            assert re.search(expected, refused.failures[0].reason)
        await asyncio.sleep(0.3)
        again = sink_pb2.SinkResponse.FromString(await held_up.answer(request))
        assert not again.failures
        await asyncio.sleep(0.3)
        other = saving(broker, topic)
    assert written(broker, topic) == [b"0", b"1", b"2", b"3"]


@pytest.mark.long
def test_the_notes_of_a_stage_are_found_behind_an_open_transaction(
    broker: str, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new sink waits out another stage's open transaction in the deduplication topic."""
    notes, save = f"notes-of-{topic}", saving(broker, topic)
    assert not run_pipeline(source_of(range(3)), save).dead_letters
    dead = open_transaction(broker, notes, b"1", key=b"other/stage 0")
    assert not run_pipeline(source_of(range(5)), save).dead_letters
    with monkeypatch.context() as patch:
        patch.setattr("conveyor_sdk.destinations.kafka.dedup.WAIT_S", 0.5)
        with pytest.raises(Busy, match="timed out reading"):
            KafkaDatabase(broker, notes=notes).written(f"{PIPELINE}/save")
    dead.abort_transaction(10)
    assert not run_pipeline(source_of(range(5)), saving(broker, topic)).dead_letters
    assert written(broker, topic) == [b"%d" % number for number in range(5)]


def test_notes_that_would_be_forgotten_are_refused(broker: str, topic: str) -> None:
    """A deduplication topic without compaction is rejected."""
    database = KafkaDatabase(broker, notes=topic)
    with pytest.raises(Busy, match=r"must have cleanup\.policy=compact"):
        database.written("default/p/save")


def test_what_cannot_work_is_said_at_once(broker: str) -> None:
    """Unknown properties and transforms are rejected; an unavailable broker raises Busy."""
    with pytest.raises(
        DefinitionError, match='KafkaDestination: No such configuration property: "a"'
    ):
        KafkaDatabase(broker, config={"a": "b"})
    with pytest.raises(DefinitionError, match="KafkaDestination can only be used by sinks"):

        @transform(database=KafkaDatabase(broker))
        def none(value: int, db: Messages) -> None: ...

    with pytest.MonkeyPatch.context() as patch, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        patch.setattr("conveyor_sdk.readers.kafka.client.WAIT_S", 0.2)
        with pytest.raises(Busy, match="Kafka: "):
            KafkaDatabase(f"127.0.0.1:{closed.getsockname()[1]}").written("default/p/save")
