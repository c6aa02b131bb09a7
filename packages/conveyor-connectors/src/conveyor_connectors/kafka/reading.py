"""Reads a topic for the `kafka` source."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from datetime import UTC, datetime
from operator import methodcaller
from typing import TYPE_CHECKING, TypeVar

import msgspec

from conveyor_connectors.kafka.decoding import Decoder
from conveyor_connectors.kafka.group import Group
from conveyor_connectors.kafka.registry import Registry
from conveyor_connectors.shared.column_types import HEADER
from conveyor_connectors.shared.http.bodies import record_of
from conveyor_connectors.stage import Stage
from conveyor_sdk import (
    Advance,
    Backlog,
    Busy,
    CodecError,
    Context,
    Record,
    Source,
    Unreadable,
    source,
)
from conveyor_sdk.readers.kafka.client import Client
from conveyor_sdk.readers.kafka.records import EPOCH, MILLISECOND, RecordMaker
from conveyor_sdk.readers.kafka.topic import KafkaTopic

if TYPE_CHECKING:
    from confluent_kafka import Message

T = TypeVar("T")
_assign = object.__setattr__


@dataclass(frozen=True, slots=True)
class Reading:
    """What to read, and how. The fields are those of the `kafka` source."""

    topic: str
    format: str
    key_format: str
    start: str | datetime
    watch: bool
    skips_tombstones: bool
    group: str
    event_time: str | None = None


class TopicReader:
    """The service of one source stage."""

    def __init__(
        self, reading: Reading, client: Client, registry: Registry | None, stage: Stage
    ) -> None:
        self._reading, self._client, self._stage = reading, client, stage
        self._topic = KafkaTopic(client, reading.topic)
        self._group = Group(client, reading.topic, reading.group)
        self._values, self._keys = (
            None if kind == "raw" else Decoder(kind, registry)
            for kind in (reading.format, reading.key_format)
        )
        self._maker = RecordMaker()
        self._described = 0
        stage.resources.callback(client.close)
        stage.resources.push_async_callback(self._group.aclose)

    def service(self) -> Source:
        """Return the source."""

        async def partitions() -> list[str]:
            names = await self._topic.partitions()
            self._described = len(names)
            return names

        partitions.offsets_have_gaps = True  # type: ignore[attr-defined]  # see `Source`
        declare = source(
            name=self._stage.service,
            partitions=partitions,
            bounded=not self._reading.watch,
            stable_offsets=True,
        )
        service = declare(self._read)
        service.ended(self._ended)
        return service

    async def _ended(self, partition: str, position: int, ctx: Context) -> None:
        self._group.mark = self._mark(ctx)
        self._group.commit(int(partition), int(position))

    def _mark(self, ctx: Context) -> str:
        return f"conveyor {self._stage.storage} {ctx.incarnation}"

    async def _read(
        self, partition: str, resume: int | None, ctx: Context
    ) -> AsyncIterator[object]:
        is_bounded, skips = not self._reading.watch, self._reading.skips_tombstones
        if is_bounded and len(await self._topic.partitions()) > self._described:
            # A missing topic is described with one partition. The others must be read, too.
            raise Busy(f"listing the partitions of {self._reading.topic}", after=1)
        if resume is None and not ctx.seeks:
            self._group.mark = self._mark(ctx)
            resume = await self._start(int(partition))
        polls = self._topic.polls(partition, resume, until_end=is_bounded)
        with self._group.reading(int(partition)):
            async with aclosing(polls):
                async for messages, log, following, backlog in polls:
                    await self._load_schemas(messages)
                    kept = (
                        [one for one in messages if one.value() is not None] if skips else messages
                    )
                    # Only the first offset names its log, because plain integers are faster.
                    for message in kept[:1]:
                        yield self._item(message), log.offset(message.offset() or 0)
                    for message in kept[1:]:
                        yield self._item(message), message.offset()
                    yield Advance(log.offset(following))
                    yield Backlog(backlog)

    async def _start(self, partition: int) -> int | None:
        """Return the offset for a partition without a position, or None for its oldest message."""
        start, topic = self._reading.start, self._reading.topic
        if start == "latest":
            doing = f"start: latest stores its offsets in the group {self._reading.group}"
            return await self._asked(lambda: self._group.first_end(partition), doing)
        if not isinstance(start, datetime):
            return None
        if start > datetime.now(UTC):
            raise Busy(f"start is in the future; waiting until {start.isoformat()}", after=5)
        milliseconds = (start - EPOCH) // MILLISECOND
        doing = f"looking up the start time in {topic}"
        return await self._asked(
            lambda: self._client.offset_at(topic, partition, milliseconds), doing
        )

    async def _asked(self, request: Callable[[], T], doing: str) -> T:
        try:
            return await asyncio.to_thread(request)
        except self._client.library.KafkaException as error:
            raise Busy(f"{self._client.busy(error.args[0])} ({doing})", after=1) from error

    async def _load_schemas(self, messages: Sequence[Message]) -> None:
        for decoder, part in ((self._values, "value"), (self._keys, "key")):
            if decoder is not None and decoder.uses_schemas:
                for prefix in decoder.missing(map(methodcaller(part), messages)):
                    await asyncio.to_thread(decoder.load, prefix)

    def _item(self, message: Message) -> Record[bytes] | Unreadable:
        record, part, columns = self._maker.record(message), "key", ""
        key, value = record.key, record.value
        try:
            if self._keys is not None and key:
                key = _as_key(self._keys.decode(key)[0])
            part = "value"
            if self._values is not None and (value or message.value() is not None):
                value, columns = self._values.decode(value)
                if self._reading.event_time:
                    _assign(record, "event_time", _time_in(value, self._reading.event_time))
        except ValueError as error:
            place = f"{self._reading.topic}, partition {message.partition()}"
            return Unreadable(
                record, f"the {part} at offset {message.offset()} of {place}, {error}"
            )
        # The record is not shared yet, and building another would cost as much as decoding.
        if key is not record.key:
            _assign(record, "key", key)
        if value is not record.value:
            _assign(record, "value", value)
        if columns:
            record.headers[HEADER] = columns  # type: ignore[index]
        return record


def _time_in(value: bytes, field: str) -> datetime | None:
    try:
        return record_of(value.lstrip(), None, field).event_time
    except CodecError as error:
        raise ValueError(f"is invalid: {error}") from None


def _as_key(text: bytes) -> bytes:
    """Return a key as tables encode it: JSON, without quotes if it is a string."""
    return msgspec.json.decode(text, type=str).encode() if text[:1] == b'"' else text
