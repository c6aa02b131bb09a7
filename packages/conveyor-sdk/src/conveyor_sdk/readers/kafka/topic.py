"""`KafkaTopic`, which reads a Kafka topic from a source."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import TypeVar

from conveyor_sdk.errors import Busy
from conveyor_sdk.positions.log_offsets import Log, LogOffset, Progress
from conveyor_sdk.readers.kafka.client import Client, Settings
from conveyor_sdk.readers.kafka.positions import (
    InvalidPositionError,
    LogIdentity,
    diagnose,
    recreated,
)
from conveyor_sdk.readers.kafka.reader import Found, KafkaReader
from conveyor_sdk.readers.kafka.records import RecordMaker
from conveyor_sdk.record import Record

T = TypeVar("T")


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

    def __init__(self, servers: str, name: str, *, config: Settings | None = None) -> None:
        self._client = Client("KafkaTopic", servers, config)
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
        number = int(partition)
        log = resume.log if isinstance(resume, LogOffset) else Log(b"")
        identity = await self._checked(number, LogIdentity.decode(log.identity))
        end = await self._asked(self._client.end, number) if until_end else None
        following = None if resume is None else int(resume)
        if (following or 0) == end:
            return
        epoch: object = object()  # The epoch of `log`, after its first message.
        make_record = self._maker.record
        try:
            async with aclosing(self._read(number, following, identity)) as reading:
                async for found in reading:
                    for message in found.messages:
                        if message.leader_epoch() != epoch:
                            epoch = known = message.leader_epoch()
                            log = Log(LogIdentity(identity.topic_id, known).encode())
                        offset = message.offset() or 0
                        following = offset + 1
                        yield make_record(message), log.offset(offset)
                    if following is not None and (following < found.following or not log.identity):
                        after_gap = LogIdentity(identity.topic_id, found.epoch).encode()
                        log.report_gap(following, Progress(found.following, after_gap))
                        following, log.identity = found.following, log.identity or after_gap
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

    def _read(
        self, number: int, offset: int | None, identity: LogIdentity
    ) -> AsyncGenerator[Found, None]:
        loop = asyncio.get_running_loop()
        if self._reader is None or not self._reader.serves(loop):
            self._reader = KafkaReader(self._client, self._name, loop)
        return self._reader.read(number, offset, identity)

    async def _asked(self, request: Callable[..., T], *about: object) -> T:
        """Run a blocking request about the topic.

        Raises:
            Busy: Kafka is unavailable or denies it.
        """
        try:
            return await asyncio.to_thread(request, self._name, *about)
        except self._client.library.KafkaException as error:
            raise self._client.busy(error.args[0]) from error
