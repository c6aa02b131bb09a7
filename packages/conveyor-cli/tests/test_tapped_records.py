"""The text and data forms of tapped records."""

from __future__ import annotations

import json

from conveyor_cli.display.tapped_records import as_line
from conveyor_grpc.wire import taps_pb2 as wire
from conveyor_operations.taps import as_data


def tapped(payload: bytes, **fields: object) -> wire.TappedRecord:
    """Return a record that the stage `enrich` received at midnight."""
    found = wire.TappedRecord(stage="enrich", attempt=1)
    found.at.FromJsonString("2026-01-01T00:00:00.25Z")
    found.record.payload = payload
    for name, value in fields.items():
        setattr(found.record, name, value)
    return found


def test_masked_fields_are_hidden_wherever_they_stand() -> None:
    """Fields are hidden in lists, objects and headers, and everything else is unchanged."""
    value = {"email": "a@b", "orders": [{"email": "c@d", "price": 3}]}
    found = tapped(json.dumps(value).encode())
    found.record.headers["email"] = "e@f"
    data = as_data(found, ["email"])
    assert data["value"] == {"email": "***", "orders": [{"email": "***", "price": 3}]}
    assert data["headers"] == {"email": "***"}
    assert "@" not in as_line(data)
    two_lines = tapped(b'{"email": "a@b"}\n{"email": "c@d"}')
    assert as_data(two_lines, ["email"])["value"] == "***"


def test_what_is_no_json_is_shown_as_it_is() -> None:
    """Binary data is shown in hexadecimal, and no control character reaches the terminal."""
    text = as_line(as_data(tapped(b"tea\x1b[2J", key=b"\xff\x00"), []))
    assert text == "00:00:00.250  enrich  key=ff00  7465611b5b324a"
    timeless = tapped(b"tea")
    timeless.record.event_time.seconds = 2**60
    assert "after 1970" in as_line(as_data(timeless, []))
    assert as_line(as_data(tapped("Tee für zwei".encode()), [])).endswith("  Tee für zwei")
