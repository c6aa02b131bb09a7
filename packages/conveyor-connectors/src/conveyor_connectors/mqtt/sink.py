"""The `mqtt` sink."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

from pydantic import field_validator

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.fields import ByteCount, Flag, Mark
from conveyor_connectors.mqtt.settings import BrokerSettings, String
from conveyor_connectors.shared.queues.templates import Template
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Sink


class MqttSink(BrokerSettings, Connector):
    """Publishes records to MQTT topics, with QoS 1.

    Headers become user properties. A record is written once the broker has acknowledged it. The
    broker discards a message that has no subscriber, unless it is retained.
    """

    connector_type = ConnectorType("mqtt", "sink", requires=("paho",), extra="mqtt")
    guarantee = "at least once"
    example = "url: mqtt://mosquitto:1883\ntopic: alerts/{device}"

    topic: String
    """The topic. `{FIELD}` stands for a top-level field of the record."""
    retain: Flag = False
    """Whether the broker keeps the last message of each topic for future subscribers."""
    client_id: Annotated[String, Mark.ADVANCED] = ""
    """The client ID. The default is random. A stage with a fixed ID must run on one host only."""
    max_payload_size: Annotated[ByteCount | None, Mark.ADVANCED] = None
    """Larger records become dead letters. Set it if the broker has a limit that it does not
    announce, such as Mosquitto's `message_size_limit`.
    """

    @field_validator("topic")
    @classmethod
    def _check_topic(cls, topic: str) -> str:
        if not topic or {"+", "#"} & set(Template(topic, "").filled_with("")):
            raise ValueError("expected a topic without wildcards, such as alerts/{device}")
        return topic

    def template(self) -> Template:
        """Return the template of the topic. A field may have slashes if it is the whole topic."""
        is_one_field = self.topic.rfind("{") == 0 and self.topic.endswith("}")
        return Template(self.topic, "+#$" if is_one_field else "+#$/")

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
