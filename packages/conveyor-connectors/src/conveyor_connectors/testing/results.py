"""What a stage did, as its sidecar saw it."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from typing import Any

from conveyor_sdk.testing.table_rows import rows_of
from conveyor_sdk.wire import record_pb2

Positions = dict[str, bytes]
"""The position of each partition of a source, as the routers store it."""


class Waiting(Exception):  # noqa: N818 - named after the stage's status
    """The stage cannot make progress now, and a sidecar would retry. `str()` gives the reason."""


class Stopped(Exception):  # noqa: N818 - named after the stage's status
    """The host rejected the config, or a partition needs a seek. `str()` gives the reason."""


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A record or row that failed for good.

    Attributes:
        payload: The record's payload, or a table's row as JSON.
        reason: Why it failed.
    """

    payload: bytes
    reason: str


@dataclass(slots=True)
class Result:
    """The outcome of reading from a source, or of calling a transform or a sink.

    Attributes:
        records: The records that a source or a transform emitted. A table is one record.
        rows: Their values: decoded JSON, a dictionary for each row of a table, or else bytes.
        dead_letters: The records and rows that failed.
        positions: The positions that a source has reached. Pass them as `resume`.
    """

    records: list[record_pb2.Record] = field(default_factory=list)
    rows: list[Any] = field(default_factory=list)
    dead_letters: list[DeadLetter] = field(default_factory=list)
    positions: Positions = field(default_factory=dict)

    def add(self, record: record_pb2.Record) -> None:
        """Add an emitted record."""
        self.records.append(record)
        if record.HasField("table"):
            self.rows += rows_of(record.payload)
            return
        try:
            self.rows.append(json.loads(record.payload))
        except ValueError:
            self.rows.append(record.payload)
