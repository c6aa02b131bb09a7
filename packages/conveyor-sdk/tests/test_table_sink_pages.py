"""The samples under "Write tables" in the pages about destinations run as they are printed."""

import re
import sqlite3
from contextlib import closing
from pathlib import Path

import duckdb
import psycopg
import pytest
from harness.servers.postgresql import make_database

from conveyor_sdk.testing import run_pipeline, source_of

DOCS = Path(__file__).parents[3] / "docs"
SALES = [{"product": "tea", "total": 1}, {"product": "tea", "total": 2}]


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(page, file, handler, rows):
    text = (DOCS / page).read_text()
    names = {"__name__": "page"}
    exec("".join(re.findall(rf'```python title="{file}"\n(.*?)```', text, re.DOTALL)), names)
    with closing(names[handler].database):
        return run_pipeline(source_of(rows), names[handler]).dead_letters


def test_postgresql_upserts_and_one_bad_row_is_one_dead_letter(postgresql, monkeypatch):
    uri = make_database(postgresql, "table_sink_page")
    monkeypatch.setenv("SHOP_DATABASE", uri)
    with psycopg.connect(uri, autocommit=True) as reader:
        reader.execute("CREATE TABLE orders (id int PRIMARY KEY, total smallint)")
        orders = [{"id": n, "total": total} for n, total in [(1, 1), (1, 2), (2, 70_000), (3, 3)]]
        (letter,) = run("postgresql.md", "load.py", "load", orders)
        assert "column total" in letter.reason
        assert reader.execute("SELECT * FROM orders ORDER BY id").fetchall() == [(1, 2), (3, 3)]


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # The page leaves `setup` open.
def test_sqlite_upserts():
    assert not run("exactly-once.md", "totals.py", "latest", SALES)
    with closing(sqlite3.connect("totals.sqlite")) as reader:
        assert reader.execute("SELECT * FROM totals").fetchall() == [("tea", 2)]


@pytest.mark.parametrize(
    ("page", "handler", "written"),
    [("files.md", "lake", "lake"), ("delta-lake.md", "load", "sales")],
)
def test_parquet_and_delta_get_every_row(page, handler, written):
    assert not run(page, f"{handler}.py", handler, SALES)
    rows = duckdb.sql(f"FROM '{written}/*.parquet' ORDER BY total").fetchall()
    assert rows == [("tea", 1), ("tea", 2)]
