"""Arrow's kernels write a table as the same CSV that Python's writer gives for its rows."""

from __future__ import annotations

from datetime import datetime
from decimal import Decimal

import pyarrow as pa
import pytest

from conveyor_sdk.destinations.formats.row_lines import cell_of, csv_line
from conveyor_sdk.destinations.formats.table_lines import Cells

TIMES = [datetime(2, 1, 1), datetime(1969, 12, 31, 23, 59, 59, 1000), datetime(9998, 1, 1), None]
COLUMNS = [
    pa.array(["a", "", None, "a,b", "a\tb", '"é"', "a\rb", "\n", " a ", "\0", "\\"]),
    pa.array(["", None]),
    pa.array([0, None, 2**64 - 1], pa.uint64()),
    pa.array([1.0, float("nan"), None, 1e30]),
    pa.array([None, None], pa.float64()),
    pa.array([Decimal("1.50"), None]),
    pa.array([True, None]),
    pa.array([["a", "b"], None]),
    pa.nulls(2),
    *(pa.array(TIMES, pa.timestamp("us", zone)) for zone in (None, "UTC", "+02:00")),
]


@pytest.mark.parametrize("column", COLUMNS, ids=lambda column: str(column.type))
@pytest.mark.parametrize("delimiter", [",", "\t"])
def test_a_table_has_the_text_of_its_rows(column: pa.Array, delimiter: str) -> None:
    for table in (pa.table({"a": column}), pa.table({"a": column[1:]})):
        for header in (["a"], ["absent", "a"]):
            rows = [[cell_of(name, row.get(name)) for name in header] for row in table.to_pylist()]
            expected = b"\n".join(csv_line(row, delimiter) for row in rows)
            assert Cells(table).lines(header, delimiter) == expected


def test_invalid_text_is_rejected() -> None:
    with pytest.raises(ValueError, match="column 'a'"):
        Cells(pa.table({"a": pa.array([b"\xff"]).view(pa.string())}))
