"""The synthetic records that tell a stage that its sources have ended, or that time has passed.

Only services that ask for them (`ServiceDescription.hears_of_end` and `takes_ticks`) receive
them. They have no payload, and tell a transform to emit the results that are due. Those outputs
go downstream like any others, and the record is repeated until it produces none.
"""

from __future__ import annotations

from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.wire import record_pb2

END_OF_INPUT = "conveyor.end-of-input"
"""The type of an end-of-input record."""
TICK = "conveyor.tick"
"""The type of a tick record, from a sidecar or a `clock`."""
TICK_PARTITION = "conveyor.ticks-"
"""The start of the names of the partitions that number a sidecar's ticks."""
_TYPE = END_OF_INPUT.encode()
HIGHEST_WATERMARK_US = 253_402_300_799_999_999
"""A time after all event times: the last microsecond of the year 9999."""


def end_of_input(event_time_us: int | None) -> bytes:
    """Serialize an end-of-input record as an element of a frame's body.

    Args:
        event_time_us: The stage's event time in microseconds of Unix time, or None if it is
            unknown.
    """
    return _synthetic(END_OF_INPUT, event_time_us)


def tick(event_time_us: int | None) -> bytes:
    """Serialize a tick in the same way."""
    return _synthetic(TICK, event_time_us)


def _synthetic(kind: str, event_time_us: int | None) -> bytes:
    record = record_pb2.Record(type=kind)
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
