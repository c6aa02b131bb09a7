"""The fast paths for a record's metadata agree with protobuf, for valid and damaged input."""

from __future__ import annotations

import random
from collections.abc import Callable
from datetime import UTC, datetime, timedelta, timezone
from types import MappingProxyType
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from conveyor_sdk import Record
from conveyor_sdk._runtime.sources.record_items import take_record
from conveyor_sdk.carrier import native
from conveyor_sdk.carrier.record_run import NOT_TAKEN
from conveyor_sdk.errors import CodecError
from conveyor_sdk.record import in_source, other_fields, record_of, records_of, to_wire
from conveyor_sdk.state.record_times import RecordTimes
from conveyor_sdk.values.codec import decode_json
from conveyor_sdk.values.metadata import checked_metadata
from conveyor_sdk.wire import closed_pb2, record_pb2

pytestmark = pytest.mark.usefixtures("each_kind_of_loops")

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
TEXTS = ["", "a", "JFK", "größe", "\0", "😀" * 40, "x" * 200]
ZONES = [UTC, timezone(timedelta(hours=-9, minutes=-30)), ZoneInfo("Europe/Berlin")]
EDGES = [
    EPOCH,
    EPOCH - timedelta(microseconds=1),
    datetime.min.replace(tzinfo=UTC),
    datetime.max.replace(tzinfo=UTC),
    datetime(2021, 10, 31, 2, 30, fold=1, tzinfo=ZONES[2]),
]
BAD: list[Any] = [7, 0, None, "\ud800", b"\xff", bytearray(b"k"), {"a": 1}, {"a": "\ud800"}]
BAD += [EPOCH.replace(tzinfo=None), EPOCH.date(), MappingProxyType({"a": "b"})]


def metadata(chance: random.Random) -> list[Any]:
    """Return a valid key, type, headers and event time."""
    micros = chance.randrange(-(2**55), 2**57) >> chance.randrange(40)
    time = EPOCH + timedelta(microseconds=micros - micros % chance.choice([1, 1_000_000]))
    return [
        chance.choice([*TEXTS, None, chance.randbytes(chance.randrange(300))]),
        chance.choice(["", "", *TEXTS]),
        {chance.choice(TEXTS): chance.choice(TEXTS) for _ in range(chance.choice([0, 0, 1, 3]))},
        chance.choice([None, chance.choice(EDGES), time.astimezone(chance.choice(ZONES))]),
    ]


def outcome(function: Callable[..., object], *arguments: object) -> object:
    try:
        return function(*arguments)
    except Exception as error:
        return type(error), str(error)


def with_protobuf(function: Callable[..., object], *arguments: object) -> object:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(native, "COMPILED", False)
        return outcome(function, *arguments)


def test_the_constructor_agrees_with_the_full_validation() -> None:
    def built(*fields: Any) -> object:
        record = Record(1, *fields)
        return record.key, record.type, record.headers, record.event_time, record.route

    chance = random.Random(1)
    for _ in range(2_000):
        fields = [*metadata(chance), chance.choice(["", None, "late"])]
        if chance.random() < 0.5:
            fields[chance.randrange(5)] = chance.choice(BAD)
        assert outcome(built, *fields) == outcome(checked_metadata, *fields)


def test_metadata_is_serialized_as_by_protobuf() -> None:
    chance = random.Random(2)
    for _ in range(1_000):
        record = Record(b"", *metadata(chance))
        fields = other_fields(record)
        assert record_pb2.Record.FromString(fields) == to_wire(record)
        if len(record.headers) < 2:  # Protobuf defines no order for them.
            assert fields == to_wire(record).SerializeToString()
        if native.COMPILED:
            assert records_of([b"1"], [fields], decode_json) is not None


def test_a_source_takes_only_records_without_faults() -> None:
    chance, run, expected = random.Random(3), native.record_run.SourceRun(2**20), []
    token = in_source.set(True)
    for offset in range(1_000):
        fields = metadata(chance)
        if chance.random() < 0.5:
            fields[chance.randrange(4)] = chance.choice(BAD)
        value = chance.choice([{"n": offset}, b"", b"x" * chance.randrange(5_000), float("nan")])
        record = Record(value, *fields)
        if take_record(run, (record, offset)) == NOT_TAKEN:
            assert outcome(to_wire, record)[0] is CodecError
            assert outcome(other_fields, record) == with_protobuf(other_fields, record) or (
                value != value  # noqa: PLR0124 - NaN
            )
        else:
            expected.append((to_wire(record), offset))
            assert take_record(run, (record, offset)) == NOT_TAKEN
    in_source.reset(token)
    assert take_record(run, (Record(bytes(5 * 2**20), key="k"), 1_000)) == NOT_TAKEN
    taken = closed_pb2.RecordRun.FromString(b"".join(run.parts)).records
    assert list(zip(taken, run.marks, strict=True)) == expected
    assert len(expected) > 300


@pytest.mark.long
def test_damaged_fields_are_parsed_as_by_protobuf() -> None:
    chance = random.Random(4)
    for _ in range(3_000):
        data = bytearray(other_fields(Record(b"", *metadata(chance))))
        if chance.random() < 0.2:  # Protobuf merges repeated fields.
            data += other_fields(Record(b"", *metadata(chance)))
        for _ in range(chance.randrange(3) if data else 0):
            data[-chance.randint(1, min(len(data), chance.choice([20, 999])))] = chance.getrandbits(
                8
            )
        fields = bytes(data[: len(data) - chance.choice([0, 0, 0, 1])])
        expected = with_protobuf(record_of, b"1", fields, decode_json)
        assert outcome(record_of, b"1", fields, decode_json) == expected
        assert records_of([b"1"] * 2, [fields] * 2, decode_json) in (None, [expected] * 2)
        if isinstance(outcome(record_pb2.Record.FromString, fields), record_pb2.Record):
            moment = with_protobuf(RecordTimes([fields], lambda: 0).moment)
            assert RecordTimes([fields], lambda: 0).moment() == moment
            is_valid = isinstance(expected, Record)
            assert RecordTimes([fields], lambda: 0).plain_moment() in (None, moment)
            assert not is_valid or (moment is None) == (expected.event_time is None)


def test_one_header_is_read_as_by_protobuf() -> None:
    chance, read = random.Random(6), native.record_fields.header_values
    others = [other_fields(Record(b"", *metadata(chance))) for _ in range(300)]
    others += [one + chance.choice(others) for one in others]  # The last entry of a name wins.
    for name in TEXTS:
        expected = [record_pb2.Record.FromString(one).headers[name] for one in others]
        assert read(others, name.encode()) == expected
    for data in map(bytearray, filter(None, others)):
        data[chance.randrange(len(data))] = chance.getrandbits(8)
        found, record = (
            read([bytes(data)], b"a"),
            outcome(record_pb2.Record.FromString, bytes(data)),
        )
        if isinstance(record, record_pb2.Record):
            assert found in (None, [record.headers["a"]])
    assert read([record_pb2.Record(table={}).SerializeToString()], b"a") is None


def test_the_records_of_a_call_share_no_headers() -> None:
    chance = random.Random(5)
    others = [other_fields(Record(b"", *metadata(chance))) for _ in range(200)]
    others = [one for one in others for _ in range(2)]
    expected = [with_protobuf(record_of, b"[]", one, decode_json) for one in others]
    records = records_of([b"[]"] * len(others), others, decode_json)
    assert records == (expected if native.COMPILED else None)
    assert len({id(one.headers) for one in records or expected}) == len(others)
