"""The `rabbitmq` sink."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Literal, Self

from pydantic import model_validator

from conveyor_connectors.connector import Connector, ConnectorType, Finding
from conveyor_connectors.rabbitmq.settings import BrokerSettings, Name
from conveyor_connectors.shared.queues.templates import Template
from conveyor_connectors.stage import Stage

if TYPE_CHECKING:
    from conveyor_sdk import Sink


class RabbitmqSink(BrokerSettings, Connector):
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

    queue: Name = ""
    """The queue to publish to, through the default exchange. Give either this or `exchange`."""
    exchange: Name = ""
    """The exchange to publish to. It must exist."""
    routing_key: Name = ""
    """The routing key for `exchange`. `{FIELD}` stands for a top-level field of the record."""
    unroutable: Literal["wait", "reject"] = "wait"
    """What to do with a record that reaches no queue. `wait` retries until a queue is bound, and
    `reject` makes it a dead letter.
    """

    @model_validator(mode="after")
    def _check_target(self) -> Self:
        if bool(self.queue) == bool(self.exchange):
            raise ValueError("give either queue or exchange")
        if self.queue and self.routing_key:
            raise ValueError("routingKey needs exchange instead of queue")
        self.template()
        return self

    def template(self) -> Template:
        """Return the template of the routing key. A field may have dots if it is the whole key."""
        is_one_field = self.routing_key.rfind("{") == 0 and self.routing_key.endswith("}")
        return Template(self.routing_key, "" if is_one_field else ".")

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
