"""The `mqtt` source."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.mqtt.settings import SourceSettings
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Source


class MqttSource(SourceSettings, Connector):
    """Subscribes to MQTT topics, with QoS 1 and a persistent session.

    Each message becomes a record whose key is the topic, and whose headers are the user properties.
    The source acknowledges a message once its record is written, filtered or dead-lettered. The
    broker queues messages while the source is slow or disconnected, and drops those beyond its
    limit without notice.
    """

    connector_type = ConnectorType("mqtt", "source", requires=("paho",), extra="mqtt")
    guarantee = "at least once, within the broker's queue limit"
    example = "url: mqtt://mosquitto:1883\ntopics: [sensors/+/temperature]"

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.mqtt.reading import Subscriber  # noqa: PLC0415
        from conveyor_connectors.shared.queues.consuming import consuming_source  # noqa: PLC0415

        stage.policy.check_connect(self.address.host, self.address.port)
        return consuming_source(stage, lambda _: Subscriber(self, stage))

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login and the topics, with a client ID that does not evict the stage."""
        from conveyor_connectors.mqtt.connection import MqttConnection  # noqa: PLC0415

        return asyncio.run(MqttConnection(self, stage).findings(self.topics))
