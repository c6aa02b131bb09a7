"""A source for a broker that redelivers whatever a connection has not acknowledged.

A position is a connection's ID and the number of a message on it. Positions of other connections
acknowledge nothing. A connection outlives its generator for a while, so that a pause, a broken
stream or a shutdown does not duplicate the records in flight.
"""

from __future__ import annotations

import asyncio
import secrets
from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Generic, TypeVar

from conveyor_connectors.shared.queues.connections import Connection
from conveyor_connectors.shared.queues.payloads import incoming
from conveyor_connectors.stage import Stage
from conveyor_sdk import Advance, Backlog, Busy, Context, Record, Reject, Source, Unreadable, source
from conveyor_sdk.record import PAYLOAD_BYTES_MAX

M = TypeVar("M")

FORMAT = 1
LINGER_S = 20.0
BODY_BYTES_MAX = PAYLOAD_BYTES_MAX - (192 << 10)
"""Leaves room for the key and the headers."""
_EXCERPT_BYTES = 64 << 10


class Consumer(Connection, Generic[M]):
    """The connection of a source. It numbers its messages from 1.

    Attributes:
        id: Identifies the connection in positions.
        held: The unacknowledged messages by number. The subclass bounds them.
        acknowledged: The number of the last acknowledged message.
        emitted: The number of the last message that the source has yielded.
        backlog: The number of messages that wait in the broker, until the source has reported it.
        is_resumed: Whether the stage has read messages before.
        is_reusable: Whether the next generator may continue on this connection.
        interruption: Why no more messages arrive, although acknowledgements may still succeed.
        lingers_forever: Whether the connection waits for acknowledgements without a timeout.
    """

    lingers_forever = False

    def __init__(self, broker: str) -> None:
        super().__init__(broker)
        self.id = secrets.token_hex(8)
        self.held: dict[int, M] = {}
        self.acknowledged = self.emitted = 0
        self.backlog: int | None = None
        self.is_resumed, self.is_reusable = False, True
        self.interruption: Busy | None = None

    def receive(self, message: M) -> None:
        """Hold a message until it is acknowledged."""
        self.held[self.acknowledged + len(self.held) + 1] = message
        self.changed.set()

    async def acknowledge(self, last: int) -> None:
        """Acknowledge all messages up to a number."""
        if last > self.acknowledged and not self.failure:
            messages = [self.held.pop(number) for number in range(self.acknowledged + 1, last + 1)]
            self.acknowledged = last
            await self._acknowledge(messages)
            self.changed.set()

    def request(self) -> None:
        """Ask for more messages, if the broker does not push them."""

    def position(self, number: int) -> object:
        """Return the position of a message."""
        return [FORMAT, self.id, number]

    def number_at(self, position: object) -> int:
        """Return the number in a position, or 0 if it belongs to another connection."""
        match position:
            case None:
                return 0
            case [version, str(connection), int(number)] if version == FORMAT:
                return number if connection == self.id else 0
        raise Reject(f"cannot resume at {position!r}; use `conveyor seek --to start`")

    @abstractmethod
    def value_of(self, message: M) -> Record[bytes] | Unreadable | None:
        """Return what the source emits for a message, or None to skip it."""

    @abstractmethod
    async def _acknowledge(self, messages: Sequence[M]) -> None: ...


def checked(
    record: Record[bytes], kind: str, oversize: str, place: str
) -> Record[bytes] | Unreadable:
    """Like `incoming`, but also apply the setting `oversize`, since a seek cannot skip a message.

    Raises:
        Busy: The message is too large, and must stay in the broker.
    """
    if len(record.value) <= BODY_BYTES_MAX:
        return incoming(record, kind, place)
    problem = f"{place} has {len(record.value)} bytes, but the limit is {BODY_BYTES_MAX}"
    if oversize == "stop":
        raise Busy(
            f"{problem}. It stays in the broker; to discard it and keep its start as a dead "
            "letter, set oversize: truncate",
            after=LINGER_S / 4,
        )
    excerpt = replace(record, value=record.value[:_EXCERPT_BYTES])
    return Unreadable(excerpt, f"{problem}; only its first {_EXCERPT_BYTES} bytes are kept")


class _Partition:
    """Shares one connection among the successive generators of a partition."""

    def __init__(self, new_consumer: Callable[[Context], Consumer[Any]]) -> None:
        self.consumer: Consumer[Any] | None = None
        self._new_consumer = new_consumer
        self._connecting = asyncio.Lock()
        self._readers = 0
        self._lingering: asyncio.Task[None] | None = None

    async def acquire(self, ctx: Context, *, is_resumed: bool) -> Consumer[Any]:
        async with self._connecting:
            if self._lingering is not None:
                self._lingering.cancel()
            if self.consumer is None or self.consumer.failure or not self.consumer.is_reusable:
                await self.close()
                self.consumer = self._new_consumer(ctx)
                self.consumer.is_resumed = is_resumed
                await self.consumer.open()
            self._readers += 1
            return self.consumer

    def release(self) -> None:
        self._readers -= 1
        if not self._readers and not self._connecting.locked() and self.consumer is not None:
            self._lingering = asyncio.create_task(self._linger(self.consumer))

    async def close(self) -> None:
        if self._lingering is not None:
            self._lingering.cancel()
        consumer, self.consumer = self.consumer, None
        if consumer is not None:
            await consumer.close()

    async def _linger(self, consumer: Consumer[Any]) -> None:
        with suppress(Busy, TimeoutError):
            async with asyncio.timeout(None if consumer.lingers_forever else LINGER_S):
                await consumer.until(
                    lambda: consumer.acknowledged >= consumer.emitted, may_idle=True
                )
        await consumer.close()


def consuming_source(
    stage: Stage, new_consumer: Callable[[Context], Consumer[Any]], consumers: int = 1
) -> Source:
    """Return a source with a partition for each consumer. The first reports the backlog."""
    partitions = {str(number): _Partition(new_consumer) for number in range(consumers)}

    @stage.resources.push_async_callback
    async def close() -> None:
        await asyncio.gather(*(one.close() for one in partitions.values()))

    @source(name=stage.service, partitions=partitions, acknowledge_early=True)
    async def consume(partition: str, resume: object, ctx: Context) -> AsyncIterator[object]:
        consumer = await partitions[partition].acquire(ctx, is_resumed=resume is not None)

        def following() -> int:
            return max(last, consumer.acknowledged) + 1

        def has_news() -> bool:
            is_interrupted = consumer.interruption is not None
            return following() in consumer.held or consumer.backlog is not None or is_interrupted

        try:
            last = consumer.number_at(resume)
            while not consumer.failure:
                if consumer.backlog is not None:
                    backlog, consumer.backlog = consumer.backlog, None
                    yield Backlog(backlog if partition == "0" else 0)
                elif (number := following()) in consumer.held:
                    # Counted first, so that the connection stays open if `value_of` raises:
                    # a broker may drop a message that it has redelivered too often.
                    consumer.emitted = last = number
                    value = consumer.value_of(consumer.held[number])
                    position = consumer.position(number)
                    yield Advance(position) if value is None else (value, position)
                elif consumer.interruption is not None:
                    raise consumer.interruption
                else:
                    consumer.request()
                    await consumer.until(has_news, may_idle=True)
            raise Busy(consumer.failure)
        finally:
            partitions[partition].release()

    @consume.ended
    async def acknowledge(partition: str, position: object) -> None:
        if (consumer := partitions[partition].consumer) is not None:
            await consumer.acknowledge(consumer.number_at(position))

    return consume
