"""A search for bad rows leaves nothing behind in a real database."""

import json
from typing import Any

import pyarrow as pa

from conveyor_sdk import Reject, sink, transform
from conveyor_sdk.state import State
from conveyor_sdk.testing import run_pipeline, source_of


@transform
def words(first: int) -> pa.Table:
    return pa.table({"word": [str(n) for n in range(first, first + 8)]})


def test_a_sink_writes_all_but_the_row_that_the_database_rejects(target: Any) -> None:
    with target._connect() as connection:
        connection.execute("INSERT INTO totals VALUES ('11', 7)")

    @sink(destination=target.database)
    def save(table: pa.Table, db: Any) -> None:
        db.write(table.append_column("times", pa.repeat(1, len(table))), "totals")

    result = run_pipeline(source_of([0, 8, 16]), words, save, attempts=2, crashes=0.2, seed=1)
    assert target.totals == {str(n): 1 for n in range(24)} | {"11": 7}
    assert [json.loads(letter.payload) for letter in result.dead_letters] == [{"word": "11"}]


def test_a_transform_counts_all_but_the_rejected_row(target: Any) -> None:
    @transform(database=target.database)
    def counted(table: pa.Table, state: State) -> None:
        counts = state.values()
        counts["rows"] = counts.get("rows", 0) + len(table)
        if "11" in table["word"].to_pylist():
            raise Reject("eleven")

    @counted.at_end
    def total(state: State) -> pa.Table:
        return pa.table({"rows": [state.values()["rows"]]})

    result = run_pipeline(source_of([0, 8, 16]), words, counted, crashes=0.2, seed=1)
    assert (result.written, len(result.dead_letters)) == ([{"rows": 23}], 1)
