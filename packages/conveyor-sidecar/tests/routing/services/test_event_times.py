"""A batch's event time is taken from its last record."""

import time

import pytest

from conveyor_sdk.carrier import record_field
from conveyor_sdk.carrier.frame import write_u32
from conveyor_sdk.wire import record_pb2
from conveyor_sidecar.routing.services.event_times import event_time_us, limited


def batch(*seconds: int | None) -> tuple[bytes, bytes]:
    """Return a batch of records with these event times; None means no time."""
    parts = []
    for moment in seconds:
        record = record_pb2.Record(payload=b"x" * 300)
        if moment is not None:
            record.event_time.seconds, record.event_time.nanos = moment, 2_999
        parts.append(record_field(record.SerializeToString()))
    return b"".join(parts), write_u32([len(part) for part in parts])


def test_the_last_record_counts() -> None:
    assert event_time_us(*batch(70, None, 50)) == 50_000_002
    assert event_time_us(*batch(-9)) == -8_999_998
    assert event_time_us(b"", b"") is None


@pytest.mark.parametrize("moment", [None, 4_000_000_000, 2**62], ids=["none", "future", "absurd"])
def test_without_a_time_or_with_a_wrong_clock_it_is_now(moment: int | None) -> None:
    before = time.time_ns() // 1_000
    found = event_time_us(*batch(5, moment))
    assert found is not None and before <= found <= time.time_ns() // 1_000


def test_what_has_no_date_says_nothing() -> None:
    assert event_time_us(*batch(5, -(2**62))) is None
    assert event_time_us(b"\x12\x02\xff\xff", write_u32([4])) is None


def test_a_watermark_limit_lowers_the_time_or_withholds_it() -> None:
    assert [limited(5, limit) for limit in (None, 9, 0, -(2**63))] == [5, 5, 0, None]
    assert limited(None, 9) is None
