"""A database with a table `numbers`, reached directly or through PgBouncer, and single calls."""

import asyncio
import secrets
from contextlib import ExitStack, closing

import psycopg
import pytest
from harness.servers.pgbouncer import pgbouncer
from harness.servers.postgresql import make_database

from conveyor_sdk import sink
from conveyor_sdk.databases import PostgresDatabase
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT
from conveyor_sdk.handlers.calls.record_requests import SinkRequest, TransformRequest
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.wire import closed_pb2, record_pb2, sink_pb2, transform_pb2

NAME = "server_faults"


class Site:
    """An emptied database. `admin` is a superuser's direct connection; `role` is an unused name."""

    name = NAME

    def __init__(self, uri, stack, is_pooled):
        self.role = f"r{secrets.token_hex(6)}"
        self.uri = uri
        self.is_pooled = is_pooled
        self.stack = stack
        with psycopg.connect(uri) as reset:
            reset.execute(f"ALTER DATABASE {NAME} RESET ALL")
        self.admin = self.connect(autocommit=True)
        self.admin.execute(
            "DROP SCHEMA public CASCADE; CREATE SCHEMA public; CREATE TABLE numbers (n int UNIQUE)"
        )

    def connect(self, **options):
        return self.stack.enter_context(closing(psycopg.connect(self.uri, **options)))

    def address(self, role="postgres"):
        uri = self.uri.replace("postgres@", f"{role}@")
        if self.is_pooled:
            return self.stack.enter_context(pgbouncer(uri, default_pool_size=1))
        return uri

    def database(self, role="postgres", **settings):
        for name, value in settings.items():
            self.admin.execute(f"ALTER DATABASE {self.name} SET {name} = '{value}'")
        return self.stack.enter_context(closing(PostgresDatabase(self.address(role))))

    @property
    def numbers(self):
        return [n for (n,) in self.admin.execute("SELECT n FROM numbers ORDER BY n")]


@pytest.fixture(scope="session")
def shared_database(postgresql):
    return make_database(postgresql, NAME)


@pytest.fixture(params=["direct", "pgbouncer"])
def site(request, shared_database):
    with ExitStack() as stack:
        yield Site(shared_database, stack, request.param == "pgbouncer")


@pytest.fixture
def direct(shared_database):
    with ExitStack() as stack:
        yield Site(shared_database, stack, False)


@pytest.fixture
def saver():
    """Return a function that makes a sink, which runs `before` and then inserts the number."""

    def make(database, before=lambda db, n: None):
        @sink(database=database)
        def save(n: int, db):
            before(db, n)
            db.execute(f"INSERT INTO numbers VALUES ({n})")

        return save

    return make


class Failures(dict):
    """The kind of failure by number; `reasons` has all their reasons."""

    reasons = ""


@pytest.fixture
def call():
    """Return a function that calls a service once. Each number is its own record ID."""

    def make(service, numbers, time=NO_LIMIT, turns=()):
        is_sink = isinstance(service, Sink)
        message = sink_pb2.SinkRequest(
            call=record_pb2.Call(pipeline="default/p", stage=service.name),
            records=[record_pb2.Record(payload=b"%d" % n) for n in numbers],
            lineage=b"".join(((1 << 100) + n).to_bytes(16, "big") for n in numbers),
            turns=turns,
        )
        if not is_sink:
            message = transform_pb2.TransformRequest(
                call=message.call, records=message.records, lineage=message.lineage
            )
        request = (SinkRequest if is_sink else TransformRequest).parse(message.SerializeToString())
        kind = sink_pb2.SinkResponse if is_sink else closed_pb2.ClosedTransformResponse
        failures = kind.FromString(asyncio.run(service.answer(request, time=time))).failures
        found = Failures(
            (
                numbers[one.index],
                record_pb2.FailureKind.Name(one.kind).removeprefix("FAILURE_KIND_"),
            )
            for one in failures
        )
        found.reasons = "\n".join(one.reason for one in failures)
        return found

    return make
