"""The settings that the `kafka` source and sink share."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Annotated, Literal, Self

from pydantic import AfterValidator, model_validator

from conveyor_connectors.fields import Mark, Secret
from conveyor_connectors.policy import Forbidden
from conveyor_connectors.shared.http.settings import ClientSettings, Url
from conveyor_connectors.shared.queues.settings import TlsSettings
from conveyor_connectors.stage import Stage
from conveyor_sdk.errors import Busy

if TYPE_CHECKING:
    from conveyor_sdk.readers.kafka.client import Client

Format = Literal["json", "raw", "avro", "protobuf"]
NEED_REGISTRY = ("avro", "protobuf")
REQUIRES = ("confluent_kafka", "aiohttp", "fastavro", "grpc_tools")

_BROKER = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+):([0-9]{1,5})")
_NAME = re.compile(r"[A-Za-z0-9._-]{1,249}")
_OPTIONS = (
    *("client.id", "broker.address.family", "metadata.max.age.ms", "message.max.bytes"),
    *("socket.timeout.ms", "socket.keepalive.enable", "socket.connection.setup.timeout.ms"),
    *("connections.max.idle.ms", "reconnect.backoff.ms", "reconnect.backoff.max.ms"),
)
"""librdkafka can load libraries, run commands and read files, so its options are listed."""


def _addresses(brokers: str) -> list[tuple[str, int]]:
    found = [_BROKER.fullmatch(one.strip()) for one in brokers.split(",")]
    if not all(one and 0 < int(one[2]) < 65536 for one in found):
        raise ValueError("expected HOST:PORT, or several separated by commas, such as kafka:9092")
    return [(one[1], int(one[2])) for one in found if one]


def _check_brokers(brokers: str) -> str:
    return ",".join(f"{host}:{port}" for host, port in _addresses(brokers))


def _check_topic(name: str) -> str:
    if not _NAME.fullmatch(name) or name in (".", ".."):
        raise ValueError(
            "a topic's name has 1 to 249 letters, digits, dots, underscores or hyphens"
        )
    return name


Topic = Annotated[str, AfterValidator(_check_topic)]


def options_among(*names: str) -> AfterValidator:
    """Return a validator for librdkafka options: the shared ones, and those named."""
    allowed: Collection[str] = sorted({*_OPTIONS, *names})

    def check(options: dict[str, str]) -> dict[str, str]:
        for name in options:
            if name not in allowed:
                raise ValueError(f"{name} is not allowed; the options are: {', '.join(allowed)}")
        return options

    return AfterValidator(check)


class RegistrySettings(ClientSettings):
    """A schema registry with Confluent's API."""

    url: Annotated[Url, Mark.ADDRESS]
    """The base URL of the API, such as `http://registry:8081`."""


class ClusterSettings(TlsSettings):
    """How to connect to a Kafka cluster."""

    brokers: Annotated[str, AfterValidator(_check_brokers), Mark.ADDRESS]
    """The bootstrap servers, as `HOST:PORT,HOST:PORT`. The host's policy must allow each."""
    username: str | None = None
    """The SASL user name."""
    password: Secret | None = None
    """The SASL password."""
    mechanism: Literal["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] = "PLAIN"
    """The SASL mechanism. Without `tls`, `PLAIN` sends the password in plaintext."""

    @model_validator(mode="after")
    def _check_credentials(self) -> Self:
        if (self.username is None) != (self.password is None):
            raise ValueError("give username and password together")
        return self

    def client(self, stage: Stage, options: Mapping[str, str]) -> Client:
        """Return a client that connects at its first request, if the policy allows that.

        Raises:
            Forbidden: The policy does not list a bootstrap server.
        """
        from conveyor_sdk.readers.kafka.client import Client  # noqa: PLC0415

        addresses = _addresses(self.brokers)
        for address in addresses:
            stage.policy.check_connect(*address)
        config = {**options, **self._security()}
        return Client("kafka", self.brokers, config, lambda: _resolve(stage, addresses))

    def _security(self) -> dict[str, str]:
        protocol = "SSL" if self.uses_tls else "PLAINTEXT"
        config = {
            "security.protocol": protocol if self.username is None else f"SASL_{protocol}",
            "sasl.mechanism": None if self.username is None else self.mechanism,
            "sasl.username": self.username,
            "sasl.password": self.password and self.password.get_secret_value(),
            "ssl.ca.pem": self.ca,
            "ssl.certificate.pem": self.certificate,
            "ssl.key.pem": self.private_key and self.private_key.get_secret_value(),
        }
        return {name: str(value) for name, value in config.items() if value is not None}


def _resolve(stage: Stage, addresses: list[tuple[str, int]]) -> None:
    """Raise if a server is forbidden, or if none resolves. Kafka needs only one of them."""
    unresolved: list[Busy] = []
    for address in addresses:
        try:
            stage.policy.addresses(*address)
        except Forbidden:
            raise
        except Busy as error:
            unresolved.append(error)
    if len(unresolved) == len(addresses):
        raise unresolved[0]
