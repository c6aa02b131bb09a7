"""Building and splitting runs of records, compared with protobuf, compiled and interpreted."""

from __future__ import annotations

from operator import attrgetter

import pytest
from google.protobuf.message import DecodeError
from hypothesis import example, given, settings
from hypothesis import strategies as st

from conveyor_sdk.carrier import native
from conveyor_sdk.carrier.record_run import LOOK, NOT_TAKEN, TAKEN
from conveyor_sdk.handlers.calls.record_requests import SinkRequest, TransformRequest
from conveyor_sdk.wire import closed_pb2, record_pb2, sink_pb2

pytestmark = pytest.mark.usefixtures("each_kind_of_loops")

SIZES = [0, 1, 123, 124, 125, 126, 127, 128, 4_095, 4_096, 16_380, 16_384, 2_097_152]
PAYLOADS = st.sampled_from(SIZES).map(bytes)
FIELDS = st.builds(
    lambda key, kind, headers: record_pb2.Record(key=key, type=kind, headers=headers),
    st.binary(max_size=3),
    st.text(max_size=3),
    st.dictionaries(st.text(max_size=3), st.text(max_size=3), max_size=2),
)
MANY = 10**9


def body_of(records):
    """Return protobuf's encoding of the records, and their total size."""
    closed = [record.SerializeToString() for record in records]
    body = closed_pb2.ClosedTransformResponse(records=closed).SerializeToString()
    return body, sum(map(len, closed))


@given(st.lists(st.tuples(PAYLOADS, FIELDS), max_size=4))
def test_a_run_is_what_protobuf_writes(rows):
    """A run matches protobuf's encoding whether it is built one by one or in bulk."""
    one_by_one = native.record_run.RecordRun(MANY)
    for payload, fields in rows:
        assert one_by_one.add(payload, fields.SerializeToString()) == (
            record_pb2.Record(payload=payload).ByteSize() + fields.ByteSize()
        )
    body = b"".join(one_by_one.parts)
    assert [record.payload for record in closed_pb2.RecordRun.FromString(body).records] == [
        payload for payload, _ in rows
    ]
    payloads = [payload for payload, _ in rows]
    bulk = native.record_run.RecordRun(MANY)
    others = [fields.SerializeToString() for _, fields in rows]
    plain = next((place for place, other in enumerate(others) if other), len(rows))
    assert bulk.add_all(payloads, others, 0, MANY) == plain
    assert bulk.add_all(payloads, [], plain, MANY) == len(rows)
    expected = body_of([record_pb2.Record(payload=payload) for payload in payloads])
    assert (b"".join(bulk.parts), bulk.size) == expected
    bulk.cut_back(plain, 0)
    assert (bulk.count, bulk.size, len(bulk.parts)) == (plain, 0, 2 * plain)


def test_what_is_not_taken_in_bulk_is_left_to_the_caller():
    """`add_all` stops at a non-bytes value, an oversized payload or the size limit."""
    run = native.record_run.RecordRun(10)
    values = [b"a", b"b" * 10, b"c" * 11, "d", b"e"]
    assert run.add_all(values, [], 0, MANY) == 2
    assert run.add_all(values, [], 3, MANY) == 3
    assert run.add_all(values, [], 4, run.size + 2) == 4
    assert run.add_all(values, [], 4, run.size + 3) == 5
    assert run.parts[1::2] == [b"a", b"b" * 10, b"e"]
    for others, place in (([b""], 0), ([], -1)):
        with pytest.raises(IndexError):
            run.add_all(values, others, place, MANY)


def test_a_source_is_looked_after_when_there_is_something_to_do():
    """`take` returns LOOK at the first record, when the run is full, and at the deadline."""
    run = native.record_run.SourceRun(10)
    run.look_at = float("inf")
    run.count_full, run.size_full = 3, 30
    assert [run.take((b"", offset)) for offset in (0, 4, 5)] == [LOOK, TAKEN, LOOK]
    assert run.full
    run.cut(MANY, MANY)
    assert not run.full
    assert [run.take((bytes(8), offset)) for offset in (6, 7, 8)] == [LOOK, TAKEN, LOOK]
    run.count_full = run.size_full = MANY
    assert run.take((b"", 9)) == TAKEN
    run.look_at = 0.0
    assert run.take((b"", 10)) == LOOK
    wrong = [[b"", 11], (b"",), (b"", 11, 0), ("", 11), (b"", 10), (b"", True), (b"", "11")]
    for item in [*wrong, (b"", -1), (b"", 2**63 - 1), (b"", 2**70), (bytes(11), 11)]:
        assert run.take(item) == NOT_TAKEN
    assert run.marks == [6, 7, 8, 9, 10]
    assert run.take((b"", 2**63 - 2)) == LOOK


@given(
    st.lists(st.sampled_from(SIZES) | st.none(), min_size=1, max_size=6),
    st.integers(1, 6),
    st.integers(0, 40_000),
)
def test_a_batch_has_what_the_credit_allows(sizes, count_max, size_max):
    """A batch has at least one record, and an unsent record counts as zero bytes."""
    run = native.record_run.SourceRun(MANY)
    for offset, size in enumerate(sizes):
        run.marks.append(offset)
        if size is None:
            run.add_unsent(offset)
        else:
            run.add(bytes(size), b"")
    of_each = [record_pb2.Record(payload=bytes(size or 0)).ByteSize() for size in sizes]
    fitting = [
        count
        for count in range(1, len(sizes) + 1)
        if count == 1 or (count <= count_max and sum(of_each[:count]) <= size_max)
    ]
    parts, marks, size = run.cut(count_max, size_max)
    count = fitting[-1]
    assert (len(parts), marks, size) == (2 * count, list(range(count)), sum(of_each[:count]))
    assert (run.count, run.size) == (len(sizes) - count, sum(of_each[count:]))


def damaged(data, at, instead):
    return data[: at % (len(data) + 1)] + instead + data[at % (len(data) + 1) + len(instead) :]


def read(data):
    """Return the contents of a request, or None if it cannot be parsed."""
    try:
        request = TransformRequest.parse(memoryview(data))
    except DecodeError:
        return None
    others = request.others or [b""] * len(request.payloads)
    return (
        request.payloads,
        [record_pb2.Record.FromString(other) for other in others],
        (request.call, request.lineage, request.batch_id, list(request.turns)),
    )


@pytest.mark.long
@settings(max_examples=200)
@given(
    st.lists(st.tuples(PAYLOADS, FIELDS), max_size=4),
    st.binary(max_size=4),
    st.integers(0, 60),
    st.binary(max_size=2),
)
@example([(b"a", record_pb2.Record(key=b"k"))], b"", 0, b"")
def test_a_request_is_what_protobuf_reads(rows, lineage, at, instead):
    """Parsing matches protobuf, also for reordered, repeated and unknown fields."""
    records = [
        fields.SerializeToString() + record_pb2.Record(payload=payload).SerializeToString()
        for payload, fields in rows
    ]
    whole = closed_pb2.ClosedRequest(records=records, lineage=lineage, batch_id=7)
    data = damaged(whole.SerializeToString(), at, instead)
    try:
        expected = sink_pb2.SinkRequest.FromString(data)
    except DecodeError:
        assert read(data) is None
        return
    found = read(data)
    assert found is not None
    payloads, others, beside = found
    for record, payload, other in zip(expected.records, payloads, others, strict=True):
        assert record.payload == payload
        record.ClearField("payload")
        assert record == other
    turns = list(expected.turns)
    assert beside == (expected.call, expected.lineage, expected.batch_id, turns)


def test_what_is_cut_must_be_there():
    """Inconsistent lengths are rejected without reading beyond the message."""
    for data, length in ((b"\x12\x02\x0a", 4), (b"\x12\x02\x0a\x05", 4), (b"\x12\x01\x12", 3)):
        with pytest.raises(ValueError, match="a record"):
            native.payloads.cut_payloads(data, 0, bytes([length, 0, 0, 0]))
    with pytest.raises(ValueError, match="a record"):
        native.payloads.cut_payloads(b"\x12\x00", 0, bytes(4))


def test_some_records_of_a_request():
    """Selecting records from a request keeps their metadata, record IDs and turns."""
    records = [record_pb2.Record(payload=b"%d" % n, key=b"k" * (n == 1)) for n in range(3)]
    message = sink_pb2.SinkRequest(records=records, lineage=bytes(range(48)), turns=[5, 6, 7])
    request = SinkRequest.parse(message.SerializeToString())
    some = request.select([0, 2])
    found = attrgetter("payloads", "others", "lineage", "turns")(some)
    assert found == ([b"0", b"2"], [b"", b""], bytes([*range(16), *range(32, 48)]), [5, 7])
    assert request.select([1]).others == [b"\x12\x01k"]


@pytest.mark.long
def test_the_fields_around_a_payload_are_kept_however_many_there_are() -> None:
    """Many fields around a payload are kept without quadratic copying."""
    keys = b"\x12\x01k" * (1_000_000 if native.COMPILED else 10)
    run = native.record_run.RecordRun(0)
    run.add(b"", keys + b"\x0a\x01p" + keys)
    data = b"".join(run.parts)
    lengths = len(data).to_bytes(4, "little")
    assert native.payloads.cut_payloads(data, 0, lengths) == ([b"p"], [keys * 2])
