"""Measure change data capture from PostgreSQL to PostgreSQL.

    nox -s bench -- cdc [--case stream|bulk] [--transactions N] [--scale N] [--json FILE]

stream: Conveyor, a native subscription and Debezium's embedded engine apply the same backlog of
`pgbench` transactions in turn, timed from its first change to its last. Then Conveyor's lag is
sampled while `pgbench` runs at half of the rate at which it wrote that backlog.

bulk: A snapshot, including the worker's start, beside `pg_dump | psql`. Then the peak memory of the
sidecar and the worker for one transaction that updates every row, beside one that updates a tenth,
and the time from its commit until the copy has it.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg
from consensus import rows

from conveyor_cli.processes import children_of

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration-tests"))
from harness.deployment import Deployment
from harness.replica import PGBENCH_TABLES, manifest, pgbench, replica_site, sql
from harness.servers.postgresql import LOGICAL, make_database, postgresql_program, postgresql_server
from harness.servers.programs import ServerUnavailableError, cached, fetch, program

TABLES = (*PGBENCH_TABLES, "marks")
DEBEZIUM = Path(__file__).resolve().with_name("debezium")
CLIENTS = 4
LAG_SECONDS = 15
row = partial(rows.row, bench="cdc")
Rows = AsyncIterator[dict[str, Any]]


def run(command: list[str]) -> float:
    """Run a command and return its duration."""
    began = time.monotonic()
    subprocess.run(command, check=True, capture_output=True)
    return time.monotonic() - began


def dump(source: str, copy: str) -> float:
    """Copy the tables with `pg_dump | psql`, and return the duration."""
    tables = " ".join(f"-t {name}" for name in TABLES)
    programs = map(postgresql_program, ("pg_dump", "psql"))
    return run(["sh", "-c", f'"$0" {tables} {source} | "$1" {copy}', *map(str, programs)])


def mark(source: str) -> int:
    """Commit a row whose arrival shows that all earlier changes have arrived."""
    return int(sql(source, "INSERT INTO marks DEFAULT VALUES RETURNING id")[0][0])


def arrival(copy: str, number: int) -> float:
    """Wait for a mark, and return the time."""
    deadline = time.monotonic() + 240
    with psycopg.connect(copy, autocommit=True) as connection:
        while time.monotonic() < deadline:
            with suppress(psycopg.errors.UndefinedTable):
                if connection.execute("SELECT FROM marks WHERE id = %s", [number]).rowcount:
                    return time.monotonic()
            time.sleep(0.01)
    raise TimeoutError(f"mark {number} has not reached {copy}")


def verify(source: str, copy: str) -> None:
    """Fail unless the accounts are equal."""
    digest = "SELECT count(*), sum(aid::bigint * abalance) FROM pgbench_accounts"
    if sql(source, digest) != sql(copy, digest):
        raise RuntimeError(f"{copy} differs from the source")


def debezium_command(*uris: str) -> list[str]:
    """Fetch Debezium, and return the command that runs it."""

    def build(directory: Path) -> None:
        directory.mkdir()
        (directory / "pom.xml").write_text((DEBEZIUM / "pom.xml").read_text())
        goal = "dependency:copy-dependencies"
        fetch([program("mvn"), "--batch-mode", "-DoutputDirectory=libs", goal], directory)

    words = program("java"), "-cp", cached("debezium", build) / "libs/*", DEBEZIUM / "Replica.java"
    return [*map(str, words), *(str(urlsplit(uri).port) for uri in uris)]


def lags(source: str, copy: str, rate: float) -> list[float]:
    """Commit marks at a steady pace under load, and return the time that each took to arrive."""
    command = pgbench(source, "-n", "-Mprepared", f"-c{CLIENTS}", f"-R{rate}", f"-T{LAG_SECONDS}")
    sent, found = {}, []
    with (
        psycopg.connect(source, autocommit=True) as writer,
        psycopg.connect(copy, autocommit=True) as reader,
        subprocess.Popen(command, stdout=subprocess.DEVNULL) as load,
    ):
        while load.poll() is None:
            ((number,),) = writer.execute("INSERT INTO marks DEFAULT VALUES RETURNING id")
            sent[number] = time.monotonic()
            time.sleep(0.02)
            arrived = reader.execute("SELECT id FROM marks WHERE id = ANY(%s)", [list(sent)])
            found += [time.monotonic() - sent.pop(number) for (number,) in arrived]
    return found + [arrival(copy, number) - began for number, began in sent.items()]


async def stream(site: Deployment, source: str, copy: str, options: argparse.Namespace) -> Rows:
    """Measure throughput and lag."""
    run(pgbench(source, "-i", f"-s{min(options.scale, CLIENTS)}"))
    native, debezium = make_database(copy, "native"), make_database(copy, "debezium")
    dump(source, native)
    dump(source, debezium)
    sql(source, f"CREATE PUBLICATION peers FOR TABLE {', '.join(TABLES)}")
    sql(source, "SELECT pg_create_logical_replication_slot('debezium', 'pgoutput')")
    sql(
        native,
        f"CREATE SUBSCRIPTION native CONNECTION '{source}' PUBLICATION peers"
        " WITH (copy_data = false, enabled = false)",
    )
    await site.apply(manifest(source, copy, TABLES))
    for _ in range(2):  # The first mark may be part of the snapshot.
        arrival(copy, mark(source))
    await site.conveyor("pause", "replica")
    await site.wait_for_phase("replica", "Stopped")
    first, each = mark(source), options.transactions // CLIENTS
    load = each * CLIENTS / run(pgbench(source, "-n", "-Mprepared", f"-c{CLIENTS}", f"-t{each}"))
    last = mark(source)

    def throughput(uri: str) -> float:
        began = arrival(uri, first)
        seconds = arrival(uri, last) - began
        verify(source, uri)
        return len(PGBENCH_TABLES) * each * CLIENTS / seconds

    ours, _ = await asyncio.gather(
        asyncio.to_thread(throughput, copy), site.conveyor("resume", "replica")
    )
    sql(native, "ALTER SUBSCRIPTION native ENABLE")
    yield row("beside a subscription", "changes/s", "1/s", [ours], throughput(native))
    sql(native, "DROP SUBSCRIPTION native")
    try:
        engine = site.cluster.add("debezium", debezium_command(source, copy), {})
    except ServerUnavailableError as error:
        print(f"cdc: skipped Debezium: {error}")
    else:
        engine.start()
        yield row("beside Debezium", "changes/s", "1/s", [ours], throughput(debezium))
        engine.kill()
    p99 = rows.summary(lags(source, copy, load / 2), LAG_SECONDS)["p99"]
    yield row(f"{load / 2:,.0f} transactions/s", "p99 lag", "ms", [p99])


async def bulk(site: Deployment, source: str, copy: str, options: argparse.Namespace) -> Rows:
    """Measure the snapshot, and the memory for a large transaction."""
    count = options.scale * 100_000
    run(pgbench(source, "-i", f"-s{options.scale}"))
    baseline = dump(source, make_database(copy, "dumped"))
    began = time.monotonic()
    await site.apply_documents(manifest(source, copy, TABLES))
    arrival(copy, mark(source))
    seconds = arrival(copy, mark(source)) - began
    verify(source, copy)
    yield row(f"snapshot of {count:,} rows", "time", "s", [seconds], baseline)
    processes = site.cluster.processes
    pids = processes["sidecar"].pid, *children_of(processes["host"].pid)

    def transaction(updated: int) -> tuple[float, float]:
        """Return the peak memory in MiB, and the duration."""
        for pid in pids:
            Path(f"/proc/{pid}/clear_refs").write_text("5")  # Resets the peak.
        sql(source, f"UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid <= {updated}")
        committed = time.monotonic()
        took = arrival(copy, mark(source)) - committed
        verify(source, copy)
        states = [Path(f"/proc/{pid}/status").read_text() for pid in pids]
        return sum(int(one.partition("VmHWM:")[2].split()[0]) for one in states) / 1024, took

    tenth, _ = transaction(count // 10)
    peak, seconds = transaction(count)
    yield row(f"transaction of {count:,} rows", "peak memory", "MiB", [peak], tenth)
    yield row(f"transaction of {count:,} rows", "time", "s", [seconds])


async def main() -> None:
    """Run the benchmark."""
    cases = {"stream": stream, "bulk": bulk}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--case", choices=list(cases), help="Run only this case.")
    parser.add_argument("--transactions", type=int, default=100_000, help="Size of the backlog.")
    parser.add_argument("--scale", type=int, default=10, help="Rows of bulk, in 100,000s.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    options = parser.parse_args()
    measured = []
    for name in [options.case] if options.case else cases:
        with (
            postgresql_server(**LOGICAL) as source,
            postgresql_server() as copy,
            tempfile.TemporaryDirectory() as directory,
        ):
            sql(source.uri, "CREATE TABLE marks (id serial PRIMARY KEY)")
            async with replica_site(Path(directory)) as site:
                async for one in cases[name](site, source.uri, copy.uri, options):
                    rows.tell([one])
                    measured.append(one)
    rows.save(measured, options.json)


if __name__ == "__main__":
    asyncio.run(main())
