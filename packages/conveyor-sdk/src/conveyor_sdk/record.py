"""The `Record` class, and its conversion to and from protobuf."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta, timezone
from typing import Any, Generic, TypeVar

from google.protobuf.timestamp_pb2 import Timestamp

from conveyor_sdk.carrier import RECORD_BYTES_MAX, native
from conveyor_sdk.carrier.record_fields import Fields
from conveyor_sdk.errors import CodecError
from conveyor_sdk.values.codec import Codec, decode_all, encode
from conveyor_sdk.values.metadata import checked_metadata
from conveyor_sdk.wire import record_pb2

T = TypeVar("T")

PAYLOAD_BYTES_MAX = RECORD_BYTES_MAX - 8
"""The largest payload that fits in a record, allowing for the field's tag and length."""
_type = type  # `Record` has a parameter of this name.
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)

in_source: ContextVar[bool] = ContextVar("in_source", default=False)
"""True while a source's generator is running."""


@dataclass(frozen=True, slots=True, init=False)
class Record(Generic[T]):
    """A value with its metadata: key, type, headers and event time.

    Most handlers take and return plain values. Use `Record` to read or set metadata. When a
    transform returns a plain value, the output inherits the input's metadata. When it returns a
    `Record`, the output has only the metadata of that `Record`.

    ```python
    @transform
    def by_customer(order: dict) -> Record:
        return Record(order, key=order["customer"])
    ```

    Attributes:
        value: The payload. `bytes` and `str` are sent unchanged; other values are encoded as JSON.
        key: The key by which keyed edges route and order records. A string is encoded as UTF-8.
        type: An application-defined name for the kind of payload.
        headers: String names and values that edge conditions can read.
        event_time: A timezone-aware time. If None, the ingestion time is used.
        route: The ID of the downstream stage to send the record to. If empty, the record follows
            every edge whose condition holds. Applies only to the outputs of transforms.

    Raises:
        CodecError: The metadata is invalid. Inside a source's generator nothing is raised, because
            the generator could not continue. The record is dead-lettered with the same message when
            it is yielded.
    """

    value: T
    key: bytes = b""
    type: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    event_time: datetime | None = None
    route: str = ""

    def __init__(  # noqa: PLR0917 - one for each field
        self,
        value: T,
        key: bytes | str | None = b"",
        type: str | None = "",  # noqa: A002 - the attribute's name
        headers: Mapping[str, str] | None = None,
        event_time: datetime | None = None,
        route: str | None = "",
    ) -> None:
        is_plain = not (type or headers or route) and (
            event_time is None
            or (_type(event_time) is datetime and _type(event_time.tzinfo) is timezone)
        )
        if is_plain and _type(key) is str and key.isascii():
            key = key.encode()
        elif not (is_plain and _type(key) is bytes):
            try:
                key, type, headers, event_time, route = checked_metadata(  # noqa: A001
                    key, type, headers, event_time, route
                )
            except CodecError:
                if not in_source.get():
                    raise
        native.record_slots.fill(
            self, value, key, type or "", headers or {}, event_time, route or ""
        )

    def to(self, stage: str) -> Record[T]:
        """Return a copy of the record that is routed only to the downstream stage `stage`."""
        return replace(self, route=stage)


def to_wire(value: object) -> record_pb2.Record:
    """Convert a value or a `Record` to a protobuf record.

    Raises:
        CodecError: The value cannot be encoded.
    """
    if not isinstance(value, Record):
        return record_pb2.Record(payload=encode(value))
    payload = encode(value.value)
    message = _metadata(value)
    message.payload = payload
    return message


def other_fields(record: Record[Any]) -> bytes:
    """Serialize every field of a record except its payload.

    Raises:
        CodecError: The metadata is invalid.
    """
    key, kind, headers, event_time = record.key, record.type, record.headers, record.event_time
    if key == b"" and not (kind or headers or event_time):
        return b""
    if native.COMPILED and (
        fields := native.record_fields.serialized(key, kind, headers, event_time)
    ):
        return fields
    return _metadata(record).SerializeToString()


def records_of(
    payloads: Sequence[bytes], others: list[bytes], codec: Codec
) -> list[Record[object]] | None:
    """Like `record_of`, for all records of a call. `others` is empty if none has metadata.

    Returns None if the caller must build them one by one; see `decode_all`.
    """
    fields = native.record_fields.parsed(others) if native.COMPILED else None
    if (others and fields is None) or (values := decode_all(codec, payloads)) is None:
        return None
    if fields:
        return native.record_slots.assembled(Record, values, fields)
    return list(map(Record, values))


def assembled(value: T, fields: Fields) -> Record[T]:
    """Build a `Record` from metadata that is known to be valid."""
    record: Record[T] = object.__new__(Record)
    key, kind, headers, event_time = fields
    native.record_slots.fill(record, value, key, kind, headers, event_time, "")
    return record


def record_of(payload: bytes, others: bytes, codec: Codec) -> Record[object]:
    """Build a `Record` from a payload and its serialized metadata fields, `others`.

    Raises:
        CodecError: `codec` cannot decode the payload.
    """
    if not others:
        return Record(codec(payload))
    if native.COMPILED and (fields := native.record_fields.parsed([others])):
        return assembled(codec(payload), fields[0])
    message = record_pb2.Record.FromString(others)
    value = codec(payload)
    headers = dict(message.headers) if message.headers else {}
    event_time = _moment(message.event_time) if message.HasField("event_time") else None
    return assembled(value, (message.key, message.type, headers, event_time))


def _metadata(record: Record[Any]) -> record_pb2.Record:
    try:
        message = record_pb2.Record(key=record.key, type=record.type, headers=record.headers)
        if record.event_time is not None:
            message.event_time.CopyFrom(_timestamp(record.event_time))
    except (TypeError, ValueError, AttributeError, OverflowError) as error:
        checked_metadata(record.key, record.type, record.headers, record.event_time, record.route)
        raise CodecError(f"invalid record metadata: {error}") from error
    return message


# Protobuf's own conversion takes four times as long.


def _timestamp(moment: datetime) -> Timestamp:
    if moment.utcoffset() is None:
        raise ValueError("the event time has no time zone")
    seconds, microseconds = divmod((moment - _EPOCH) // _MICROSECOND, 1_000_000)
    return Timestamp(seconds=seconds, nanos=microseconds * 1_000)


def _moment(timestamp: Timestamp) -> datetime:
    try:
        if not 0 <= timestamp.nanos < 1_000_000_000:
            raise ValueError(f"{timestamp.nanos} nanoseconds")
        return _EPOCH + timedelta(0, timestamp.seconds, timestamp.nanos // 1_000)
    except (ValueError, OverflowError) as error:
        raise CodecError(f"the event time is out of range: {error}") from error
