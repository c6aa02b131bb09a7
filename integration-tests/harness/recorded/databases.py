"""A database of each kind that the SQL connectors support, and its content as SQL statements."""

from __future__ import annotations

import secrets
import sqlite3
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import duckdb
import psycopg

from harness.servers import mysql
from harness.servers.postgresql import drop_database, make_database, postgresql_program

KINDS = ("sqlite", "duckdb", "postgres", "mysql")


@dataclass(frozen=True)
class Database:
    """A database, with a client that is independent of the connectors.

    Attributes:
        kind: The name of its connector.
        config: The settings with which a connector finds it.
        connect: Opens a connection with autocommit.
    """

    kind: str
    config: dict[str, str]
    connect: Callable[[], Any]

    def sql(self, *statements: str) -> list[tuple[Any, ...]]:
        """Run statements on one connection, and return the rows of the last."""
        with closing(self.connect()) as connection, closing(connection.cursor()) as cursor:
            for statement in statements:
                cursor.execute(statement)
            return list(cursor.fetchall()) if cursor.description else []

    def dump(self) -> list[str]:
        """Return the statements that recreate it. A file needs none, because it is copied."""
        if self.kind == "postgres":
            return [postgresql_dump(self.config["url"])]
        statements = []
        if self.kind == "mysql":
            with closing(self.connect()) as connection:
                for (table,) in self.sql("SHOW TABLES"):
                    statements.append(self.sql(f"SHOW CREATE TABLE {table}")[0][1])
                    rows = map(connection.escape, self.sql(f"SELECT * FROM {table}"))
                    statements += [f"INSERT INTO {table} VALUES {row}" for row in rows]
        return statements


def postgresql_dump(url: str) -> str:
    """Return a database as plain SQL statements."""
    command = [postgresql_program("pg_dump"), "--inserts", "--no-owner", url]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    return "".join(
        f"{line}\n" for line in lines if line and not line.startswith(("--", "\\", "SET "))
    )


def in_file(kind: str, directory: Path) -> Database:
    """Return the SQLite or DuckDB database of a directory."""
    path = str(directory / f"shop.{kind}")
    if kind == "duckdb":
        return Database(kind, {"path": path}, lambda: duckdb.connect(path))
    return Database(kind, {"path": path}, lambda: sqlite3.connect(path, isolation_level=None))


@contextmanager
def on_postgresql(server: str, name: str = "") -> Iterator[Database]:
    """Create a database, by default with a unique name, and drop it afterwards."""
    name = name or f"shop_{secrets.token_hex(6)}"
    url = make_database(server, name)
    yield Database("postgres", {"url": url}, lambda: psycopg.connect(url, autocommit=True))
    drop_database(server, name)


@contextmanager
def on_mysql(port: int, name: str = "") -> Iterator[Database]:
    """Like `on_postgresql`. The collation is one that both MySQL and MariaDB have."""
    name = name or f"shop_{secrets.token_hex(6)}"
    server = Database("mysql", {}, lambda: mysql.connect(port))
    server.sql(f"CREATE DATABASE {name} CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci")
    url = f"mysql://root@127.0.0.1:{port}/{name}"
    yield Database("mysql", {"url": url}, lambda: mysql.connect(port, name))
    server.sql(f"DROP DATABASE {name}")
