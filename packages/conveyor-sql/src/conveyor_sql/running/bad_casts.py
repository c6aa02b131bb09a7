"""Finds the rows that fail a cast by the text that DuckDB's error quotes.

That takes about two queries for each bad row, whereas bisection takes ten or more.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from contextlib import suppress

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from conveyor_sdk.errors import CodecError, Partial, Reject
from conveyor_sdk.handlers.tabular.bad_rows import BAD_ROWS_MAX
from conveyor_sdk.tables.operators.keys import Integers
from conveyor_sql.errors import DataError, LimitError, QueryError

SEARCH_S = 2.0
"""How long one search may take. The other bad rows are found on redelivery."""
_QUOTED = re.compile(r"""(?:string|format:|range:) (['"])(.*?)\1[ ,]""")
_ROWS_MIN = 16
_SAMPLE_ROWS = 3


def rejection(
    error: DataError, table: pa.Table, attempt: Callable[[pa.Table], object]
) -> Partial | Reject:
    """Return the outcome of a table that has failed. A `Reject` leaves the search to bisection.

    Args:
        error: Why it has failed.
        table: The rows. One is listed only if it also fails alone.
        attempt: Runs the query on some rows. Raising the result must undo its effects.
    """

    def failure(rows: pa.Table) -> str:
        try:
            attempt(rows)
        except DataError as found:
            return str(found)
        return ""

    bad: dict[int, Exception] = {}
    rest, suspects = np.ones(len(table), bool), _quoted_rows(str(error), table)
    sample = np.linspace(0, len(table) - 1, _SAMPLE_ROWS).astype(int)
    deadline = time.monotonic() + SEARCH_S
    with suppress(Reject, CodecError, LimitError, QueryError):
        # A table without good rows should become one dead letter, which bisection decides.
        if len(suspects) and not all(failure(table.slice(row, 1)) for row in sample):
            while len(suspects) and len(bad) < BAD_ROWS_MAX and time.monotonic() < deadline:
                row, suspects = int(suspects[0]), suspects[1:]
                if not (why := failure(table.slice(row, 1))):
                    break  # The text is in another column, or the query filters the row.
                bad[row], rest[row] = Reject(why), False
                if not len(suspects):
                    others = table.filter(rest)
                    suspects = np.flatnonzero(rest)[_quoted_rows(failure(others), others)]
    return Partial(bad) if bad else Reject(str(error))


def _quoted_rows(message: str, table: pa.Table) -> Integers:
    """Return the rows that have the quoted text in any column. A small table has none."""
    found = np.zeros(len(table), bool)
    if len(table) >= _ROWS_MIN and (quoted := _QUOTED.search(message)):
        for column in table.columns:
            if pa.types.is_string(column.type) or pa.types.is_large_string(column.type):
                found |= pc.equal(column, quoted[2]).fill_null(False).to_numpy()
    return np.flatnonzero(found)
