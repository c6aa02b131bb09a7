"""The settings that the `rabbitmq` source and sink share."""

from __future__ import annotations

from typing import Annotated, Self

from pydantic import AfterValidator, field_validator, model_validator

from conveyor_connectors.fields import Mark, Secret
from conveyor_connectors.shared.queues.settings import Address, Format, TlsSettings, parse_url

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
