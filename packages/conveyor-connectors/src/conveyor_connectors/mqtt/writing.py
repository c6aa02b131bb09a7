"""Publishes MQTT messages with QoS 1, within the limits that the broker announces."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from conveyor_connectors.mqtt.connection import MqttConnection
from conveyor_connectors.mqtt.settings import METADATA_PREFIX, SinkSettings, check_string
from conveyor_connectors.shared.queues.connections import Publisher
from conveyor_connectors.shared.queues.payloads import outgoing
from conveyor_connectors.stage import Stage
from conveyor_sdk import Busy, Record, Reject

_IN_FLIGHT = 100
"""The window if the broker announces none."""
_PACKET_OVERHEAD = 9
_BAD_MESSAGE = ("Topic name invalid", "Payload format invalid")


class TopicPublisher(MqttConnection, Publisher):
    """The connection of an `mqtt` sink."""

    def __init__(self, settings: SinkSettings, stage: Stage) -> None:
        super().__init__(settings, stage, settings.client_id)
        self._settings, self._topic = settings, settings.template()
        self._in_flight: dict[int, tuple[int, str]] = {}
        """The index and topic of each unconfirmed message, by packet ID."""
        self._outcomes: dict[int, Exception | None] = {}

    async def publish(
        self, records: Sequence[Record[bytes]], record_ids: Sequence[bytes]
    ) -> dict[int, Exception]:
        """Return the records that the broker has not accepted."""
        await self.until(lambda: not self._in_flight)  # Those of a cancelled call.
        window = getattr(self._limits, "ReceiveMaximum", _IN_FLIGHT)
        outcomes = self._outcomes = {}
        try:
            for index, record in enumerate(records):
                await self.until(lambda: len(self._in_flight) < window)
                try:
                    self._send(index, record)
                except Reject as error:
                    outcomes[index] = error
                except ValueError as error:
                    outcomes[index] = Reject(f"the topic or a header is invalid: {error}")
            await self.until(lambda: not self._in_flight)
        except Busy as busy:
            hinted = Busy(f"{busy.reason}. If a message was too large, set maxPayloadSize")
            outcomes = dict.fromkeys(range(len(records)), hinted) | outcomes
        return {index: error for index, error in outcomes.items() if error}

    async def _open(self) -> None:
        await super()._open()
        self._client.on_publish = self._on_publish

    def _send(self, index: int, record: Record[bytes]) -> None:
        payload = outgoing(record.value, self._settings.format)
        if (limit := self._settings.max_payload_size) and len(payload) > limit:
            raise Reject(f"the record has {len(payload)} bytes, but maxPayloadSize is {limit}")
        topic = check_string(self._topic.render(payload))
        properties = self._properties(record) if self._is_v5 else None
        if limit := getattr(self._limits, "MaximumPacketSize", 0):
            size = len(payload) + len(topic.encode()) + _PACKET_OVERHEAD
            size += len(properties.pack()) if properties else 1  # type: ignore[no-untyped-call]
            if size > limit:
                raise Reject(f"the message has {size} bytes, but {self.broker} allows {limit}")
        sent = self._client.publish(topic, payload, 1, self._settings.retain, properties)
        self._in_flight[sent.mid] = index, topic
        if self._client.want_write():
            self._flush()

    def _properties(self, record: Record[bytes]) -> Properties | None:
        pairs = [
            (check_string(name), check_string(value))
            for name, value in record.headers.items()
            if not name.startswith(METADATA_PREFIX)
        ]
        if not pairs:
            return None
        properties = Properties(PacketTypes.PUBLISH)  # type: ignore[no-untyped-call]
        properties.UserProperty = pairs
        return properties

    def _on_publish(self, _: object, __: object, packet_id: int, code: Any, *rest: object) -> None:
        index, topic = self._in_flight.pop(packet_id)
        self._outcomes[index] = None
        if code.is_failure:
            problem = f"{self.broker} rejects a message on {topic}: {code}"
            self._outcomes[index] = (
                Reject(problem)
                if str(code) in _BAD_MESSAGE
                else Busy(f"{problem}; check the user's ACL and the broker's quotas")
            )
        self.changed.set()
