"""Positions with datetimes, as `conveyor get` shows them and `conveyor seek` reads them."""

from datetime import UTC, date, datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest

from conveyor_grpc.wire.checkpoint_pb2 import Position
from conveyor_operations.pipelines.positions import PositionError, position_text, sought
from conveyor_sdk.positions.position import OpaquePositions

NOON = datetime(2026, 1, 31, 12, tzinfo=UTC)


def committed(value):
    return Position(position=OpaquePositions().encode(value))


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (NOON, "2026-01-31T12:00:00+00:00"),
        (NOON.astimezone(ZoneInfo("Europe/Berlin")), "2026-01-31T13:00:00+01:00"),
        ((NOON, 7), '["2026-01-31T12:00:00+00:00",7]'),
        ({3: date(2026, 1, 31)}, '{"3":"2026-01-31"}'),
        (Decimal("1.10"), "1.10"),
    ],
)
def test_what_is_shown_can_be_given_to_seek(value, text):
    assert position_text(committed(value)) == text
    assert sought(text, committed(value)) == committed(value).position


@pytest.mark.parametrize("text", ["17", "2026-01-31T12:00:00", "[1]", "0x00"])
def test_seek_rejects_what_the_source_could_not_compare(text):
    with pytest.raises(PositionError, match="the last committed one is 2026-01-31T12"):
        sought(text, committed(NOON))
