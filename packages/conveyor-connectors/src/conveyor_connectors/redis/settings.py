"""The settings that the `redis` source and sink share."""

from __future__ import annotations

from typing import Annotated, Self

from pydantic import AfterValidator, Field, model_validator

from conveyor_connectors.fields import Mark, Secret
from conveyor_connectors.shared.queues.settings import Address, Format, TlsSettings, parse_url

_PORTS = {"redis": 6379, "rediss": 6379}


def _check_url(url: str) -> str:
    if not (parse_url(url, _PORTS).path or "0").isdecimal():
        raise ValueError("the path must be the number of a database, as in redis://cache:6379/0")
    return url


class RedisSettings(TlsSettings):
    """A stream of a Redis server, and the form of its entries."""

    url: Annotated[str, AfterValidator(_check_url), Mark.ADDRESS]
    """The server, as `redis://HOST:PORT/DATABASE`. The scheme `rediss` selects TLS."""
    username: str | None = None
    """The ACL user. Omit it for the default user."""
    password: Secret | None = None
    """The password."""
    stream: Annotated[str, Field(min_length=1), Mark.ORIGIN]
    """The key of the stream."""
    field: Annotated[str, Field(min_length=1)] | None = None
    """The field of an entry that holds the whole record. The other fields are then its headers. By
    default, an entry has one field for each field of the record.
    """
    format: Format = "json"
    """The format of `field`. `raw` accepts any bytes."""

    @model_validator(mode="after")
    def _check_combinations(self) -> Self:
        if self.username is not None and self.password is None:
            raise ValueError("username needs password")
        if self.format == "raw" and self.field is None:
            raise ValueError("format: raw needs field, such as field: data")
        return self

    @property
    def address(self) -> Address:
        """The parts of `url`."""
        return parse_url(self.url, _PORTS)
