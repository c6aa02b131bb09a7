"""The compiled and interpreted loops, compared with protobuf and with each other.

When interpreted, a loop that reads beyond a buffer raises IndexError and fails the test.
"""

from __future__ import annotations

import pytest
from google.protobuf.message import DecodeError
from hypothesis import example, given, settings
from hypothesis import strategies as st

from conveyor_sdk.carrier import (
    MalformedMessage,
    Origin,
    loops,
    native,
    split_read_response,
    split_transform_response,
)
from conveyor_sdk.carrier.columns import (
    highest_u32,
    is_ascending,
    neighbour_runs,
    sum_u32,
    write_u32,
    write_u64,
)
from conveyor_sdk.carrier.exchange import PROCESS_METHOD, READ_METHOD, indexed_answer
from conveyor_sdk.carrier.lineage import column_lineages, lineage
from conveyor_sdk.wire import closed_pb2, record_pb2, source_pb2, transform_pb2

pytestmark = pytest.mark.usefixtures("each_kind_of_loops")

U32, U64 = st.integers(0, 2**32 - 1), st.integers(0, 2**64 - 1)
TEXT = st.text(max_size=5)


def record(payload: bytes, key: bytes, kind: str, headers: dict[str, str], time: int | None):
    made = record_pb2.Record(payload=payload, key=key, type=kind, headers=headers)
    if time is not None:
        made.event_time.FromNanoseconds(time)
    return made


RECORDS = st.lists(
    st.builds(
        record,
        st.sampled_from([0, 1, 120, 130, 16_390]).map(bytes),
        st.binary(max_size=3),
        TEXT,
        st.dictionaries(TEXT, TEXT, max_size=2),
        st.none() | st.integers(-(10**18), 10**18),
    ),
    max_size=5,
)
ANSWERS = st.builds(
    lambda records, parents, batch_id: transform_pb2.TransformResponse(
        records=records, parents=parents, batch_id=batch_id
    ).SerializeToString(),
    RECORDS,
    st.lists(st.integers(0, 300), max_size=5),
    U64,
)
BATCHES = st.builds(
    lambda partition, records, offsets, positions: source_pb2.ReadResponse(
        batch=source_pb2.SourceBatch(
            partition=partition, records=records, offsets=offsets, positions=positions
        )
    ).SerializeToString(),
    TEXT,
    RECORDS,
    st.lists(U64, max_size=5),
    st.lists(st.binary(max_size=3), max_size=3),
)


@st.composite
def damaged(draw, messages):
    """Draw a message in which some bytes are changed, missing or duplicated."""
    data = bytearray(draw(messages))
    for _ in range(draw(st.integers(0, 3))):
        at = draw(st.integers(0, len(data)))
        end = at + draw(st.integers(0, 3))
        data[at:end] = draw(st.binary(max_size=3) | st.just(bytes(data[at : at + 40])))
    return bytes(data)


def outcome(function, *arguments):
    """Return the function's result, or the type and message of its error."""
    try:
        return function(*arguments)
    except (MalformedMessage, OverflowError, ValueError) as error:
        return type(error), str(error)


def without_loops(function, *arguments):
    """Return the outcome of the plain Python implementation."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(native, "COMPILED", False)
        return outcome(function, *arguments)


@pytest.mark.long
@settings(max_examples=200)
@given(damaged(ANSWERS) | st.binary(max_size=30), st.booleans())
@example(b"\x12\x02\x1a\x00\x12\x80\x00", True)
@example(b"\x12\xff\xff\xff\xff\x7f", False)
def test_a_damaged_answer_is_the_same_to_all(data, opened):
    """Every parser gives the same result or the same error."""

    def split(data):
        return split_transform_response(data, opened=opened)

    assert outcome(split, data) == without_loops(split, data)


@pytest.mark.long
@settings(max_examples=200)
@given(damaged(BATCHES) | st.binary(max_size=30), st.booleans())
def test_a_damaged_batch_is_the_same_to_all(data, opened):
    """Every parser gives the same result or the same error for a corrupt source batch."""

    def split(data):
        return split_read_response(data, opened=opened)

    assert outcome(split, data) == without_loops(split, data)


@given(ANSWERS, BATCHES)
def test_the_index_of_an_answer_is_the_same_to_all(answer, batch):
    """Every implementation builds the same index of a service's response."""
    for method, data in ((PROCESS_METHOD, answer), (READ_METHOD, batch)):
        assert indexed_answer(method, data) == without_loops(indexed_answer, method, data)


@given(st.binary(max_size=6))
@example("\u00e9\u20ac\U0001f600".encode())
@example(b"\xed\xa0\x80")
@example(b"\xf4\x90\x80\x80")
def test_text_is_what_protobuf_takes(text):
    """The loops accept a type or a header only if protobuf accepts it as UTF-8."""
    field = bytes([len(text)]) + text
    header = bytes([len(field) + 1]) + b"\x12" + field
    for content in (b"\x1a" + field, b"\x22" + header):
        body = b"\x12" + bytes([len(content)]) + content
        try:
            closed_pb2.RecordRun.FromString(body)
        except DecodeError:
            assert loops.record_lengths(body, 0, True) is None
        else:
            assert loops.record_lengths(body, 0, True) == write_u32([len(body)])


def test_unknown_fields_are_left_to_protobuf():
    """The loops leave a record with unknown fields to protobuf's parser."""
    body = b"\x12\x03\x7a\x01x"
    assert loops.record_lengths(body, 0, True) is None
    assert split_transform_response(body).body == body


@given(st.lists(U64, max_size=9) | st.builds(range, U32, U32).map(lambda r: r[:9]), U64)
def test_columns_are_the_same_to_all(numbers, least):
    """Sums, runs and order checks agree, also for repeated, falling and maximal numbers."""
    column, small = write_u64(numbers), write_u32([number % 2**32 for number in numbers])
    for numbers_of in (column, write_u64(sorted(numbers)), write_u64([2**64 - 2, 2**64 - 1])):
        assert neighbour_runs(numbers_of) == without_loops(neighbour_runs, numbers_of)
        assert is_ascending(numbers_of, least) == without_loops(is_ascending, numbers_of, least)
    assert sum_u32(small) == without_loops(sum_u32, small)
    assert highest_u32(small) == without_loops(highest_u32, small)


@given(st.integers(-3, 2**64 + 3), st.integers(0, 5))
def test_numbers_in_a_row_are_written(first, count):
    """A range is written as a column, or raises OverflowError if it does not fit."""
    row = range(first, first + count)
    if count and (first < 0 or first + count > 2**64):
        with pytest.raises(OverflowError):
            write_u64(row)
    else:
        assert write_u64(row) == without_loops(write_u64, row)


@given(st.lists(st.tuples(st.integers(0, 2), U64, st.integers(0, 1)), max_size=9))
def test_lineages_are_those_of_single_records(rows):
    """Batched record IDs equal single ones for any mix of origins, offsets and paths."""
    origins = [Origin("p", "s", name) for name in "abc"]
    indexes, offsets, paths = zip(*rows, strict=True) if rows else ((), (), ())
    found = column_lineages(origins, write_u32(indexes), write_u64(offsets), write_u64(paths))
    assert found == b"".join([lineage(origins[i], offset, path) for i, offset, path in rows])


def test_columns_of_different_length_are_refused():
    """The loops never read beyond the shorter of two columns."""
    first = bytes(16)
    for wrong in ((bytes(4), bytes(16), b""), (b"", bytes(16), bytes(8)), (b"", bytes(9), b"")):
        for one in (loops, native.loops):
            with pytest.raises(ValueError, match="do not fit together"):
                one.lineages(*wrong, lambda index, path: first)


@pytest.mark.parametrize("at", [-1, 3])
def test_places_outside_of_a_message_are_refused(at):
    for one in (loops, native.loops):
        assert one.field(b"\x12\x00", at, 0x12) == (0, 0)
        with pytest.raises(IndexError):
            one.record_lengths(b"\x12\x00", at, False)
