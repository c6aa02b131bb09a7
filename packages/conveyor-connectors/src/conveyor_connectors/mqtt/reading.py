"""Subscribes to MQTT topics in a persistent session, with manual acknowledgements."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from hashlib import blake2b

from paho.mqtt.client import MQTTMessage
from paho.mqtt.matcher import MQTTMatcher
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from conveyor_connectors.mqtt.connection import MqttConnection
from conveyor_connectors.mqtt.settings import METADATA_PREFIX, SourceSettings, unshared
from conveyor_connectors.shared.queues.consuming import Consumer, checked
from conveyor_connectors.stage import Stage
from conveyor_sdk import Record, Unreadable

_TOPIC, _RETAINED = f"{METADATA_PREFIX}topic", f"{METADATA_PREFIX}retained"
_log = logging.getLogger(__name__)


def default_client_id(stage: Stage) -> str:
    """Return an ID that every broker accepts. It finds the session, so it must never change."""
    return f"conveyor{blake2b(stage.storage.encode(), digest_size=7).hexdigest()}"


class Subscriber(MqttConnection, Consumer[MQTTMessage]):
    """The connection of an `mqtt` source."""

    _is_persistent = True

    def __init__(self, settings: SourceSettings, stage: Stage) -> None:
        super().__init__(settings, stage, settings.client_id or default_client_id(stage))
        self._settings = settings
        self._warnings: set[str] = set()
        self._filters = MQTTMatcher()  # type: ignore[no-untyped-call]
        for topic in settings.topics:
            self._filters[unshared(topic)] = True

    def value_of(self, message: MQTTMessage) -> Record[bytes] | Unreadable | None:
        """Return the record of a message, or None if the config does not ask for it."""
        settings, payload = self._settings, bytes(message.payload)
        try:
            topic = message.topic
        except UnicodeDecodeError as error:
            return Unreadable(payload, f"the topic {error.object[:80]!r} is not UTF-8")
        if not any(self._filters.iter_match(topic)):  # type: ignore[no-untyped-call]
            self._warn("skipping messages of earlier subscriptions, such as one on %s", topic)
            return None
        if not message.qos:
            self._warn("%s is published with QoS 0, which a failure can lose; use QoS 1", topic)
        headers = dict(getattr(message.properties, "UserProperty", ()))
        headers[_TOPIC] = topic
        if message.retain:
            if not settings.retained:
                return None
            headers[_RETAINED] = "true"
        record = Record(payload, topic, headers=headers)
        return checked(record, settings.format, settings.oversize, f"a message on {topic}")

    async def _open(self) -> None:
        await super()._open()
        if self.is_resumed and not self._has_session:
            self._warn(
                "the broker has no session for client %s, so messages published since the last "
                "connection are lost; check the broker's persistence and sessionExpiry",
                self._client_id,
            )
        await self._subscribe(self._settings.topics, retained=self._settings.retained)

    def _connect_properties(self) -> Properties:
        properties = Properties(PacketTypes.CONNECT)  # type: ignore[no-untyped-call]
        properties.SessionExpiryInterval = self._settings.session_expiry_ms // 1000
        properties.ReceiveMaximum = self._settings.prefetch
        return properties

    def _on_message(self, _: object, __: object, message: MQTTMessage) -> None:
        self._packets += 1
        self.receive(message)

    def _is_full(self) -> bool:
        """The receive maximum limits neither QoS 0 nor MQTT 3.1.1."""
        return len(self.held) > self._settings.prefetch and bool(self._granted)

    async def _acknowledge(self, messages: Sequence[MQTTMessage]) -> None:
        for message in messages:
            self._client.ack(message.mid, message.qos)
        self._flush()

    def _warn(self, text: str, detail: str) -> None:
        """Log each kind of warning once per connection."""
        if text not in self._warnings:
            self._warnings.add(text)
            _log.warning("stage %s, %s: %s", self._stage.id, self.broker, text % detail)
