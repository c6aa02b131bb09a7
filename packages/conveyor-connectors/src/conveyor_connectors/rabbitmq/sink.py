"""The `rabbitmq` sink."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.rabbitmq.settings import SinkSettings
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Sink


class RabbitmqSink(SinkSettings, Connector):
    """Publishes records to an exchange or a queue of RabbitMQ.

    Each record becomes a persistent message with its headers, type and event time. Its `message_id`
    is the record ID. A record is written once the broker has routed it to a queue and confirmed it.
    """

    connector_type = ConnectorType("rabbitmq", "sink", requires=("pika",), extra="rabbitmq")
    guarantee = "at least once"
    example = (
        "url: amqp://rabbitmq:5672\nusername: conveyor\npassword: ${env:RABBITMQ_PASSWORD}\n"
        "exchange: events\nroutingKey: orders.{region}"
    )

    def build(self, stage: Stage) -> Sink:
        """Return the sink."""
        from conveyor_connectors.rabbitmq.writing import ExchangePublisher  # noqa: PLC0415
        from conveyor_connectors.shared.queues.connections import publishing_sink  # noqa: PLC0415

        stage.policy.check_connect(self.address.host, self.address.port)
        return publishing_sink(stage, lambda: ExchangePublisher(self, stage))

    def check(self, stage: Stage) -> Sequence[Finding]:
        """Check the login, the permission, and that the queue or exchange exists."""
        from conveyor_connectors.rabbitmq.checks import Checker  # noqa: PLC0415

        checker = Checker(self, stage)
        return asyncio.run(checker.findings(queue=self.queue, exchange=self.exchange, writes=True))
