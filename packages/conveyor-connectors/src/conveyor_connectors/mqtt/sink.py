"""The `mqtt` sink."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.mqtt.settings import SinkSettings
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Sink


class MqttSink(SinkSettings, Connector):
    """Publishes records to MQTT topics, with QoS 1.

    Headers become user properties. A record is written once the broker has acknowledged it. The
    broker discards a message that has no subscriber, unless it is retained.
    """

    connector_type = ConnectorType("mqtt", "sink", requires=("paho",), extra="mqtt")
    guarantee = "at least once"
    example = "url: mqtt://mosquitto:1883\ntopic: alerts/{device}"

    def build(self, stage: Stage) -> Sink:
        """Return the sink."""
        from conveyor_connectors.mqtt.writing import TopicPublisher  # noqa: PLC0415
        from conveyor_connectors.shared.queues.connections import publishing_sink  # noqa: PLC0415

        stage.policy.check_connect(self.address.host, self.address.port)
        return publishing_sink(stage, lambda: TopicPublisher(self, stage))

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login. Only a real message could test the ACL."""
        from conveyor_connectors.mqtt.connection import MqttConnection  # noqa: PLC0415

        findings = asyncio.run(MqttConnection(self, stage).findings())
        if self.protocol != "5":
            problem = "with MQTT 3.1.1 a broker may acknowledge a message that its ACL discards"
            findings.append(Finding("protocol", "warning", problem, "use MQTT 5 if possible"))
        return findings
