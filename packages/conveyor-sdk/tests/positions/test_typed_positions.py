"""Positions with datetimes and other types that JSON lacks."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from conveyor_sdk import CodecError
from conveyor_sdk.positions.position import OpaquePositions, StableOffsets

POSITIONS = OpaquePositions()
TYPED = (
    st.datetimes(timezones=st.sampled_from([None, UTC])).map(lambda one: one.replace(fold=0))
    | st.dates()
    | st.timedeltas()
    | st.decimals(allow_nan=False)
    | st.uuids()
)
PART = TYPED | st.integers() | st.text(max_size=9) | st.binary(max_size=9) | st.none()


@seed(1)
@given(TYPED | st.tuples(TYPED, PART) | st.dictionaries(PART, st.tuples(TYPED), max_size=3))
def test_a_position_comes_back_with_its_types(position):
    assert repr(POSITIONS.decode(POSITIONS.encode(position))) == repr(position)


@pytest.mark.parametrize(
    "position",
    [
        datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
        pd.Timestamp("2024-05-01T12:00:00.000000001", tz="Europe/Berlin"),
        np.datetime64("2024-05-01T12:00:00.000000001"),
    ],
)
def test_zones_and_nanoseconds_are_kept(position):
    assert repr(POSITIONS.decode(POSITIONS.encode(position))) == repr(position)


def test_plain_positions_keep_their_stored_form():
    assert POSITIONS.encode(("a", 1)) == b'j[["a",1]]'
    assert POSITIONS.encode(np.int64(7)) == b"j[7]"
    assert StableOffsets().encode(np.int64(7)) == StableOffsets().encode(7)


@pytest.mark.parametrize("position", [pd.NaT, (pd.NA, 1), object(), float("nan")])
def test_a_position_that_would_not_come_back_is_rejected(position):
    with pytest.raises(CodecError, match="has no JSON form"):
        POSITIONS.encode(position)


@pytest.mark.parametrize("data", [b't[{"os":1}]', b't[{"date":1}]', b"t[{}]", b"ten"])
def test_foreign_bytes_are_rejected(data):
    with pytest.raises(CodecError):
        POSITIONS.decode(data)
