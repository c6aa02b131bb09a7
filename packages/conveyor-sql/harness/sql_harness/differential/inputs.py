"""Generates the rows of a query's streams, in their order of arrival."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Any

import pyarrow as pa

BAD_CODE = "not a number"
_MOMENTS = [  # Events surround one of these.
    ("UTC", "1970-01-01T00:00Z"),
    ("UTC", "2024-01-31T00:00Z"),
    ("Asia/Kathmandu", "2024-02-29T18:15Z"),
    ("Europe/Berlin", "2024-03-31T01:00Z"),
    ("Europe/Berlin", "2024-10-27T01:00Z"),
    ("America/Havana", "2024-11-03T05:00Z"),  # Midnight occurs twice.
    ("America/Santiago", "2024-09-08T04:00Z"),  # Midnight is skipped.
    ("America/St_Johns", "2006-10-29T02:31Z"),  # The date falls back.
    ("Australia/Lord_Howe", "2024-04-06T15:00Z"),  # Clocks fall back by half an hour.
]
_TEXT_KEYS: list[Any] = ["a", "", None, "NULL", 'Zoë\'s "\\"']
_BINARY_KEYS: list[Any] = [b"\xff\x00", b"", None, b"\xfe\x00", b"\\x00"]


@dataclass(eq=False, slots=True)
class Event:
    """An input row. The watermark does not wait for a straggler, which may therefore be late."""

    stream: str
    row: dict[str, Any]
    is_straggler: bool

    def as_json(self, *, omits_nulls: bool) -> bytes:
        """Encode the row as a record's payload."""
        row = self.row | {"seen": self.row["seen"].isoformat()}
        fields = {name: one for name, one in row.items() if one is not None or not omits_nulls}
        return json.dumps(fields, default=str).encode()


@dataclass(frozen=True, slots=True)
class Inputs:
    """The events of all streams, the reference table, and how the stage is configured for them."""

    zone: str
    as_json: bool
    declares_types: bool
    declares_time: bool
    lateness: timedelta
    moment: datetime
    schema: pa.Schema = field(repr=False)
    rates: pa.Table = field(repr=False)
    events: list[Event] = field(repr=False)


def generate(chance: Random, streams: tuple[str, ...]) -> Inputs:
    """Return events in bursts, of which many are at or next to the boundary of a window."""
    zone, text = chance.choice(_MOMENTS)
    moment = datetime.fromisoformat(text)
    as_json, declares_types = chance.random() < 0.4, chance.random() < 0.4
    keys = _TEXT_KEYS if as_json or chance.random() < 0.5 else _BINARY_KEYS
    has_decimals = declares_types or not as_json
    rates = pa.table({"k": [keys[0], *keys[:3]], "factor": [1, 2, 3, 5]})
    types = {
        "seen": pa.timestamp("us", "UTC" if as_json else chance.choice(["UTC", "Asia/Tokyo"])),
        "k": rates["k"].type,
        "n": pa.int64() if as_json else chance.choice([pa.int32(), pa.int64()]),
        "d": pa.decimal128(chance.choice([9, 24]), 2) if has_decimals else pa.float64(),
        "code": pa.string(),
    }
    nulls, stragglers = chance.choice([0, 0.1, 0.4]), chance.choice([0, 0, 0.15])
    disorder = timedelta(minutes=chance.choice([0, 20, 150]))
    bursts = [0, 0, *(chance.choice([-1440, -120, -60, 60, 180, 1440]) for _ in range(2))]
    arrivals = []
    for stream in streams:
        lag = timedelta(hours=chance.choice([0, 0, 3]))
        for _ in range(chance.choices([0, 1, 25, 60], [1, 1, 9, 9])[0]):
            seen = moment + timedelta(
                minutes=chance.choice(bursts) + 5 * chance.randint(-12, 12),
                microseconds=chance.choice([0, 0, 0, -1, 1, chance.randrange(300_000_000)]),
            )
            amount = chance.randint(-500, 1500)
            values = {
                "k": chance.choice(keys),
                "n": chance.randint(-2, 9),
                # Sums of quarters are exact in any order. Whole numbers make the type widen later.
                "d": Decimal(amount) / 100 if has_decimals else chance.choice([3, amount / 4]),
                "code": BAD_CODE if chance.random() < 0.04 else str(chance.randrange(9)),
            }
            row = {name: None if chance.random() < nulls else one for name, one in values.items()}
            event = Event(stream, {"seen": seen, **row}, chance.random() < stragglers)
            delay = timedelta(hours=3) if event.is_straggler else disorder
            arrivals.append((seen + lag + delay * chance.random(), event))
    return Inputs(
        zone=zone,
        as_json=as_json,
        declares_types=declares_types,
        declares_time=as_json or chance.random() < 0.7,
        lateness=timedelta(minutes=chance.choice([0, 0, 25])),
        moment=moment,
        schema=pa.schema(types),
        rates=rates,
        events=[event for _, event in sorted(arrivals, key=lambda one: one[0])],
    )
