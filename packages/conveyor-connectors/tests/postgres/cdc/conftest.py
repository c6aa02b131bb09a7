"""A database with logical replication, and a stage that reads it."""

import uuid
from contextlib import ExitStack

import psycopg
import pytest
from harness.servers.postgresql import LOGICAL, make_database, shared_postgresql

from conveyor_connectors.postgres.cdc.source import PostgresCdcSource
from conveyor_connectors.testing import Sidecar
from conveyor_connectors.testing.background import wait_until


class Source:
    """A new database with an empty table `t`."""

    def __init__(self, server, sidecar):
        self.name = f"db_{uuid.uuid4().hex[:12]}"
        self.url, self.sidecar, self.stage = make_database(server, self.name), sidecar, None
        self.sql("CREATE TABLE t (id int PRIMARY KEY, v text)")

    def sql(self, *statements):
        with psycopg.connect(self.url, autocommit=True) as connection:
            cursor = [connection.execute(one) for one in statements][-1]
            return cursor.fetchall() if cursor.description else None

    def config(self, **more):
        return {"url": self.url, "tables": ["t"], "slot": self.name, **more}

    def check(self, **more):
        return self.sidecar.check(PostgresCdcSource, self.config(**more))

    def open(self, resume=None, *, seek=False, **more):
        """Start the stage, or restart it with nothing committed."""
        self.stop()
        self.stage = self.sidecar.start(PostgresCdcSource, self.config(**more))
        return self.stage.open(resume, committed={}, seek=seek)

    def streaming(self, **more):
        """Return a reader that gets only the changes from now on."""
        reader = self.open(snapshot="never", **more)
        reader.read_until(lambda result: result.positions, "the slot")
        return reader

    def stop(self):
        if self.stage:
            self.stage.stop()
            wait_until(lambda: not self.slot("active"), "the slot to be released", 60)

    def slot(self, expression):
        rows = self.sql(
            f"SELECT {expression} FROM pg_replication_slots WHERE slot_name = '{self.name}'"
        )
        return rows[0][0] if rows else None


@pytest.fixture(scope="module")
def logical():
    with shared_postgresql(**LOGICAL) as uri:
        yield uri


@pytest.fixture
def source_on(tmp_path):
    with ExitStack() as stack:
        yield lambda uri: Source(uri, stack.enter_context(Sidecar(tmp_path)))


@pytest.fixture
def db(logical, source_on):
    return source_on(logical)
