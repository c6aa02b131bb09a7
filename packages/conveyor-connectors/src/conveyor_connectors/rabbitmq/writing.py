"""Publishes persistent, mandatory messages to RabbitMQ, and waits for their confirmations."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

import pika
from pika.exceptions import ShortStringTooLong
from pika.spec import Basic

from conveyor_connectors.rabbitmq.connection import RabbitConnection
from conveyor_connectors.rabbitmq.settings import METADATA_PREFIX, NAME_BYTES_MAX, SinkSettings
from conveyor_connectors.shared.queues.connections import Publisher
from conveyor_connectors.shared.queues.payloads import outgoing
from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy, Record, Reject

_TOO_LARGE = re.compile(r"is larger than (?:configured )?max size (\d+)")
_FRAME_OVERHEAD = 20
_RESERVED = frozenset({"CC", "BCC", "x-death", "x-delivery-count"})
"""Headers that the broker interprets, and that must not be strings."""


@dataclass(slots=True)
class _Sent:
    id: str
    is_confirmed: bool = False
    failure: Exception | None = None


class ExchangePublisher(RabbitConnection, Publisher):
    """The connection of a `rabbitmq` sink."""

    def __init__(self, settings: SinkSettings, stage: Stage) -> None:
        super().__init__(settings, stage)
        self._settings, self._routing_key = settings, settings.template()
        self._unconfirmed: dict[int, _Sent] = {}
        self._tag = 0
        self._alarm = ""

    async def publish(
        self, records: Sequence[Record[bytes]], record_ids: Sequence[bytes]
    ) -> dict[int, Exception]:
        """Return the records that the broker has not stored in a queue."""
        await self._confirmations()
        batch = [_Sent(record_id.hex()) for record_id in record_ids]
        for record, sent in zip(records, batch, strict=True):
            try:
                self._send(record, sent)
            except Reject as error:
                sent.failure = error
        try:
            await self._confirmations()
        except Busy as busy:
            # The broker reveals its size limit only by closing the channel.
            limit = _TOO_LARGE.search(busy.reason)
            for record, sent in zip(records, batch, strict=True):
                if limit and len(record.value) > int(limit[1]):
                    sent.failure = Reject(
                        f"the record has {len(record.value)} bytes, but max_message_size of "
                        f"{self.broker} is {limit[1]}"
                    )
                elif not sent.is_confirmed:
                    sent.failure = sent.failure or busy
        return {index: sent.failure for index, sent in enumerate(batch) if sent.failure}

    async def _open(self) -> None:
        await super()._open()
        self._connection.add_on_connection_blocked_callback(self._on_alarm)
        self._connection.add_on_connection_unblocked_callback(self._on_alarm)
        self._channel.add_on_return_callback(self._on_return)
        await self._call(self._channel.confirm_delivery, self._on_confirmation)

    async def _confirmations(self) -> None:
        await self.until(lambda: self._alarm or (not self._unconfirmed and self._channel.is_open))
        if self._alarm:
            raise Busy(f"{self.broker} blocks publishers: {self._alarm}; clear the resource alarm")

    def _send(self, record: Record[bytes], sent: _Sent) -> None:
        body = outgoing(record.value, self._settings.format)
        key = self._settings.queue or self._routing_key.render(body)
        properties = self._properties(record, sent.id)
        try:
            size = sum(map(len, properties.encode())) + _FRAME_OVERHEAD
            if size > (limit := self._connection.params.frame_max):
                raise Reject(
                    f"the headers have {size} bytes, but the broker's frame_max is {limit}"
                )
            self._channel.basic_publish(
                self._settings.exchange, key, body, properties, mandatory=True
            )
        except ShortStringTooLong:
            raise Reject(
                f"the routing key, a property or a header's name exceeds {NAME_BYTES_MAX} bytes"
            ) from None
        self._tag += 1
        self._unconfirmed[self._tag] = sent

    def _properties(self, record: Record[bytes], message_id: str) -> pika.BasicProperties:
        headers: dict[Any, Any] = {
            name: value
            for name, value in record.headers.items()
            if name not in _RESERVED and not name.startswith(METADATA_PREFIX)
        }
        seconds = int(record.event_time.timestamp()) if record.event_time else 0
        is_json = self._settings.format == "json"

        def given(name: str) -> str | None:
            return record.headers.get(METADATA_PREFIX + name)

        return pika.BasicProperties(
            content_type="application/json" if is_json else given("content-type"),
            content_encoding=None if is_json else given("content-encoding"),
            correlation_id=given("correlation-id"),
            reply_to=given("reply-to"),
            delivery_mode=pika.DeliveryMode.Persistent,
            headers=headers or None,
            message_id=message_id,
            timestamp=seconds if seconds > 0 else None,
            type=record.type or None,
        )

    def _on_confirmation(self, frame: Any) -> None:
        method, last = frame.method, frame.method.delivery_tag
        tags = takewhile(lambda tag: tag <= last, self._unconfirmed) if method.multiple else [last]
        for sent in [self._unconfirmed.pop(tag) for tag in list(tags)]:
            sent.is_confirmed = True
            if isinstance(method, Basic.Nack):
                sent.failure = Busy(
                    f"{self.broker} did not accept a message; check whether a queue is at its "
                    "length limit or unavailable"
                )
        self.changed.set()

    def _on_return(self, _: object, method: Any, properties: Any, __: bytes) -> None:
        """The broker returns an unroutable message, and then confirms it like any other."""
        problem = (
            f"exchange {method.exchange} has no binding for {method.routing_key!r}; bind a queue"
            if method.exchange
            else f"queue {method.routing_key} does not exist; create it"
        )
        outcome = Busy if self._settings.unroutable == "wait" else Reject
        for sent in self._unconfirmed.values():
            if sent.id == properties.message_id:
                sent.failure = outcome(f"{self.broker}: {problem}")

    def _on_alarm(self, _: object, frame: Any) -> None:
        self._alarm = getattr(frame.method, "reason", "")
        self.changed.set()
