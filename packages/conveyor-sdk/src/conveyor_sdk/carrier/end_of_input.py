"""The synthetic record that tells a stage that all its sources have ended.

Only transforms that ask for it (`ServiceDescription.hears_of_end`) receive it. It has no payload,
and tells the transform to emit its remaining results. Those outputs go downstream like any others,
and the record is repeated until it produces none.
"""

from __future__ import annotations

from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.wire import record_pb2

END_OF_INPUT = "conveyor.end-of-input"
"""The type of an end-of-input record."""
_TYPE = END_OF_INPUT.encode()
HIGHEST_WATERMARK_US = 253_402_300_799_999_999
"""A time after all event times: the last microsecond of the year 9999."""


def end_of_input(event_time_us: int | None) -> bytes:
    """Serialize an end-of-input record as an element of a frame's body.

    Args:
        event_time_us: The stage's event time in microseconds of Unix time, or None if it is
            unknown.
    """
    record = record_pb2.Record(type=END_OF_INPUT)
    if event_time_us is not None:
        record.event_time.FromMicroseconds(event_time_us)
    return record_field(record.SerializeToString())


def without_end_of_input(fields: bytes) -> bytes | None:
    """Return the fields that outputs inherit from an end-of-input record, or None for others."""
    if _TYPE not in fields:
        return None
    record = record_pb2.Record.FromString(fields)
    if record.type != END_OF_INPUT:
        return None
    record.ClearField("type")
    return record.SerializeToString()
