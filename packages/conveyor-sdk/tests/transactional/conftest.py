"""A SQLite file and a PostgreSQL server, each with a table of non-idempotent totals."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import psycopg
import pytest
from harness.servers.minio import CREDENTIALS, REGION, MinioServer
from harness.servers.postgresql import drop_database, make_database

from conveyor_sdk.carrier import Origin, encode_call, lineage
from conveyor_sdk.carrier.requests import record_field, request_parts
from conveyor_sdk.databases import Database, PostgresDatabase, SqliteDatabase
from conveyor_sdk.wire import record_pb2

CREATE = "CREATE TABLE totals (word TEXT PRIMARY KEY, times INTEGER)"
ADD = {
    "sqlite": "INSERT INTO totals VALUES (?, 1) ON CONFLICT (word) DO UPDATE SET times = times + 1",
    "postgresql": "INSERT INTO totals VALUES (%s, 1)"
    " ON CONFLICT (word) DO UPDATE SET times = totals.times + 1",
}


class Target:
    """A database with a table of totals that handlers increment."""

    def __init__(self, kind: str, database: Database, connect: Callable[[], Any]) -> None:
        self.add = ADD[kind]
        self.database = database
        self._connect = connect
        with connect() as connection:
            connection.execute(CREATE)

    @property
    def totals(self) -> dict[str, int]:
        """The contents of the table."""
        with self._connect() as connection:
            return dict(connection.execute("SELECT word, times FROM totals").fetchall())

    @property
    def notes(self) -> int:
        """The number of deduplication records."""
        with self._connect() as connection:
            found = connection.execute("SELECT count(*) FROM conveyor_written").fetchone()
            return int(found[0])


@pytest.fixture(params=["sqlite", "postgresql"])
def target(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Target]:
    """An empty database."""
    made = _target(request, tmp_path)
    yield made
    made.database.close()


def _target(request: pytest.FixtureRequest, tmp_path: Path) -> Target:
    if request.param == "sqlite":
        path = tmp_path / "totals.sqlite"
        return Target("sqlite", SqliteDatabase(path), lambda: sqlite3.connect(path))
    server = request.getfixturevalue("postgresql")
    name = f"t{abs(hash(request.node.nodeid))}"
    uri = make_database(server, name)
    request.addfinalizer(lambda: drop_database(server, name))
    return Target("postgresql", PostgresDatabase(uri), lambda: psycopg.connect(uri))


@pytest.fixture(scope="session")
def bucket(minio: MinioServer) -> dict[str, str]:
    """The storage options of an S3-compatible server with the bucket `lake`."""
    minio.make_bucket("lake")
    options = {"AWS_ENDPOINT_URL": minio.endpoint, "AWS_REGION": REGION, "AWS_ALLOW_HTTP": "true"}
    return options | CREDENTIALS


CallOf = Callable[..., bytes]


@pytest.fixture
def call_of() -> CallOf:
    """Return a function that builds a serialized call with records of one partition.

    It takes their offsets, the offset below which all are acknowledged, and the pipeline's
    incarnation.
    """
    origin = Origin("p", "numbers", "0")

    def made(offsets: Sequence[int], ended: int = 0, incarnation: int = 0) -> bytes:
        records = [record_pb2.Record(payload=str(one).encode()) for one in offsets]
        body = b"".join([record_field(one.SerializeToString()) for one in records])
        known = b"".join([lineage(origin, one, 0) for one in offsets])
        call = encode_call(
            record_pb2.Call(pipeline="default/p", stage="count", incarnation=incarnation)
        )
        mark = lineage(origin, ended, 0) if ended else b""
        return b"".join(request_parts(call, [body], known, 7, ended=mark))

    return made
