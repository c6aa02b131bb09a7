"""The `mqtt` source."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Literal

from pydantic import BeforeValidator, Field

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.fields import Count, DurationMs, Flag, Mark, listed
from conveyor_connectors.mqtt.settings import BrokerSettings, String, TopicFilter
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Source

_DAY_MS = 86_400_000


class MqttSource(BrokerSettings, Connector):
    """Subscribes to MQTT topics, with QoS 1 and a persistent session.

    Each message becomes a record whose key is the topic, and whose headers are the user properties.
    The source acknowledges a message once its record is written, filtered or dead-lettered. The
    broker queues messages while the source is slow or disconnected, and drops those beyond its
    limit without notice.
    """

    connector_type = ConnectorType("mqtt", "source", requires=("paho",), extra="mqtt")
    guarantee = "at least once, within the broker's queue limit"
    example = "url: mqtt://mosquitto:1883\ntopics: [sensors/+/temperature]"

    topics: Annotated[tuple[TopicFilter, ...], BeforeValidator(listed), Field(min_length=1)]
    """The topic filters. `+` matches one level, and `#` all remaining levels."""
    retained: Flag = True
    """Whether a new subscription starts with the retained message of each topic."""
    client_id: String = ""
    """Identifies the session. No other client may use it. The default is derived from the pipeline
    and the stage, and survives a rename of the stage.
    """
    session_expiry_ms: Annotated[DurationMs, Field(ge=1000, le=365 * _DAY_MS), Mark.ADVANCED] = (
        7 * _DAY_MS
    )
    """How long the broker queues messages after the source has disconnected. Needs MQTT 5."""
    prefetch: Annotated[Count, Field(ge=1, le=65535), Mark.ADVANCED] = 2000
    """The maximum number of unacknowledged messages. They are held in memory."""
    oversize: Annotated[Literal["stop", "truncate"], Mark.ADVANCED] = "stop"
    """What to do with a message above 3.7 MiB. `stop` leaves it in the broker and reads no further.
    `truncate` acknowledges it, and keeps only its first 64 KiB as a dead letter.
    """

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.mqtt.reading import Subscriber  # noqa: PLC0415
        from conveyor_connectors.shared.queues.consuming import consuming_source  # noqa: PLC0415

        stage.policy.check_connect(self.address.host, self.address.port)
        return consuming_source(stage, lambda: Subscriber(self, stage))

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login and the topics, with a client ID that does not evict the stage."""
        from conveyor_connectors.mqtt.connection import MqttConnection  # noqa: PLC0415

        return asyncio.run(MqttConnection(self, stage).findings(self.topics))
