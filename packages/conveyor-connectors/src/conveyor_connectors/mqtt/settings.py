"""The settings of the `mqtt` source and sink."""

from __future__ import annotations

import re
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, BeforeValidator, Field, field_validator, model_validator

from conveyor_connectors.fields import ByteCount, Count, DurationMs, Flag, Mark, Secret, listed
from conveyor_connectors.shared.queues.settings import Address, Format, TlsSettings, parse_url
from conveyor_connectors.shared.queues.templates import Template

METADATA_PREFIX = "conveyor-mqtt-"
_PORTS = {"mqtt": 1883, "mqtts": 8883}
_STRING_BYTES_MAX = 65535
_NONCHARACTERS = "".join(chr(plane << 16 | end) for plane in range(17) for end in (0xFFFE, 0xFFFF))
_FORBIDDEN = re.compile(f"[\0-\x1f\x7f-\x9f\ufdd0-\ufdef{_NONCHARACTERS}]")
_SHARED = re.compile(r"^\$(share/[^/+#]+|queue)/")


def check_string(text: str) -> str:
    """Return a string that MQTT allows, or raise `ValueError`. A broker disconnects at others."""
    if _FORBIDDEN.search(text) or len(text.encode()) > _STRING_BYTES_MAX:
        raise ValueError(
            f"MQTT allows at most {_STRING_BYTES_MAX} bytes and no control characters in a "
            f"string: {text[:80]!r}"
        )
    return text


def unshared(topic_filter: str) -> str:
    """Return a topic filter without the prefix of a shared subscription."""
    return _SHARED.sub("", topic_filter)


def _check_filter(text: str) -> str:
    *levels, last = unshared(check_string(text)).split("/")
    names = [level for level in (*levels, "" if last == "#" else last) if level != "+"]
    if not unshared(text) or any("+" in name or "#" in name for name in names):
        raise ValueError("expected a filter like sensors/+/data/#; + is a whole level, # the last")
    return text


String = Annotated[str, AfterValidator(check_string)]
TopicFilter = Annotated[str, AfterValidator(_check_filter)]


class BrokerSettings(TlsSettings):
    """How to connect to an MQTT broker."""

    url: Annotated[str, Mark.ADDRESS]
    """The broker, as `mqtt://HOST:PORT`, or with `mqtts` for TLS. The port is optional."""
    username: String | None = None
    """The user name."""
    password: Secret | None = None
    """The user's password."""
    format: Format = "json"
    """`json` dead-letters a payload that is not JSON. `raw` accepts any bytes."""
    protocol: Annotated[Literal["5", "3.1.1"], Mark.ADVANCED] = "5"
    """The MQTT version. 3.1.1 has no headers, and cannot tell a sink that a message was denied."""

    @field_validator("url")
    @classmethod
    def _check_url(cls, url: str) -> str:
        if parse_url(url, _PORTS).path:
            raise ValueError("remove the path from the URL; topics have a key of their own")
        return url

    @model_validator(mode="after")
    def _check_login(self) -> Self:
        if self.username is None and self.password is not None:
            raise ValueError("password needs username")
        return self

    @property
    def address(self) -> Address:
        """The parts of `url`."""
        return parse_url(self.url, _PORTS)


_DAY_MS = 86_400_000


class SourceSettings(BrokerSettings):
    """The settings of the `mqtt` source."""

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


class SinkSettings(BrokerSettings):
    """The settings of the `mqtt` sink."""

    topic: String
    """The topic. `{FIELD}` stands for a top-level field of the record."""
    retain: Flag = False
    """Whether the broker keeps the last message of each topic for future subscribers."""
    client_id: Annotated[String, Mark.ADVANCED] = ""
    """The client ID. The default is random. A stage with a fixed ID must run on one host only."""
    max_payload_size: Annotated[ByteCount | None, Mark.ADVANCED] = None
    """Larger records become dead letters. Set it if the broker has a limit that it does not
    announce, such as Mosquitto's `message_size_limit`.
    """

    @field_validator("topic")
    @classmethod
    def _check_topic(cls, topic: str) -> str:
        if not topic or {"+", "#"} & set(Template(topic, "").filled_with("")):
            raise ValueError("expected a topic without wildcards, such as alerts/{device}")
        return topic

    def template(self) -> Template:
        """Return the template of the topic. A field may have slashes if it is the whole topic."""
        is_one_field = self.topic.rfind("{") == 0 and self.topic.endswith("}")
        return Template(self.topic, "+#$" if is_one_field else "+#$/")
