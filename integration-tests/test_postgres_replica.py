"""A PostgreSQL copy equals its source after writes, schema changes and kills of every process."""

from __future__ import annotations

import asyncio
import itertools
import random
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import psycopg
import pytest
from click.testing import CliRunner
from harness.deployment import Deployment
from harness.replica import MANIFEST, PGBENCH_TABLES, manifest, pgbench, replica_site, sql
from harness.servers.postgresql import LOGICAL, postgresql_server

from conveyor_cli.main import cli

TABLES = ("items", *PGBENCH_TABLES, "unused")
LARGE = "(SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 200))"
SCHEMA = f"""
CREATE TABLE unused (region varchar(5), day date, PRIMARY KEY (region, day));
CREATE TABLE items (
    id integer PRIMARY KEY, body text DEFAULT '', price numeric(12,4) DEFAULT random() * 1000,
    part real DEFAULT random(), seen timestamptz(3) DEFAULT now(), tags text[] DEFAULT '{{a,NULL}}',
    details jsonb DEFAULT '{{"n": 1.10}}', token uuid DEFAULT gen_random_uuid(),
    data bytea DEFAULT '\\x00ff', span interval DEFAULT '1 mon 2 sec');
INSERT INTO items (id, body) SELECT n, {LARGE} FROM generate_series(1, 600, 2) n
"""
WRITES = (
    f"INSERT INTO items (id, body) VALUES ($1, {LARGE})",
    f"UPDATE items SET body = {LARGE} WHERE id = $1",
    "UPDATE items SET price = price + 1, seen = now() WHERE id BETWEEN $1 AND $1 + 5",
    "UPDATE items SET price = 'NaN', seen = 'infinity', details = 'null', tags=NULL WHERE id = $1",
    "UPDATE items SET id = id + 1 WHERE id = $1",
    "DELETE FROM items WHERE id = $1",
    "DELETE FROM pgbench_accounts WHERE aid = $1 * 331",
)
VICTIMS = ("host", "copy", "sidecar", "source", "routers")
ADDED = ("smallint NOT NULL DEFAULT 7", "varchar(9)", "timestamptz DEFAULT now()")


def test_the_manifest_is_short_and_valid(tmp_path: Path) -> None:
    assert len(MANIFEST.splitlines()) <= 20
    (tmp_path / "pipeline.yaml").write_text(MANIFEST)
    done = CliRunner().invoke(cli, ["validate", "-f", str(tmp_path / "pipeline.yaml")])
    assert done.exit_code == 0, done.output
    assert "warning" not in done.output.lower()


@contextmanager
def writing(uri: str) -> Iterator[None]:
    """Run `pgbench` and random writes, which continue after an outage."""
    stop, chance = threading.Event(), random.Random(1)

    def benchmark() -> None:
        while not stop.wait(0.1):
            subprocess.run(pgbench(uri, "-n", "-T2", "-R100"), capture_output=True, check=False)

    def write() -> None:
        while not stop.wait(0.03):
            with suppress(psycopg.OperationalError, psycopg.errors.UniqueViolation):
                sql(uri, chance.choice(WRITES).replace("$1", str(chance.randrange(600))))

    with ThreadPoolExecutor() as pool:
        writers = pool.submit(benchmark), pool.submit(write)
        try:
            yield
        finally:
            stop.set()
    for writer in writers:
        writer.result()


def contents(uri: str, table: str) -> set[object]:
    """Return a table's columns with their types, and its rows."""
    columns = sql(
        uri,
        "SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attnum > 0"
        f" AND attrelid = '{table}'::regclass AND attname <> '_conveyor_version' ORDER BY attname",
    )
    names = ", ".join(name for name, _ in columns).replace("body", "md5(body)")
    return {*columns, *sql(uri, f"SELECT ROW({names})::text FROM {table}")}


async def until(site: Deployment, condition: Callable[[], object]) -> None:
    for _ in range(1200):
        with suppress(psycopg.errors.UndefinedTable):
            if await asyncio.to_thread(condition):
                return
        await asyncio.sleep(0.1)
    pytest.fail((await site.said("why", "replica"))[1])


@pytest.mark.long
@pytest.mark.servers
@pytest.mark.asyncio
@pytest.mark.timeout(900)
async def test_the_copy_equals_the_source(tmp_path: Path) -> None:
    numbers = itertools.count(1)

    def add_columns() -> None:
        number = next(numbers)
        for table in ("items", "pgbench_accounts"):
            sql(source.uri, f"ALTER TABLE {table} ADD COLUMN c{number} {ADDED[number % 3]}")

    def kill(name: str) -> None:
        add_columns()
        if server := {"source": source, "copy": copy}.get(name):
            server.stop()  # An immediate shutdown, which needs crash recovery.
            server.start()
        else:
            victims = site.routers if name == "routers" else [site.cluster.processes[name]]
            for victim in victims:
                victim.kill()
            for victim in victims:
                victim.start()

    async def catches_up() -> None:
        mark = -next(numbers)
        sql(source.uri, f"INSERT INTO items (id) VALUES ({mark})")
        await until(site, lambda: sql(copy.uri, f"SELECT 1 FROM items WHERE id = {mark}"))

    async def snapshot_advances() -> None:
        last = "SELECT coalesce(max(aid), 0) FROM pgbench_accounts"
        await until(site, lambda: sql(copy.uri, last))
        ((before,),) = sql(copy.uri, last)
        await until(site, lambda: sql(copy.uri, last)[0][0] > min(before, 199_999))

    with postgresql_server(**LOGICAL) as source, postgresql_server() as copy:
        await asyncio.to_thread(subprocess.run, pgbench(source.uri, "-iq", "-s2"), check=True)
        sql(source.uri, SCHEMA)
        async with replica_site(tmp_path, routers=3) as site:
            with writing(source.uri):
                await site.apply(manifest(source.uri, copy.uri, TABLES))
                for name in VICTIMS:
                    await snapshot_advances()
                    kill(name)
                for name in VICTIMS:
                    await catches_up()
                    kill(name)
                await catches_up()
            sql(source.uri, "UPDATE pgbench_accounts SET abalance = 1 WHERE aid = 1")
            await catches_up()
            assert sql(copy.uri, "SELECT 1 FROM pgbench_tellers WHERE tbalance <> 0")
            for table in TABLES:
                differences = contents(source.uri, table) ^ contents(copy.uri, table)
                assert not sorted(map(str, differences))[:6], table
