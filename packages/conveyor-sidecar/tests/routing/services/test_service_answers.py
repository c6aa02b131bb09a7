"""Service responses that violate the contract are rejected with a reason."""

from __future__ import annotations

import pytest

from conveyor_sdk.carrier import TransformAnswer, split_read_response, split_transform_response
from conveyor_sdk.wire import record_pb2, sink_pb2, source_pb2, transform_pb2
from conveyor_sidecar.core.events import FailureKind, Oversize
from conveyor_sidecar.errors import ProtocolError
from conveyor_sidecar.routing.services.service_responses import (
    sink_answer,
    source_position,
    tombstones,
    transform_answer,
)

RECORD = record_pb2.Record(payload=b"x")


def transformed(**fields: object) -> TransformAnswer:
    return split_transform_response(transform_pb2.TransformResponse(**fields).SerializeToString())


def test_a_good_answer_is_taken_apart() -> None:
    """Failures keep their kind, reason and pause."""
    failure = record_pb2.Failure(index=1, kind=record_pb2.FAILURE_KIND_BUSY, reason="full")
    failure.retry_after.FromMilliseconds(70)
    answer = transformed(records=[RECORD, RECORD], parents=[0, 2], failures=[failure])
    (failed,) = transform_answer(answer, 3)
    assert (failed.index, failed.kind, failed.reason) == (1, FailureKind.BUSY, "full")
    assert failed.retry_after_ms == 70


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"records": [RECORD]}, "1 records but 0 parents"),
        ({"records": [RECORD], "parents": [3]}, "refers to input 3, but the call had 3"),
        ({"records": [RECORD], "parents": [0], "routes": ["a", "b"]}, "2 routes"),
        ({"failures": [record_pb2.Failure(index=9)]}, "refers to record 9"),
        (
            {
                "records": [RECORD],
                "parents": [1],
                "failures": [record_pb2.Failure(index=1)],
            },
            "input 1 has both an output and a failure",
        ),
    ],
)
def test_a_transform_that_breaks_the_contract(fields: dict[str, object], reason: str) -> None:
    """An invalid transform response is rejected entirely."""
    with pytest.raises(ProtocolError, match=reason):
        transform_answer(transformed(**fields), 3)


def test_an_unspecified_failure_means_retry_and_texts_are_bounded() -> None:
    """A failure without a kind means retry, and overlong details are truncated."""
    failures = [
        record_pb2.Failure(index=0, detail="d" * 100_000),
        record_pb2.Failure(index=0, reason="again"),
    ]
    (failed,) = sink_answer(sink_pb2.SinkResponse(failures=failures).SerializeToString(), 1)
    assert failed.kind is FailureKind.RETRY
    assert failed.reason == "the service gave no reason"
    assert len(failed.detail) == 8192
    with pytest.raises(ProtocolError, match="SinkResponse"):
        sink_answer(b"\xff", 1)


def batch(**fields: object):
    response = source_pb2.ReadResponse(batch=source_pb2.SourceBatch(partition="a", **fields))
    found = split_read_response(response.SerializeToString()).batch
    assert found is not None
    return found


def test_the_position_of_a_batch_is_that_of_its_last_record_or_tombstone() -> None:
    """Reading resumes after the batch's last record, even if that was oversize."""
    large = source_pb2.Oversize(before=2, position=b"3", size=10, sha256=b"s" * 32)
    records = {"records": [RECORD, RECORD], "positions": [b"1", b"2"]}
    assert source_position(batch(**records), stable=False) == b"2"
    assert source_position(batch(**records, oversize=[large]), stable=False) == b"3"
    early = source_pb2.Oversize(before=0, position=b"0", size=10)
    assert source_position(batch(**records, oversize=[early]), stable=False) == b"2"


def test_stable_offsets_resume_at_the_next_offset() -> None:
    """The position is the highest offset plus one, including tombstones, as 8 big-endian bytes."""
    large = source_pb2.Oversize(before=1, offset=12, size=10)
    found = batch(records=[RECORD], offsets=[9], oversize=[large])
    assert source_position(found, stable=True) == (13).to_bytes(8, "big")
    assert tombstones(found, stable=True) == ((Oversize(1, 10, b""),), (12,))


@pytest.mark.parametrize(
    ("fields", "stable", "reason"),
    [
        ({"records": [RECORD], "positions": []}, False, "1 records but 0 positions"),
        ({"records": [RECORD], "positions": [b""]}, False, "position has 0 bytes"),
        ({"records": [RECORD], "positions": [b"x" * 1025]}, False, "1025 bytes"),
        ({"records": [RECORD], "offsets": [1]}, False, "does not declare stable_offsets"),
        ({"records": [RECORD], "positions": [b"1"]}, True, "1 records but 0 offsets"),
        ({"records": [RECORD], "offsets": [2**63 - 1]}, True, "the maximum is"),
        ({"records": [RECORD], "offsets": [2**64 - 1]}, True, "the maximum is"),
        (
            {
                "records": [RECORD],
                "positions": [b"1"],
                "oversize": [source_pb2.Oversize(before=5, position=b"1")],
            },
            False,
            "beyond the end",
        ),
    ],
)
def test_positions_that_break_the_contract(
    fields: dict[str, object], stable: bool, reason: str
) -> None:
    """An invalid position is never committed."""
    with pytest.raises(ProtocolError, match=reason):
        source_position(batch(**fields), stable=stable)


def test_why_a_source_could_not_send_a_record_is_bounded() -> None:
    """A source's reason and detail are truncated, because they are stored on disk."""
    unfit = source_pb2.Oversize(before=0, reason="r" * 5_000, detail="d" * 50_000)
    ((named,), _) = tombstones(batch(oversize=[unfit]), stable=False)
    assert (len(named.reason), len(named.detail)) == (1_024, 8_192)


@pytest.mark.parametrize(
    ("record", "reason", "message"),
    [
        (RECORD.SerializeToString(), "", "needs a reason"),
        (record_pb2.Record(payload=bytes(4 * 1024 * 1024)).SerializeToString(), "bad", "may have"),
        (b"\xff", "bad", "cannot be parsed"),
        (record_pb2.Record(table={"rows": 1}).SerializeToString(), "bad", "must not be a table"),
    ],
    ids=["no reason", "too large", "garbage", "table"],
)
def test_a_tombstone_keeps_only_a_valid_record(record: bytes, reason: str, message: str) -> None:
    """A redrive sends the record to services, so it must be one that they can parse."""
    unfit = source_pb2.Oversize(reason=reason, record=record)
    with pytest.raises(ProtocolError, match=message):
        tombstones(batch(oversize=[unfit]), stable=False)
