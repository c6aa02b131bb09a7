"""A record as user code sees it.

Most handlers take and return plain values. `Record` is for those that need what stands beside the
payload: the key by which keyed edges route and order, the type and headers that conditions read,
the event time. A transform's plain result keeps these from its input; a `Record` says them itself.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Generic, TypeVar

from google.protobuf.timestamp_pb2 import Timestamp

from conveyor_sdk.carrier import RECORD_BYTES_MAX
from conveyor_sdk.errors import CodecError
from conveyor_sdk.values.codec import Codec, encode
from conveyor_sdk.values.metadata import Metadata, checked_metadata
from conveyor_sdk.wire import record_pb2

T = TypeVar("T")

PAYLOAD_BYTES_MAX = RECORD_BYTES_MAX - 8
"""A payload of so many bytes fits into a record, whatever is written before it."""
_NO_KEY = b""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)

in_source: ContextVar[bool] = ContextVar("in_source", default=False)
"""Whether the generator of a source is running."""


@dataclass(frozen=True, slots=True, init=False)
class Record(Generic[T]):
    """A value with its metadata.

    Attributes:
        value: `bytes` and `str` become the payload as they are, everything else as JSON.
        key: Keyed edges route and order by it. Text is given as its UTF-8 bytes.
        type: The user's name for what the payload is.
        headers: Conditions see these; names and values are text.
        event_time: With a time zone; None is the time of ingestion.
        route: Id of the stage that the out-edge leads to; "" is every edge whose condition holds.
            Only for results of transforms.

    Raises:
        CodecError: Something beside the value cannot be sent; the text says what to give instead.
            In the generator of a source nothing is raised, for it could not go on behind it: the
            record becomes a dead letter with the same words when it is yielded.
    """

    value: T
    key: bytes = b""
    type: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    event_time: datetime | None = None
    route: str = ""

    def __init__(  # noqa: PLR0917 - they are the fields
        self,
        value: T,
        key: bytes | str | None = b"",
        type: str | None = "",  # noqa: A002 - the attribute's name
        headers: Mapping[str, str] | None = None,
        event_time: datetime | None = None,
        route: str | None = "",
    ) -> None:
        metadata: Metadata = (key, type or "", headers, event_time, route or "")
        if key is not _NO_KEY or type or headers or event_time is not None or route:
            try:
                metadata = checked_metadata(*metadata)
            except CodecError:
                if not in_source.get():
                    raise
        assign = object.__setattr__
        assign(self, "value", value)
        assign(self, "key", metadata[0])
        assign(self, "type", metadata[1])
        assign(self, "headers", metadata[2] or {})
        assign(self, "event_time", metadata[3])
        assign(self, "route", metadata[4])

    def to(self, stage: str) -> Record[T]:
        """Return the same record, meant for `stage` alone."""
        return replace(self, route=stage)


def to_wire(value: object) -> record_pb2.Record:
    """Return the protobuf record of a value or a `Record`.

    Raises:
        CodecError: The value has no payload form.
    """
    if not isinstance(value, Record):
        return record_pb2.Record(payload=encode(value))
    payload = encode(value.value)
    message = _metadata(value)
    message.payload = payload
    return message


def other_fields(record: Record[Any]) -> bytes:
    """Return what a serialized record has beside its payload.

    Raises:
        CodecError: It cannot be sent.
    """
    if record.key == b"" and not (record.type or record.headers or record.event_time):
        return b""
    return _metadata(record).SerializeToString()


def record_of(payload: bytes, others: bytes, codec: Codec) -> Record[object]:
    """Return the record with a payload, which `codec` decodes, and these other fields.

    Raises:
        CodecError: The payload is not what the codec reads.
    """
    if not others:
        return Record(codec(payload))
    message = record_pb2.Record.FromString(others)
    record: Record[object] = Record(codec(payload))
    assign = object.__setattr__  # what was sent need not be checked again
    assign(record, "key", message.key)
    assign(record, "type", message.type)
    if message.headers:
        assign(record, "headers", dict(message.headers))
    if message.HasField("event_time"):
        assign(record, "event_time", _moment(message.event_time))
    return record


def _metadata(record: Record[Any]) -> record_pb2.Record:
    try:
        message = record_pb2.Record(key=record.key, type=record.type, headers=record.headers)
        if record.event_time is not None:
            message.event_time.CopyFrom(_timestamp(record.event_time))
    except (TypeError, ValueError, AttributeError, OverflowError) as error:
        checked_metadata(record.key, record.type, record.headers, record.event_time, record.route)
        raise CodecError(f"the record's metadata cannot be sent: {error}") from error
    return message


# What protobuf has for this takes four times as long.


def _timestamp(moment: datetime) -> Timestamp:
    if moment.utcoffset() is None:
        raise ValueError("it has no time zone")
    seconds, microseconds = divmod((moment - _EPOCH) // _MICROSECOND, 1_000_000)
    return Timestamp(seconds=seconds, nanos=microseconds * 1_000)


def _moment(timestamp: Timestamp) -> datetime:
    try:
        if not 0 <= timestamp.nanos < 1_000_000_000:
            raise ValueError(f"{timestamp.nanos} nanoseconds")
        return _EPOCH + timedelta(0, timestamp.seconds, timestamp.nanos // 1_000)
    except (ValueError, OverflowError) as error:
        raise CodecError(f"the event time is out of range: {error}") from error
