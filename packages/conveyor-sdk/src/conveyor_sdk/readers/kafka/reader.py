"""A Kafka consumer that reads partitions of one topic on behalf of an event loop.

librdkafka's calls block, so a dedicated thread owns the consumer. The loop queues commands (open,
pause, resume or close a partition), which the thread runs between polls. A partition is paused when
its buffer is full, and the thread waits while the loop is busy, so memory use is bounded for any
message size.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections import deque
from collections.abc import AsyncGenerator, Iterable, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, NamedTuple

from conveyor_sdk.errors import Busy
from conveyor_sdk.readers.kafka.client import Client
from conveyor_sdk.readers.kafka.positions import InvalidPositionError, LogIdentity, recreated

if TYPE_CHECKING:
    from confluent_kafka import Consumer, KafkaError, Message, TopicPartition

COUNT_MAX, BYTES_MAX = 5_000, 16 * 1024 * 1024
"""The buffer limits per partition. A full partition is paused until its buffer is half empty."""
AT_ONCE = 1_000
WAIT_S = 0.1
"""How long the thread polls for a message before it checks for commands."""
CHECK_S, IDLE_CHECK_S = 1.0, 10.0
"""How often the topic's ID is checked, with and without messages. librdkafka itself continues at
its old offset in a recreated topic, and waits silently for a cluster that it cannot reach.
"""
_INVALID_POSITION = ("_AUTO_OFFSET_RESET", "OFFSET_OUT_OF_RANGE", "_LOG_TRUNCATION")
SETTINGS = {
    "isolation.level": "read_committed",
    "queued.min.messages": 10_000,
    "fetch.queue.backoff.ms": 20,  # The default is one second, each time the queue is full.
    "queued.max.messages.kbytes": 16 * 1024,
    "topic.metadata.refresh.interval.ms": 60_000,
}


class Found(NamedTuple):
    """The result of a poll. It has no messages if the partition ends in an aborted transaction."""

    messages: Sequence[Message]
    following: int
    """The offset after everything that was read."""
    size: int
    epoch: int | None
    """The leader epoch at `following`, if a gap precedes it and the epoch is known."""


class _Partition:
    """A partition that is being read.

    Attributes:
        number: The partition number.
        offset: The offset to start at, or None for the oldest message.
        identity: The identity of the log at `offset`.
        following: The offset after everything that was read.
        end: The partition's end, as of the last fetch.
    """

    def __init__(self, number: int, offset: int | None, identity: LogIdentity) -> None:
        self.number = number
        self.identity = identity
        self.offset = offset
        self.following = offset or 0
        self.found: deque[Found] = deque()
        self.end = 0
        self.held_back = False
        self.error: Exception | None = None
        self.changed = asyncio.Event()

    def wait_more(self, share: float) -> bool:
        """Return whether the buffer is filled beyond the fraction `share` of its limits."""
        count = sum(len(one.messages) for one in self.found)
        return count > COUNT_MAX * share or sum(one.size for one in self.found) > BYTES_MAX * share


class KafkaReader:
    """Reads a topic's partitions in a thread that runs while any of them is open.

    Args:
        client: The cluster's client.
        topic: The topic name.
        loop: The event loop on which everything except the thread runs.
    """

    def __init__(self, client: Client, topic: str, loop: asyncio.AbstractEventLoop) -> None:
        self._client = client
        self._topic = topic
        self._loop = loop
        self._partitions: dict[int, _Partition] = {}
        self._wishes: deque[tuple[str, _Partition]] = deque()
        """Commands for the thread: `open`, `hold` (pause), `go` (resume) or `close` a partition."""
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None

    def serves(self, loop: asyncio.AbstractEventLoop) -> bool:
        """Return whether this reader belongs to `loop`."""
        return self._loop is loop

    def end(self, number: int) -> int:
        """Return the end of a partition that is being read, as of the last fetch."""
        return self._partitions[number].end

    async def read(
        self, number: int, offset: int | None, identity: LogIdentity
    ) -> AsyncGenerator[Found, None]:
        """Yield a partition's messages as they arrive.

        Raises:
            InvalidPositionError: The offset is out of range, or the log was truncated below it.
            Reject: The topic was recreated.
            Busy: Kafka is unavailable or denies access, or this process is already reading the
                partition.
        """
        if number in self._partitions:
            raise Busy(f"partition {number} of {self._topic} is already being read", after=1)
        partition = self._partitions[number] = _Partition(number, offset, identity)
        self._wish("open", partition)
        try:
            while True:
                await partition.changed.wait()
                partition.changed.clear()
                while partition.found:
                    yield partition.found.popleft()
                    if partition.held_back and not partition.wait_more(0.5):
                        partition.held_back = False
                        self._wish("go", partition)
                if partition.error is not None:
                    raise partition.error
        finally:
            del self._partitions[number]
            self._wish("close", partition)

    def _wish(self, word: str, partition: _Partition) -> None:
        with self._lock:
            self._wishes.append((word, partition))
            if self._thread is None:
                self._thread = threading.Thread(
                    target=self._run, name=f"kafka {self._topic}", daemon=True
                )
                self._thread.start()

    def _run(self) -> None:
        """Poll until no partition is open. This is the thread's main function."""
        assigned: dict[int, _Partition] = {}
        consumer: Consumer | None = None
        try:
            consumer = self._client.consumer(SETTINGS, {})
            checked_at = time.monotonic()
            while not self._has_ended(assigned):
                self._grant(consumer, assigned)
                if found := consumer.consume(1, WAIT_S):
                    found += consumer.consume(AT_ONCE, 0)
                if time.monotonic() - checked_at >= (CHECK_S if found else IDLE_CHECK_S):
                    self._check_topic(assigned)
                    checked_at = time.monotonic()
                if found:
                    self._hand_over(consumer, found, assigned)
        except self._client.library.KafkaException as fault:
            self._give_up(assigned, self._client.busy(fault.args[0]))
        except Exception as fault:  # Readers must not be left waiting for a dead thread.
            self._give_up(assigned, fault)
        finally:
            if consumer is not None:
                consumer.close()

    def _check_topic(self, assigned: dict[int, _Partition]) -> None:
        """Raise if the topic is not the one that the partitions were opened in."""
        found = self._client.describe(self._topic)
        if not found.partitions:
            raise Busy(f"Kafka has no topic {self._topic}", after=1)
        for partition in assigned.values():
            if failure := recreated(self._topic, partition.identity.topic_id, found.id):
                raise failure

    def _has_ended(self, assigned: dict[int, _Partition]) -> bool:
        """Return whether the thread should exit. The next command then starts a new one."""
        with self._lock:
            if self._wishes or assigned:
                return False
            self._thread = None
            return True

    def _grant(self, consumer: Consumer, assigned: dict[int, _Partition]) -> None:
        """Run queued commands, ignoring those for partitions of an earlier consumer."""
        library = self._client.library
        while self._wishes:
            word, partition = self._wishes.popleft()
            number, offset = partition.number, partition.offset
            place = library.TopicPartition(
                self._topic, number, library.OFFSET_BEGINNING if offset is None else offset
            )
            if word == "open":
                assigned[number] = partition
                if (epoch := partition.identity.epoch) is not None:  # detects a truncated log
                    place = library.TopicPartition(self._topic, number, offset, leader_epoch=epoch)
                consumer.incremental_assign([place])
            elif assigned.get(number) is not partition:
                continue
            elif word == "close":
                del assigned[number]
                consumer.resume([place])  # a pause would outlast the assignment
                consumer.incremental_unassign([place])
            elif word == "hold":
                consumer.pause([place])
            else:
                consumer.resume([place])

    def _hand_over(
        self, consumer: Consumer, found: Sequence[Message], assigned: dict[int, _Partition]
    ) -> None:
        """Pass messages to the loop, and wait until it has buffered them."""
        library, taken, parts = self._client.library, threading.Event(), []
        for number, messages in groupby(found, lambda message: message.partition()):
            if number in assigned:
                place = library.TopicPartition(self._topic, number)
                (position,) = consumer.position([place])
                assigned[number].end = consumer.get_watermark_offsets(place, cached=True)[1]
                parts.append((assigned[number], [*messages], position))
            elif number is None or number < 0:  # errors of the whole topic or consumer
                for error in (message.error() for message in messages):
                    if error is not None and self._client.stops_consumer(error):
                        raise library.KafkaException(error)

        def take() -> None:
            for part in parts:
                self._take(*part)
            taken.set()

        self._loop.call_soon_threadsafe(take)
        while not taken.wait(1):
            if self._loop.is_closed():
                raise RuntimeError("the event loop is closed")

    def _give_up(self, assigned: dict[int, _Partition], error: Exception) -> None:
        """Fail this thread's partitions, so that their readers restart with a new thread."""
        with self._lock:
            self._thread = None
            failed = [*assigned.values(), *(one for word, one in self._wishes if word == "open")]
            self._wishes.clear()

        def tell() -> None:
            for partition in failed:
                partition.error = error
                partition.changed.set()

        with contextlib.suppress(RuntimeError):  # If the loop is closed, no reader is waiting.
            self._loop.call_soon_threadsafe(tell)

    def _take(
        self, partition: _Partition, messages: Iterable[Message], position: TopicPartition
    ) -> None:
        """Queue messages for a partition's reader. `position` is the consumer's, after them."""
        whole, size, before = [], 0, partition.following
        is_at_end = False
        for message in messages:
            if partition.error is not None:
                break
            error, offset = message.error(), message.offset() or 0
            if error is None:
                if offset >= partition.following:  # librdkafka may repeat some after a pause
                    whole.append(message)
                    size += len(message.value() or b"")
                    partition.following = offset + 1
            elif error.code() in self._client.codes("_PARTITION_EOF"):
                partition.following, is_at_end = max(offset, partition.following), True
            else:
                self._fail(partition, error)
        if partition.following > before or (is_at_end and not partition.found):
            epoch = position.leader_epoch if position.offset == partition.following else None
            partition.found.append(Found(whole, partition.following, size, epoch))
        partition.changed.set()
        if not partition.held_back and partition.wait_more(1):
            partition.held_back = True
            self._wish("hold", partition)

    def _fail(self, partition: _Partition, error: KafkaError) -> None:
        if error.code() in self._client.codes(*_INVALID_POSITION):
            partition.error = InvalidPositionError(error.str(), partition.identity.topic_id)
        elif self._client.stops_consumer(error):
            place = f"{self._topic}, partition {partition.number}"
            partition.error = Busy(f"Kafka: {place}: {error.str()}", after=1)
