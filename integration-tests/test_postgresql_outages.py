"""PostgreSQL outages that take real time: a long lock under a cluster, and a vanished machine."""

import asyncio
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
import pytest
from harness import namespaces
from harness.apps import app
from harness.deployment import deployed
from harness.servers.pgbouncer import pgbouncer
from harness.servers.postgresql import make_database, postgresql_server

from conveyor_cli.processes import wait_until
from conveyor_sdk import Busy
from conveyor_sdk.databases import PostgresDatabase

pytestmark = [pytest.mark.long, pytest.mark.servers]

PAGE = Path(__file__).parents[1] / "docs" / "postgresql.md"
PIPELINE = """
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: numbers}
spec:
  delivery: exactly-once
  stages:
    - {id: numbers, source: numbers}
    - {id: save, sink: save, timeout: 3s, retry: {attempts: 1, max: 1s}}
  edges:
    - {from: numbers, to: save}
"""
SINK = """
import sys
from conveyor_sdk import run, sink
from conveyor_sdk.databases import PostgresDatabase

@sink(database=PostgresDatabase(sys.argv.pop()))
def save(rows: list[dict], db):
    db.cursor().executemany("INSERT INTO numbers VALUES (%(partition)s, %(offset)s)", rows)
    if {"partition": "a", "offset": 50} in rows:
        db.execute("SET LOCAL statement_timeout = 300")
        db.execute("SELECT pg_sleep(seconds) FROM delay")

run()
"""


@pytest.mark.asyncio
@pytest.mark.timeout(300)
async def test_why_names_a_lock_and_a_slow_record_and_nothing_is_lost(tmp_path, postgresql):
    """With a single attempt, any failure that counted would be a dead letter."""
    uri = make_database(postgresql, "outages")
    with psycopg.connect(uri, autocommit=True) as admin:
        admin.execute(
            "CREATE TABLE numbers (p text, n int); CREATE TABLE delay AS SELECT 9 seconds"
        )
        admin.execute("BEGIN; LOCK TABLE numbers")

        def count():
            return admin.execute("SELECT count(*), count(DISTINCT (p, n)) FROM numbers").fetchone()

        async with deployed(tmp_path, routers=1, environment={"NUMBERS_COUNT": "100"}) as running:

            async def why_says(text):
                async def says():
                    return text in " ".join(
                        (await running.conveyor("why", "numbers", expect=None)).split()
                    )

                await wait_until(says, text, timeout_seconds=90)

            running.cluster.add_service("numbers", app("numbers_source"))
            running.cluster.add_service("save", [sys.executable, "-c", SINK, uri])
            running.cluster.start()
            await running.wait_for_services(2)
            await running.apply(PIPELINE)
            await why_says("PostgreSQL has not responded")
            await asyncio.sleep(10)
            admin.execute("COMMIT")
            await wait_until(lambda: count() == (199, 199), "all but one", timeout_seconds=90)
            await why_says("statement timeout")
            admin.execute("DELETE FROM delay")
            await running.wait_for_phase("numbers", "Completed", timeout_seconds=60)
        assert count() == (200, 200)


@pytest.mark.parametrize("is_pooled", [False, True])
def test_a_vanished_machine_loses_its_locks_and_notices(is_pooled):
    """One client is idle in its transaction and one runs a statement when all packets get lost."""
    if reason := namespaces.why_not():
        pytest.skip(reason)
    settings = {"listen_addresses": "*", "idle_in_transaction_session_timeout": "2h"}
    if is_pooled:
        settings["client_connection_check_interval"] = "5s"
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        near, far = stack.enter_context(namespaces.network(2))
        server = near.within(lambda: stack.enter_context(postgresql_server(**settings)))
        with (server.data / "pg_hba.conf").open("a") as file:
            file.write(f"host all all {far.address}/32 trust\n")
        server.stop()
        near.within(server.start)
        admin = stack.enter_context(
            near.within(lambda: psycopg.connect(server.uri, autocommit=True))
        )
        uri = server.uri
        if is_pooled:
            documented = dict(re.findall(r"^(tcp_\w+) = (\d+)$", PAGE.read_text(), re.MULTILINE))
            bouncer = pgbouncer(uri, listen_addr="*", **documented)
            uri = near.within(lambda: stack.enter_context(bouncer))
        database = PostgresDatabase(uri.replace("127.0.0.1", near.address))
        stack.enter_context(closing(database))

        def wait_for(query, expected):
            while admin.execute(f"SELECT count(*) FROM {query}").fetchone() != (expected,):
                time.sleep(0.2)

        def sleep_in_server():
            with database.transaction() as busy:
                busy.take_state("busy")
                busy.connection.execute("SELECT pg_sleep(7200)")

        def create_tables():
            with database.transaction() as first:
                first.take_state("first")

        far.within(create_tables)
        idle = database.transaction()
        far.within(idle.__enter__).take_state("idle")
        sleeper = pool.submit(far.within, sleep_in_server)
        wait_for("pg_stat_activity WHERE wait_event = 'PgSleep'", 1)
        wait_for("pg_locks WHERE locktype = 'advisory'", 2)
        near.filter.drop({far.address: 100})
        far.filter.drop({near.address: 100})
        wait_for("pg_locks WHERE locktype = 'advisory'", 0)
        assert isinstance(sleeper.exception(60), Busy)
        with pytest.raises(Busy):
            idle.__exit__(None, None, None)
