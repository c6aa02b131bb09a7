"""The `rabbitmq` source."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Literal

from pydantic import Field

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.fields import Count, Mark
from conveyor_connectors.rabbitmq.settings import BrokerSettings, Name
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Source


class RabbitmqSource(BrokerSettings, Connector):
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

    queue: Annotated[Name, Field(min_length=1)]
    """The queue to consume. It must exist."""
    consumers: Annotated[Count, Field(ge=1, le=64), Mark.ADVANCED] = 1
    """The number of consumers. Each is a partition, so several can run on different hosts. Only a
    single consumer keeps the order of the queue.
    """
    prefetch: Annotated[Count, Field(ge=1, le=65535), Mark.ADVANCED] = 2000
    """The maximum number of unacknowledged messages of a consumer. They are held in memory."""
    oversize: Annotated[Literal["stop", "truncate"], Mark.ADVANCED] = "stop"
    """What to do with a message above 3.7 MiB. `stop` leaves it in the broker and reads no further.
    `truncate` acknowledges it, and keeps only its first 64 KiB as a dead letter.
    """

    def build(self, stage: Stage) -> Source:
        """Return the source."""
        from conveyor_connectors.rabbitmq.reading import QueueConsumer  # noqa: PLC0415
        from conveyor_connectors.shared.queues.consuming import consuming_source  # noqa: PLC0415

        stage.policy.check_connect(self.address.host, self.address.port)
        return consuming_source(stage, lambda: QueueConsumer(self, stage), self.consumers)

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login, the permission, and that the queue exists."""
        from conveyor_connectors.rabbitmq.checks import Checker  # noqa: PLC0415

        return asyncio.run(Checker(self, stage).findings(queue=self.queue))
