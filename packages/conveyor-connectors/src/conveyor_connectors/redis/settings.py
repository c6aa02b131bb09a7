"""The settings of the `redis` source and sink."""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from conveyor_connectors.fields import Count, Flag, Mark, Secret
from conveyor_connectors.shared.queues.settings import (
    Address,
    Format,
    Start,
    TlsSettings,
    parse_url,
)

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


class SourceSettings(RedisSettings):
    """The settings of the `redis` source."""

    metadata: Flag = False
    """Whether a record gets its entry's ID as the header `conveyor-redis-id`, and the time in that
    ID as its event time. This lowers throughput.
    """
    start: Start = "earliest"
    """Where the first run begins: `earliest`, `latest`, or a time like `2026-01-31T12:00:00Z`."""
    watch: Flag = True
    """Whether to wait for new entries. If false, the source finishes at the stream's end."""
    trimmed: Literal["stop", "skip"] = "stop"
    """What to do if unread entries were trimmed, or the key was deleted. `skip` logs a warning and
    continues.
    """


class SinkSettings(RedisSettings):
    """The settings of the `redis` sink."""

    max_length: Annotated[Count, Field(ge=1)] | None = None
    """Trim the stream to about this many entries, whether or not they have been read."""
