"""The settings of the `rabbitmq` source and sink."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, field_validator, model_validator

from conveyor_connectors.fields import Count, Mark, Secret
from conveyor_connectors.shared.queues.settings import Address, Format, TlsSettings, parse_url
from conveyor_connectors.shared.queues.templates import Template

NAME_BYTES_MAX = 255
METADATA_PREFIX = "conveyor-rabbitmq-"
PROPERTIES = {
    METADATA_PREFIX + name.replace("_", "-"): name
    for name in ("message_id", "correlation_id", "reply_to", "content_type", "content_encoding")
}
"""The AMQP property that each of these record headers stands for."""
_PORTS = {"amqp": 5672, "amqps": 5671}


def _check_name(name: str) -> str:
    if len(name.encode()) > NAME_BYTES_MAX:
        raise ValueError(f"a name has at most {NAME_BYTES_MAX} bytes")
    return name


Name = Annotated[str, AfterValidator(_check_name)]


class BrokerSettings(TlsSettings):
    """How to connect to RabbitMQ."""

    url: Annotated[str, Mark.ADDRESS]
    """The broker, as `amqp://HOST:PORT/VHOST`, or with `amqps` for TLS. The port and the virtual
    host are optional.
    """
    username: str | None = None
    """The user name. Without it, `certificate` identifies the user (SASL `EXTERNAL`)."""
    password: Secret | None = None
    """The user's password."""
    format: Format = "json"
    """`json` dead-letters a body that is not JSON. `raw` accepts any bytes."""

    @field_validator("url")
    @classmethod
    def _check_url(cls, url: str) -> str:
        _check_name(parse_url(url, _PORTS).path)
        return url

    @model_validator(mode="after")
    def _check_login(self) -> Self:
        if (self.username is None) != (self.password is None):
            raise ValueError("give username and password together")
        if self.username is None and self.certificate is None:
            raise ValueError("give username and password, or certificate and privateKey")
        return self

    @property
    def address(self) -> Address:
        """The parts of `url`."""
        return parse_url(self.url, _PORTS)


class SourceSettings(BrokerSettings):
    """The settings of the `rabbitmq` source."""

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


class SinkSettings(BrokerSettings):
    """The settings of the `rabbitmq` sink."""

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
