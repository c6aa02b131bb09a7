"""Reference tables from files and databases."""

import gzip
import sqlite3
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from uuid import UUID, uuid4

import duckdb
import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pymysql
import pytest
from harness.servers.minio import CREDENTIALS
from harness.servers.postgresql import make_database

from conveyor_connectors.policy import Forbidden
from conveyor_connectors.query.references.reading import read_reference
from conveyor_connectors.query.references.settings import ReferenceTable
from conveyor_sdk import Busy


@pytest.fixture
def read(stage, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return lambda limit=1 << 20, **config: read_reference(ReferenceTable(**config), stage, limit)


def test_files_are_combined_by_column_name(read):
    Path("a.csv").write_bytes("Shops\r\n\r\nshop;rate\r\n007;1.50\r\n".encode("utf-16"))
    Path("b.jsonl.gz").write_bytes(gzip.compress(b'{"rate": 2.25, "SHOP": "b"}\n'))
    pq.write_table(pa.table({"shop": ["c"], "rate": [None]}), "c.parquet")
    assert read(path="*.*", types={"rate": "decimal(4,2)"}).to_pydict() == {
        "shop": ["007", "b", "c"],
        "rate": [Decimal("1.50"), Decimal("2.25"), None],
    }


def test_a_file_without_rows_keeps_its_columns(read):
    empty = pa.schema({"shop": pa.string(), "n": pa.int64()}).empty_table()
    Path("a.csv").write_text("shop,n\n")
    Path("a.jsonl").write_text("\n")
    pq.write_table(empty, "a.parquet")
    assert read(path="a.csv", types={"n": "integer"}) == read(path="a.parquet") == empty
    assert read(path="a.jsonl", types={"shop": "text", "n": "integer"}) == empty


@pytest.mark.parametrize(
    ("name", "text", "reason"),
    [
        ("a.csv", "shop,n\na,1\nb,x\n", "a.csv, line 3: column 'n'"),
        ("a.csv", "shop,n\n" + "a,1\n" * 20, "exceeds `maxMemory`"),
        ("a.jsonl", '{"n": 1}\n{"n', "a.jsonl, line 2"),
        ("a.jsonl", "", "is empty"),
        ("a.parquet", "PAR1", "not a complete Parquet file"),
        ("b.csv", "", "no files match"),
    ],
)
def test_a_table_is_never_read_in_part(read, name, text, reason):
    Path(name).write_text(text)
    with pytest.raises(Busy, match=reason):
        read(100, path="a.*", types={"n": "integer"})


@pytest.mark.parametrize("more", [{}, {"table": "shops"}])
def test_a_link_does_not_lead_out_of_the_policy(read, tmp_path_factory, more):
    outside = tmp_path_factory.mktemp("outside") / "shops.csv"
    outside.write_text("shop\na\n")
    Path("shops.csv").symlink_to(outside)
    with pytest.raises(Forbidden):
        read(path="shops.csv", **more)


@pytest.mark.long
def test_objects_are_read_from_s3(stage, minio):
    minio.make_bucket(bucket := f"references-{uuid4().hex}")
    with closing(minio.client()) as client:
        client.put_object(Bucket=bucket, Key="shops/a.csv", Body=b"shop\na\n")
    s3 = {
        "endpoint": minio.endpoint,
        "accessKeyId": CREDENTIALS["AWS_ACCESS_KEY_ID"],
        "secretAccessKey": CREDENTIALS["AWS_SECRET_ACCESS_KEY"],
    }
    table = ReferenceTable(path=f"s3://{bucket}/shops", s3=s3)
    with pytest.raises(Forbidden):
        read_reference(table, stage, 1000)
    policy = stage.policy.model_copy(update={"read": (table.path,)})
    assert read_reference(table, replace(stage, policy=policy), 1000).to_pydict() == {"shop": ["a"]}


@contextmanager
def database(request, dialect):
    """Yield a function that runs a statement, and the config for the database."""
    name = f"references_{uuid4().hex}"
    if dialect == "postgresql":
        url = make_database(request.getfixturevalue(dialect), name)
        with psycopg.connect(url) as connection:
            yield connection.execute, {"url": url}
    elif dialect == "mysql":
        port = request.getfixturevalue(dialect)
        with pymysql.connect(host="127.0.0.1", port=port, user="root", autocommit=True) as server:
            server.query(f"CREATE DATABASE {name}")
            server.select_db(name)
            server.query("SET time_zone = '+00:00'")
            yield server.query, {"url": f"mysql://root@127.0.0.1:{port}/{name}"}
    else:
        with closing((sqlite3 if dialect == "sqlite" else duckdb).connect("shop.db")) as file:
            yield file.execute, {"path": "shop.db"}
            file.commit()


SERVERS = [pytest.param(name, marks=pytest.mark.long) for name in ("postgresql", "mysql")]


@pytest.mark.parametrize("dialect", ["sqlite", "duckdb", *SERVERS])
def test_a_view_is_read_with_its_types(read, request, dialect):
    noon = datetime(2026, 1, 1, 12, tzinfo=UTC)
    columns = {
        "id": ("BIGINT", "9007199254740993", 2**53 + 1),
        "city": ("TEXT", "'Zürich'", "Zürich"),
        "rate": ("DECIMAL(6,2)", "1.10", Decimal("1.10")),
        "share": ("DOUBLE PRECISION", "0.1", 0.1),
        "active": ("BOOLEAN", "true", True),
        "opened": ("DATE", "'2026-01-01'", date(2026, 1, 1)),
        "opens": ("TIME", "'12:00:00'", noon.time()),
        "logo": ("BYTEA", "'a'", b"a")
        if dialect in ("postgresql", "duckdb")
        else ("BLOB", "X'61'", b"a"),
    }
    if dialect == "mysql":
        columns["seen"] = ("TIMESTAMP NULL", "'2026-01-01 12:00:00'", noon)
    else:
        columns["seen"] = ("TIMESTAMPTZ", "'2026-01-01 14:00:00+02:00'", noon)
        columns["tags"] = ("JSON", "'[1]'", "[1]")
    if dialect in ("postgresql", "duckdb"):
        columns["token"] = ("UUID", f"'{UUID(int=7)}'", UUID(int=7))
    with database(request, dialect) as (run, config):
        run(f"CREATE TABLE t ({', '.join(f'{name} {one[0]}' for name, one in columns.items())})")
        run(f"INSERT INTO t VALUES ({', '.join(one[1] for one in columns.values())})")
        run("INSERT INTO t (id) VALUES (NULL)")
        run("CREATE VIEW shops AS SELECT * FROM t")
    expected = {name: [one[2], None] for name, one in columns.items()}
    assert read(**config, table="shops").to_pydict() == expected
    some = read(**config, table="t", columns=["RATE"], types={"RATE": "float"})
    assert some.to_pydict() == {"rate": [1.1, None]}
    with pytest.raises(Busy, match="raise `maxMemory`"):
        read(1000, **config, table="t")
    with pytest.raises(Busy, match="does not exist"):
        read(**config, table="other")


def test_a_value_of_another_type_in_sqlite_is_named(read, request):
    with database(request, "sqlite") as (run, config):
        run("CREATE TABLE t (n INTEGER, untyped)")
        run("INSERT INTO t VALUES (1, 1), ('n/a', 2)")
    with pytest.raises(Busy, match="column 'n': 'n/a' is not a valid integer"):
        read(**config, table="t")
    table = read(**config, table="t", types={"n": "text"})
    assert table.to_pydict() == {"n": ["1", "n/a"], "untyped": [1, 2]}
