"""Measure the CPU time per record that exactly-once writes add to a sink.

    nox -s bench -- exactly_once [--records 100000] [--runs 5] [--json FILE]

The sinks alternate. Each gets the same calls of 2,000 records and inserts one SQLite row per
record.

    plain inserts      a crash duplicates rows
    upserts by key     inserts with the record ID as the primary key
    exactly once       `@sink(database=...)`: plain inserts, exactly once
"""

from __future__ import annotations

import argparse
import asyncio
import sqlite3
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from consensus import rows

from conveyor_sdk import Context, sink
from conveyor_sdk.carrier import Origin, encode_call, lineage, service_request
from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.databases import SqliteDatabase
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.sinks import Sink
from conveyor_sdk.wire import record_pb2

CALL_RECORDS = 2_000
BASELINE = "plain inserts"


def sinks(folder: Path) -> dict[str, Sink]:
    """Return the sinks, each with a file of its own."""

    def opened(name: str, columns: str) -> sqlite3.Connection:
        connection = sqlite3.connect(folder / name, check_same_thread=False)
        connection.execute(f"CREATE TABLE orders ({columns})")
        return connection

    plain = opened("plain.sqlite", "number")
    keyed = opened("keyed.sqlite", "lineage PRIMARY KEY, number")
    opened("once.sqlite", "number").close()

    @sink
    def careless(orders: list[dict[str, int]]) -> None:
        with plain:
            plain.executemany("INSERT INTO orders VALUES (:number)", orders)

    @sink(idempotent=True)
    def with_key(orders: list[dict[str, int]], ctx: Context) -> None:
        pairs = zip(ctx.lineages, orders, strict=True)
        lines = [(key, order["number"]) for key, order in pairs]
        with keyed:
            keyed.executemany("INSERT OR IGNORE INTO orders VALUES (?, ?)", lines)

    @sink(database=SqliteDatabase(folder / "once.sqlite"))
    def with_database(orders: list[dict[str, int]], db: sqlite3.Connection) -> None:
        db.executemany("INSERT INTO orders VALUES (:number)", orders)

    return {BASELINE: careless, "upserts by key": with_key, "exactly once": with_database}


def calls_of(run: int, records: int) -> list[SinkRequest]:
    """Return the calls of one run. Record IDs are unique across runs."""
    origin, call = Origin("bench", "orders", str(run)), record_pb2.Call(pipeline="bench", stage="s")
    calls = []
    for first in range(0, records, CALL_RECORDS):
        numbers = range(first, min(first + CALL_RECORDS, records))
        payloads = [record_pb2.Record(payload=b'{"number": %d}' % number) for number in numbers]
        body = b"".join([record_field(one.SerializeToString()) for one in payloads])
        known = b"".join([lineage(origin, number, 0) for number in numbers])
        calls.append(SinkRequest.parse(service_request(encode_call(call), [body], known, 1)))
    return calls


async def measure(records: int, runs: int) -> dict[str, list[float]]:
    """Return microseconds of CPU time for a record, by sink."""
    found: defaultdict[str, list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as folder:
        served = sinks(Path(folder))
        for run in range(runs):
            calls = calls_of(run, records)
            for name, one in served.items():
                began = time.process_time()
                for call in calls:
                    await one.answer(call)
                found[name].append((time.process_time() - began) / records * 1e6)
    return found


def main() -> int:
    """Run the benchmark and return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--records", type=int, default=100_000, help="Records per run.")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    options = parser.parse_args()
    found = asyncio.run(measure(options.records, options.runs))
    measured = rows.costs_beside(found, BASELINE, bench="exactly_once")
    rows.save(measured, options.json)
    rows.tell(measured)
    return 0


if __name__ == "__main__":
    sys.exit(main())
