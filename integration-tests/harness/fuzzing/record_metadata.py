"""The compiled code for a record's metadata, against its Python source and against protobuf.

As in `protobuf_loops.py`, the source gives the fuzzer its coverage, and raises IndexError where the
compiled code would read or write beyond a buffer.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone
from typing import Any

from conveyor_sdk import Record
from conveyor_sdk.carrier import native, record_fields, record_slots
from conveyor_sdk.wire import record_pb2
from harness.fuzzing.script import Script

COMPILED = {record_fields: native.record_fields, record_slots: native.record_slots}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)


def _call(name: str, *arguments: object) -> Any:
    """Call both forms of a function in `record_fields`, and return their common result."""
    result = getattr(record_fields, name)(*arguments)
    assert getattr(COMPILED[record_fields], name)(*arguments) == result, name
    return result


def _with_protobuf(data: bytes) -> record_fields.Fields:
    message = record_pb2.Record.FromString(data)
    time = message.event_time.ToDatetime(UTC) if message.HasField("event_time") else None
    return message.key, message.type, dict(message.headers), time


def _parse(script: Script) -> None:
    """Fields that the parser accepts must give the records that protobuf gives."""
    others = [script.chunk() for _ in range(script.number() % 4)] + [script.rest()]
    moments = [_call("moment", data) for data in others]
    if (found := _call("parsed", others)) is None:
        return
    assert found == [_with_protobuf(data) for data in others]
    assert moments == [time and (time - _EPOCH) // _MICROSECOND for *_, time in found]
    expected = [Record(data, *fields) for data, fields in zip(others, found, strict=True)]
    for form in (record_slots, COMPILED[record_slots]):
        assert form.assembled(Record, others, found) == expected


def _text(script: Script) -> str:
    """Return a string, with an unpaired surrogate for each byte that is not UTF-8."""
    return script.chunk().decode(errors="surrogateescape")


def _time(script: Script) -> datetime | None:
    zone = timezone(timedelta(minutes=5 * script.number(signed=True)))
    micros = script.number(8, signed=True) >> script.number() % 64
    try:
        return (_EPOCH + micros * _MICROSECOND).astimezone(zone)
    except OverflowError:
        return None


def _serialize(script: Script) -> None:
    """Valid metadata must come back unchanged, through protobuf and through the parser."""
    time, kind = _time(script), _text(script)
    headers = {_text(script): _text(script) for _ in range(script.number() % 4)}
    fields = script.rest(), kind, headers, time
    data = _call("serialized", *fields)
    texts = "".join([kind, *headers, *headers.values()])
    assert (data is None) == any("\ud800" <= character <= "\udfff" for character in texts)
    if data is not None:
        assert _call("parsed", [data]) == [_with_protobuf(data)] == [fields]


def check(data: bytes) -> None:
    """Parse or serialize, as the first byte selects."""
    script = Script(data)
    (_parse, _serialize)[script.number() % 2](script)


_SHORT = record_pb2.Record(key=b"JFK", event_time={"seconds": 1_357_034_400}).SerializeToString()
_FULL = record_pb2.Record(
    key=b"k" * 200, type="é", headers={"é": "€😀"}, event_time={"seconds": -1, "nanos": 5_000}
).SerializeToString()
SEEDS = [
    b"\0\2" + (bytes([len(_SHORT)]) + _SHORT) * 2 + _FULL,
    b"\0\0" + _SHORT,
    b"\1\x0c" + (-(10**15) - 1).to_bytes(8, "little", signed=True) + b"\0\4type\1\1a\1bkey",
]
