"""`KafkaTopic`, which reads a Kafka topic from a source."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from itertools import groupby
from operator import methodcaller
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from conveyor_sdk.errors import Busy
from conveyor_sdk.positions.log_offsets import Log, LogOffset, Progress, sought_time
from conveyor_sdk.readers.kafka.client import Client, Settings
from conveyor_sdk.readers.kafka.positions import (
    InvalidPositionError,
    LogIdentity,
    diagnose,
    recreated,
)
from conveyor_sdk.readers.kafka.reader import KafkaReader
from conveyor_sdk.readers.kafka.records import RecordMaker
from conveyor_sdk.record import Record

if TYPE_CHECKING:
    from confluent_kafka import Message

T = TypeVar("T")


class Poll(NamedTuple):
    """Consecutive messages of a partition. It has none if it only reports a gap or the end.

    Attributes:
        messages: The client's messages.
        log: The log of their offsets, or of `following` if there are none.
        following: The next offset to read.
        backlog: The number of offsets from there to the partition's end.
    """

    messages: Sequence[Message]
    log: Log
    following: int
    backlog: int


class KafkaTopic:
    """Reads the partitions of a Kafka topic, for use in a source.

    ```python
    topic = KafkaTopic("localhost:9092", "orders")


    @source(partitions=topic.partitions, stable_offsets=True)
    async def orders(partition, resume):
        async for record, offset in topic.records(partition, resume):
            yield record, offset
    ```

    Offsets are Kafka's own, so a redelivered record can be deduplicated. Conveyor stores each
    partition's position, with the topic ID and the leader epoch, and uses no consumer group. All
    partitions that one process reads share one consumer.

    Args:
        servers: Bootstrap servers, as `host:port,host:port`.
        name: The topic name.
        config: Additional librdkafka properties, such as `security.protocol` and `sasl.username`.

    Raises:
        DefinitionError: The extra `kafka` is not installed, or a property is invalid.
    """

    def __init__(self, servers: str | Client, name: str, *, config: Settings | None = None) -> None:
        self._client = Client.of("KafkaTopic", servers, config)
        self._name = name
        self._partitions = 0
        self._maker = RecordMaker()
        self._reader: KafkaReader | None = None

    async def partitions(self) -> list[str]:
        """Return the partition numbers as strings, for `@source(partitions=...)`.

        A topic that does not exist yet is reported with partition 0, so that reading it reports the
        missing topic.

        Raises:
            Busy: Kafka is unavailable, and no earlier result is known.
        """
        try:
            found = await self._asked(self._client.partitions)
        except Busy:
            if not self._partitions:
                raise
        else:
            self._partitions = max(found, self._partitions, 1)
        return [str(number) for number in range(self._partitions)]

    partitions.offsets_have_gaps = True  # type: ignore[attr-defined]  # see `Source`

    async def records(
        self, partition: str, resume: int | None = None, *, until_end: bool = False
    ) -> AsyncGenerator[tuple[Record[bytes], int], None]:
        """Yield each committed message as a record, with its offset.

        The record has the message's key, headers and timestamp. A tombstone has an empty value and
        the header `conveyor-tombstone`. Pass `resume` and the offsets on unchanged, because they
        carry the topic ID and the leader epoch.

        Args:
            partition: A name returned by `partitions`.
            resume: The source's `resume` argument. If None, reading starts at the oldest message.
            until_end: Stop at the current end of the partition instead of waiting for more
                messages.

        Raises:
            Reject: Unread messages were deleted, or the topic was truncated or recreated.
            Busy: The topic does not exist, or Kafka is unavailable or denies access.
        """
        log = resume.log if isinstance(resume, LogOffset) else Log(b"")
        following = None if resume is None else int(resume)
        make_record = self._maker.record
        async with aclosing(self.polls(partition, resume, until_end=until_end)) as polls:
            async for poll in polls:
                if poll.messages:
                    log, following = poll.log, poll.following
                    for message in poll.messages:
                        yield make_record(message), log.offset(message.offset() or 0)
                elif following is not None and (following < poll.following or not log.identity):
                    log.report_gap(following, Progress(poll.following, poll.log.identity))
                    following, log.identity = poll.following, log.identity or poll.log.identity

    async def polls(
        self, partition: str, resume: int | None = None, *, until_end: bool = False
    ) -> AsyncGenerator[Poll, None]:
        """Like `records`, but yield the client's messages in the batches in which they arrive."""
        number = int(partition)
        stored = resume.log.identity if isinstance(resume, LogOffset) else b""
        identity = await self._checked(number, LogIdentity.decode(stored))
        following = None if resume is None else int(resume)
        if not following and (milliseconds := sought_time(stored)) is not None:
            following = await self._asked(self._client.offset_at, number, milliseconds)
        end = await self._asked(self._client.end, number) if until_end else None
        log, reader = Log(identity.encode()), self._reader_of_loop()
        if end is not None and (following or 0) == end:
            yield Poll((), log, end, 0)
            return
        epoch: object = object()  # The epoch of `log`, after its first message.
        try:
            async with aclosing(reader.read(number, following, identity)) as reading:
                async for found in reading:
                    last = reader.end(number) if end is None else end
                    for known, same in groupby(found.messages, methodcaller("leader_epoch")):
                        if known != epoch:
                            epoch, log = known, Log(LogIdentity(identity.topic_id, known).encode())
                        messages = list(same)
                        following = (messages[-1].offset() or 0) + 1
                        yield Poll(messages, log, following, max(last - following, 0))
                    if not found.messages or following != found.following:
                        following = found.following
                        after_gap = Log(LogIdentity(identity.topic_id, found.epoch).encode())
                        yield Poll((), after_gap, following, max(last - following, 0))
                    if end is not None and found.following >= end:
                        return
        except InvalidPositionError as error:
            raise await self._asked(diagnose, self._client, number, following, error) from error

    async def _checked(self, number: int, stored: LogIdentity) -> LogIdentity:
        """Check that a partition exists in the topic of a position; return its current identity."""
        found = await self._asked(self._client.describe)
        if failure := recreated(self._name, stored.topic_id, found.id):
            raise failure
        if number >= found.partitions:  # the consumer would wait for it forever
            missing = f"partition {number} of" if found.partitions else "topic"
            raise Busy(f"Kafka has no {missing} {self._name}", after=1)
        return LogIdentity(found.id, stored.epoch)

    def _reader_of_loop(self) -> KafkaReader:
        loop = asyncio.get_running_loop()
        if self._reader is None or not self._reader.serves(loop):
            self._reader = KafkaReader(self._client, self._name, loop)
        return self._reader

    async def _asked(self, request: Callable[..., T], *about: object) -> T:
        """Run a blocking request about the topic.

        Raises:
            Busy: Kafka is unavailable or denies it.
        """
        try:
            return await asyncio.to_thread(request, self._name, *about)
        except self._client.library.KafkaException as error:
            raise self._client.busy(error.args[0]) from error
