"""The crashes of `run_pipeline`, with several kinds of databases."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from deltalake import DeltaTable

from conveyor_sdk import sink, transform
from conveyor_sdk.databases import DeltaDatabase, FileDatabase
from conveyor_sdk.state import State
from conveyor_sdk.testing import run_pipeline, source_of


def test_an_async_transform_and_a_sink_count_once(target: Any) -> None:
    """Totals are exact although both stages handled records that were rolled back."""
    asked: Counter[str] = Counter()

    @transform(database=target.database)
    async def numbered(value: int, state: State) -> int:
        await asyncio.sleep(0)
        asked["transform"] += 1
        state.values("counts").add({"all": 1})
        return state.values("counts")["all"]

    @sink(database=target.database)
    def totals(number: int, db: Any) -> None:
        asked["sink"] += 1
        db.execute(target.add, (str(number),))

    run_pipeline(source_of(range(12)), numbered, totals, crashes=0.3, duplicate=True, seed=1)
    assert target.totals == {str(number): 1 for number in range(1, 13)}
    assert min(asked.values()) > 12


@pytest.mark.parametrize("kind", [FileDatabase, DeltaDatabase])
def test_files_and_tables_have_each_row_once(tmp_path: Path, kind: type) -> None:
    """Rolled-back rows appear in neither files nor Delta tables."""
    with closing(kind(tmp_path)) as database:

        @sink(database=database)
        def save(number: int, db: Any) -> None:
            db.write({"number": number}, *(["rows.csv"] if kind is FileDatabase else []))

        assert run_pipeline(source_of(range(8)), save, crashes=0.3, seed=1).crashes >= 2
    if kind is FileDatabase:
        found = [int(line) for line in (tmp_path / "rows.csv").read_text().split()[1:]]
    else:
        found = DeltaTable(tmp_path).to_pyarrow_table(engine="datafusion")["number"].to_pylist()
    assert sorted(found) == list(range(8))
