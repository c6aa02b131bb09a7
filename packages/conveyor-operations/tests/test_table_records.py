"""Tapped and dead-lettered tables are shown as rows, or by their size."""

from __future__ import annotations

import sys
from decimal import Decimal

import pyarrow as pa
import pytest

from conveyor_grpc.wire import taps_pb2 as wire
from conveyor_operations.taps import as_data, with_rows
from conveyor_sdk import tables
from conveyor_sdk.tables import ipc
from conveyor_sdk.wire import record_pb2

TABLE = pa.table({"carrier": ["UA", "AA", "UA", "UA"], "fare": [Decimal("1.10")] * 4})


def tapped(payload: bytes = ipc.encode(TABLE)) -> wire.TappedRecords:
    record = record_pb2.Record(
        payload=payload,
        key=b"bucket",
        headers={"file": "a"},
        table={"rows": 4, "key_column": "carrier"},
        skipped_rows=[2],
    )
    return wire.TappedRecords(records=[{"stage": "s", "record": record}], passed=3, looked_at=3)


def test_rows_are_filtered_and_masked_one_by_one() -> None:
    opened = with_rows(tapped(), 'key == "UA"')

    shown = [as_data(one, ["fare"]) for one in opened.records]

    assert [one["value"] for one in shown] == [{"carrier": "UA", "fare": "***"}] * 2
    assert (shown[0]["key"], shown[0]["headers"], opened.looked_at) == ("UA", {"file": "a"}, 3)


def test_an_invalid_table_is_shown_by_its_size() -> None:
    (one,) = with_rows(tapped(b"garbage"), "").records

    shown = as_data(one, ())

    assert (shown["key"], shown["value"]) == ("", "an Arrow table of 3 rows and 7 bytes")


def test_without_pyarrow_a_table_is_shown_by_its_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    monkeypatch.delitem(sys.modules, ipc.__name__)
    monkeypatch.delattr(tables, "ipc")

    (one,) = with_rows(tapped(), "").records

    assert as_data(one, ())["value"].startswith("an Arrow table of 3 rows")
