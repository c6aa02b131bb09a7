"""The `rabbitmq` source."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.rabbitmq.settings import SourceSettings
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Source


class RabbitmqSource(SourceSettings, Connector):
    """Consumes a classic or quorum queue of RabbitMQ.

    Each message becomes a record with its headers, type and timestamp. Its key is the routing key.
    The source acknowledges a message once its record is written, filtered or dead-lettered. After a
    lost connection, the broker redelivers the others.
    """

    connector_type = ConnectorType("rabbitmq", "source", requires=("pika",), extra="rabbitmq")
    guarantee = "at least once"
    example = (
        "url: amqp://rabbitmq:5672\nusername: conveyor\npassword: ${env:RABBITMQ_PASSWORD}\n"
        "queue: orders"
    )

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.rabbitmq.reading import QueueConsumer  # noqa: PLC0415
        from conveyor_connectors.shared.queues.consuming import consuming_source  # noqa: PLC0415

        stage.policy.check_connect(self.address.host, self.address.port)
        return consuming_source(stage, lambda _: QueueConsumer(self, stage), self.consumers)

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login, the permission, and that the queue exists."""
        from conveyor_connectors.rabbitmq.checks import Checker  # noqa: PLC0415

        return asyncio.run(Checker(self, stage).findings(queue=self.queue))
