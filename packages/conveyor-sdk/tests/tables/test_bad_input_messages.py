"""Mistakes that a new user of tables makes, and the messages that they produce."""

import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime
from pathlib import Path

import polars as pl
import pyarrow as pa
import pytest

from conveyor_sdk import source, transform
from conveyor_sdk.errors import DefinitionError
from conveyor_sdk.readers import csv_tables
from conveyor_sdk.tables import deduplicate
from conveyor_sdk.testing import run_pipeline

ROWS = pa.table({"at": [datetime(2024, 7, 1, tzinfo=UTC)] * 2, "n": [1, 2]})

IMPORTS = """
import importlib, sys

class Absent:
    def find_spec(self, name, path, target=None):
        if name in ("pyarrow", "numpy"):
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)

sys.meta_path.insert(0, Absent())
from conveyor_sdk.readers import csv_rows
for path in sys.argv[1:]:
    package, name = path.split(".")
    try:
        getattr(importlib.import_module(f"conveyor_sdk.{package}"), name)
    except ImportError as error:
        print(error)
"""


@source(bounded=True, stable_offsets=True, event_time="at")
async def rows(resume: int | None) -> AsyncIterator[tuple[pa.Table, int]]:
    if not resume:
        yield ROWS, 0


def test_an_import_names_the_missing_extra() -> None:
    paths = ["tables.aggregate", "tables.count"]
    paths += [f"readers.{kind}_tables" for kind in ("csv", "jsonl", "parquet")]
    command = [sys.executable, "-c", IMPORTS, *paths]
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    for path, line in zip(paths, printed.splitlines(), strict=True):
        assert line.startswith(f"cannot import {path.partition('.')[2]}: ")
        assert line.endswith("install the extra conveyor-sdk[tables]")


@pytest.mark.long
@pytest.mark.parametrize(
    ("absent", "advice"),
    [("conveyor_sql", "need the package conveyor-sql"), ("duckdb", "extra conveyor-sdk[sql]")],
)
def test_importing_sql_names_what_is_missing(absent: str, advice: str) -> None:
    program = (
        "import sys\n"
        f"sys.modules[{absent!r}] = None\n"
        "from conveyor_sdk.tables import aggregate\n"
        "from conveyor_sdk.tables import sql"
    )
    run = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=False
    )
    error = run.stderr.splitlines()[-1]
    assert error.startswith("ModuleNotFoundError: cannot import sql: ")
    assert advice in error


def test_the_remedy_follows_a_message_that_ends_with_a_line_break() -> None:
    @transform
    def failing(frame: pl.DataFrame) -> None:
        raise ValueError("no such column\n")

    [letter] = run_pipeline(rows, failing).dead_letters
    assert "no such column. Every row" in letter.reason


def test_a_cell_of_another_type_has_a_remedy(tmp_path: Path) -> None:
    path = tmp_path / "sales.csv"
    path.write_text("id,qty\n1,2\n2,n/a\n")
    [(table, offsets)] = csv_tables(path, None, schema=pa.schema({"qty": pa.int64()}))
    [bad] = offsets.bad_rows
    assert table["qty"].to_pylist() == [2]
    assert "column 'qty'" in bad.reason
    assert bad.reason.endswith("Correct the value, or declare another type with schema=")


@pytest.mark.parametrize(
    "emptied", [lambda table: table.select([]), lambda table: table.to_pandas()[[]]]
)
def test_rows_without_columns_are_not_filtered(emptied: Callable[[pa.Table], object]) -> None:
    @transform
    def project(table: pa.Table) -> object:
        return emptied(table)

    run = run_pipeline(rows, project)
    [letter] = run.dead_letters
    assert letter.reason.startswith("stage project: the table has rows but no columns")
    assert run.filtered == 0


def test_an_operator_with_an_empty_schema_is_named() -> None:
    with pytest.raises(DefinitionError, match=r"^transform unique: schema= has no columns"):
        deduplicate("unique", by=["n"], within="1h", schema=pa.schema([]))
