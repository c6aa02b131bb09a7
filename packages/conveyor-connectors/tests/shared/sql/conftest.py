"""`db`, an empty database of each dialect with a client that is independent of the connectors."""

import secrets
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field, replace
from importlib import import_module
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from conveyor_connectors.testing import Sidecar, write_sink


@dataclass
class Db:
    dialect: str
    directory: Path
    name: str = field(default_factory=lambda: f"t{secrets.token_hex(6)}")
    port: int = 0
    written: int = 0

    @property
    def sink(self):
        module = import_module(f"conveyor_connectors.{self.dialect}.sink")
        return getattr(module, f"{self.dialect.title()}Sink")

    @property
    def source(self):
        module = import_module(f"conveyor_connectors.{self.dialect}.source")
        return getattr(module, f"{self.dialect.title()}Source")

    @property
    def path(self):
        return self.directory / f"shop.{self.dialect}"

    def url(self, user=None, port=None):
        scheme, admin = ("mysql", "root") if self.dialect == "mysql" else ("postgresql", "postgres")
        return f"{scheme}://{user or admin}@127.0.0.1:{port or self.port}/{self.name}"

    def config(self, **more):
        place = {"url": self.url()} if self.port else {"path": str(self.path)}
        return {**place, "table": "t", **more}

    def connect(self):
        """Return a connection with autocommit, on which double quotes enclose identifiers."""
        if self.dialect == "sqlite":
            return sqlite3.connect(self.path, isolation_level=None)
        if self.dialect == "duckdb":
            import duckdb

            return duckdb.connect(self.path)
        if self.dialect == "postgres":
            import psycopg

            return psycopg.connect(self.url(), autocommit=True)
        from harness.servers.mysql import connect

        connection = connect(self.port, self.name)
        connection.query("SET sql_mode = 'ANSI_QUOTES', time_zone = '+00:00'")
        return connection

    def sql(self, *statements):
        """Run statements, and return the rows of the last as dictionaries."""
        with closing(self.connect()) as connection, closing(connection.cursor()) as cursor:
            for statement in statements:
                cursor.execute(statement)
            names = [one[0] for one in cursor.description or ()]
            return (
                [dict(zip(names, row, strict=True)) for row in cursor.fetchall()] if names else []
            )

    def rows(self, columns="*", table="t"):
        return [
            tuple(row.values()) for row in self.sql(f"SELECT {columns} FROM {table} ORDER BY 1")
        ]

    def write(self, items, **config):
        """Write new records, and return the reasons of the dead letters."""
        first, self.written = self.written, self.written + 100_000
        result = write_sink(self.sink, self.config(**config), self.directory, items, first=first)
        return [one.reason for one in result.dead_letters]

    def read(self, resume=None, **config):
        """Read to the end. Return the rows, records, dead letters and every position."""
        with Sidecar(self.directory) as sidecar:
            reader = sidecar.start(self.source, self.config(**config)).open(resume)
            return replace(reader.read(), positions=[one.positions for one in reader.steps])

    def problems(self, model, **config):
        with Sidecar(self.directory) as sidecar:
            findings = sidecar.check(model, self.config(**config))
        return [one for one in findings if one.status != "ok"]


@pytest.fixture
def sqlite_db(tmp_path):
    return Db("sqlite", tmp_path)


@pytest.fixture
def duckdb_db(tmp_path):
    return Db("duckdb", tmp_path)


@pytest.fixture
def postgres_db(tmp_path, postgresql):
    from harness.servers.postgresql import drop_database, make_database

    db = Db("postgres", tmp_path, port=urlsplit(postgresql).port)
    make_database(postgresql, db.name)
    yield db
    drop_database(postgresql, db.name)


@pytest.fixture
def mysql_db(tmp_path, mysql):
    from harness.servers.mysql import connect

    db = Db("mysql", tmp_path, port=mysql)
    with closing(connect(mysql)) as connection:
        connection.query(f"CREATE DATABASE {db.name} CHARACTER SET utf8mb4")
    return db


_DUCKDB = pytest.param("duckdb", marks=pytest.mark.long)
_POSTGRES = pytest.param("postgres", marks=[pytest.mark.servers, pytest.mark.long])
_SHORT_POSTGRES = pytest.param("postgres", marks=pytest.mark.servers)
_MYSQL = pytest.param("mysql", marks=[pytest.mark.servers, pytest.mark.long])


@pytest.fixture(params=["sqlite", _DUCKDB, _POSTGRES, _MYSQL])
def db(request):
    return request.getfixturevalue(f"{request.param}_db")


@pytest.fixture(params=["sqlite", "duckdb", _SHORT_POSTGRES, _MYSQL])
def main_db(request):
    """Like `db`, but only MySQL is `long`, for the tests that every change runs."""
    return request.getfixturevalue(f"{request.param}_db")


@pytest.fixture(params=[_POSTGRES, _MYSQL])
def server_db(request):
    return request.getfixturevalue(f"{request.param}_db")
