"""Consumes a RabbitMQ queue."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from conveyor_connectors.rabbitmq.connection import RabbitConnection
from conveyor_connectors.rabbitmq.settings import METADATA_PREFIX, PROPERTIES, SourceSettings
from conveyor_connectors.shared.queues.consuming import Consumer, checked
from conveyor_connectors.stage import Stage
from conveyor_sdk import Record, Reject, Unreadable

Delivery = tuple[Any, Any, bytes]
"""The method frame, properties and body of a message."""
BACKLOG_INTERVAL_S = 5.0
_ROUTING_KEY = f"{METADATA_PREFIX}routing-key"
_SECONDS_MAX = 10**11


class QueueConsumer(RabbitConnection, Consumer[Delivery]):
    """One consumer. The broker sends it at most `prefetch` unacknowledged messages."""

    def __init__(self, settings: SourceSettings, stage: Stage) -> None:
        super().__init__(settings, stage)
        self._settings = settings
        self._place = f"a message of queue {settings.queue}"

    def value_of(self, message: Delivery) -> Record[bytes] | Unreadable:
        """Return the record of a message.

        Raises:
            Reject: The queue is a stream, which would skip messages at every reconnection.
        """
        method, properties, body = message
        headers = {_text(name): _text(value) for name, value in (properties.headers or {}).items()}
        if "x-stream-offset" in headers:
            raise Reject(
                f"{self._place} comes from a stream, which does not redeliver unacknowledged "
                "messages; read a classic or quorum queue"
            )
        headers[_ROUTING_KEY] = _text(method.routing_key)
        for header, name in PROPERTIES.items():
            if value := getattr(properties, name):
                headers[header] = _text(value)
        kind = _text(properties.type or "")
        record = Record(body, method.routing_key, kind, headers, _moment(properties.timestamp))
        return checked(record, self._settings.format, self._settings.oversize, self._place)

    async def _open(self) -> None:
        await super()._open()
        channel, queue = self._channel, self._settings.queue
        channel.add_on_cancel_callback(
            lambda _: self.fail(f"queue {queue} was deleted or its node is down; check the queue")
        )
        await self._call(channel.basic_qos, prefetch_count=self._settings.prefetch)
        await self._call(channel.basic_consume, queue, lambda _, *message: self.receive(message))
        self._poll_backlog()

    async def _acknowledge(self, messages: Sequence[Delivery]) -> None:
        if self._channel.is_open:
            self._channel.basic_ack(messages[-1][0].delivery_tag, multiple=True)

    def _poll_backlog(self) -> None:
        if self._channel.is_open:
            self._channel.queue_declare(self._settings.queue, passive=True, callback=self._on_count)

    def _on_count(self, frame: Any) -> None:
        self.backlog = frame.method.message_count
        self.changed.set()
        asyncio.get_running_loop().call_later(BACKLOG_INTERVAL_S, self._poll_backlog)


def _moment(timestamp: int | None) -> datetime | None:
    """AMQP specifies seconds, but many publishers send milliseconds."""
    if timestamp:
        with suppress(ValueError, OverflowError, OSError):
            return datetime.fromtimestamp(
                timestamp / (1000 if timestamp > _SECONDS_MAX else 1), UTC
            )
    return None


def _text(value: object) -> str:
    plain = value if isinstance(value, str) else _plain(value)
    return plain if isinstance(plain, str) else json.dumps(plain, ensure_ascii=False)


def _plain(value: object) -> object:
    """Convert a value of an AMQP table to one that JSON can represent."""
    match value:
        case bytes():
            return value.decode(errors="backslashreplace")
        case dict():
            return {_text(name): _plain(item) for name, item in value.items()}
        case list():
            return list(map(_plain, value))
        case datetime():
            return value.isoformat()
        case None | int() | float():
            return value
    return str(value)
