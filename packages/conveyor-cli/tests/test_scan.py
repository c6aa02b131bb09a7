"""`conveyor scan` without sidecars: invalid arguments, empty tables and output formats."""

from __future__ import annotations

import io
import json
from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import click
import pyarrow as pa
import pyarrow.parquet
import pytest
from click.testing import CliRunner, Result

from conveyor_cli.scan.arrow_output import print_arrow

Run = Callable[..., Result]

ROWS = pa.table(
    {
        "key": [b"text", b"\xff\x00", None],
        "at": pa.array([datetime(2026, 1, 2, tzinfo=UTC), None, None], pa.timestamp("ms", "UTC")),
        "n": pa.array([1, 2, None], pa.uint64()),
    }
)


def printed(form: str, rows: pa.Table = ROWS) -> Result:
    @click.command
    def show() -> None:
        print_arrow(rows, form, kind="t", missing={"a": "it is unavailable"})

    result = CliRunner().invoke(show)
    assert result.exit_code == 0, result.output
    return result


def test_rows_are_written_in_every_form() -> None:
    data = json.loads(printed("json").stdout)
    assert data["rows"][0] == {"key": "text", "at": "2026-01-02T00:00:00Z", "n": 1}
    assert data["rows"][1] == {"key": "base64:/wA=", "at": None, "n": 2}
    assert data["missing"] == [{"name": "a", "reason": "it is unavailable"}]
    lines = printed("csv").stdout.splitlines()
    assert lines[:2] == ['"key","at","n"', '"text",2026-01-02 00:00:00.000Z,1']
    assert pyarrow.parquet.read_table(io.BytesIO(printed("parquet").stdout_bytes)).equals(ROWS)
    assert printed("table").stdout.splitlines()[1].split() == [
        "text",
        "2026-01-02",
        "00:00:00Z",
        "1",
    ]
    assert printed("table", ROWS.slice(0, 0)).stderr == "no rows on the sidecars that responded\n"
    sums = pa.table({"total": [Decimal(2**70)], "price": [Decimal("1.50")]})
    assert json.loads(printed("json", sums).stdout)["rows"] == [{"total": 2**70, "price": "1.50"}]


@pytest.mark.parametrize(
    ("arguments", "match"),
    [
        (["letters"], "'letters' is not one of 'dead_letters', 'ledgers'"),
        (["positions", "--where", "finished ="], "at character 11 of the filter, the end"),
        (
            ["positions", "--where", "stage = 'a"],
            "the quote at character 9 of the filter is not closed",
        ),
        (
            ["positions", "--where", "stage = 'it's'"],
            "to include a ' inside quotes, write it twice",
        ),
        (
            ["positions", "--where", "nothing = 1"],
            "there is no column 'nothing'; the columns are pipeline",
        ),
        (["positions", "--columns", "stage,nothing"], "there is no column 'nothing'"),
        (
            ["positions", "--sql", "SELECT 1", "--columns", "stage"],
            "--columns cannot be combined with --sql",
        ),
        (["positions", "--sql", "SELEC"], "--sql: Parser Error"),
    ],
)
def test_what_cannot_be_meant_is_a_wrong_command_line(
    run: Run, arguments: list[str], match: str
) -> None:
    assert match in run("scan", *arguments, code=2).stderr


def test_a_cluster_without_rows_has_tables_all_the_same(run: Run) -> None:
    assert json.loads(run("scan", "positions", "-o", "json").stdout)["rows"] == []
    assert "no sidecar is registered" in run("scan", "dead_letters", code=4).stderr
    counted = run(
        "scan", "ledgers", "--partial", "--sql", "SELECT count(*) AS n FROM ledgers", "-o", "json"
    )
    assert json.loads(counted.stdout)["rows"] == [{"n": 0}]


def test_sql_sees_the_table_and_no_files(run: Run, tmp_path: Path) -> None:
    file = tmp_path / "secret.csv"
    file.write_text("a\n1\n")
    query = f"SELECT * FROM read_csv('{file}')"
    assert "--sql: Permission Error" in run("scan", "positions", "--sql", query, code=2).stderr
