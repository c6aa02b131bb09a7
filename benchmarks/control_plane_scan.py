"""Compare the throughput of remote scans with Arrow Flight.

Each server runs in its own process and serves the same in-memory table over plaintext loopback. The
reader visits every batch and keeps none. Runs alternate, so that background load affects both.

    nox -s bench -- control_plane_scan [--megabytes 256] [--runs 5] [--json FILE]
"""

from __future__ import annotations

import argparse
import asyncio
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pyarrow as pa
from pyarrow import flight

from conveyor_control import (
    ArrowTables,
    InMemoryKv,
    NodeId,
    PeerChannels,
    QueryHandlerSlot,
    RemoteScanService,
    remote_scan_client,
)
from conveyor_control.peer_channels import ADDRESS_KEY

NODE = NodeId(1)
ROWS_OF_A_BATCH = 65_536


def numbers(megabytes: int) -> pa.Table:
    """Eight columns of 64-bit integers."""
    column = pa.array(range(ROWS_OF_A_BATCH), pa.int64())
    batch = pa.record_batch({f"n{place}": column for place in range(8)})
    return pa.Table.from_batches([batch] * max(1, megabytes * 2**20 // batch.nbytes))


def letters(megabytes: int) -> pa.Table:
    """Rows shaped like dead letters: a name, a reason, a count and a time."""
    rows = range(ROWS_OF_A_BATCH)
    batch = pa.record_batch(
        {
            "pipeline": pa.array(["default/flights"] * len(rows)),
            "reason": pa.array([f"the sink refused record {row} of today" for row in rows]),
            "attempts": pa.array([row % 7 for row in rows], pa.int32()),
            "at": pa.array(rows, pa.timestamp("ms", "UTC")),
        }
    )
    return pa.Table.from_batches([batch] * max(1, megabytes * 2**20 // batch.nbytes))


TABLES: dict[str, Callable[[int], pa.Table]] = {"numbers": numbers, "letters": letters}


# ---------------------------------------------------------------------- the two servers


class FlightServer(flight.FlightServerBase):  # type: ignore[misc]
    """Serves tables by name."""

    def __init__(self, tables: dict[str, pa.Table]) -> None:
        super().__init__("grpc://127.0.0.1:0")
        self._tables = tables

    def do_get(self, context: object, ticket: flight.Ticket) -> flight.RecordBatchStream:
        return flight.RecordBatchStream(self._tables[ticket.ticket.decode()])


async def serve_scans(tables: dict[str, pa.Table]) -> None:
    server = grpc.aio.server()
    sources = {name: lambda table=table: table for name, table in tables.items()}
    RemoteScanService(QueryHandlerSlot(ArrowTables(sources))).add_to(server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    print(port, flush=True)
    await server.wait_for_termination()


def serve(kind: str, megabytes: int) -> None:
    tables = {name: make(megabytes) for name, make in TABLES.items()}
    if kind == "scan":
        asyncio.run(serve_scans(tables))
        return
    server = FlightServer(tables)
    print(server.port, flush=True)
    server.serve()


# ---------------------------------------------------------------------- the two readers


def read_flight(port: int, table: str) -> tuple[int, int]:
    with flight.connect(f"grpc://127.0.0.1:{port}") as client:
        sizes = [
            (chunk.data.num_rows, chunk.data.nbytes)
            for chunk in client.do_get(flight.Ticket(table))
        ]
    return sum(rows for rows, _ in sizes), sum(size for _, size in sizes)


def read_scan(port: int, table: str) -> tuple[int, int]:
    async def read() -> tuple[int, int]:
        kv, pool, rows, size = InMemoryKv(NodeId(2)), PeerChannels(), 0, 0
        kv.seed(NODE, ADDRESS_KEY, f"127.0.0.1:{port}")
        stream = await remote_scan_client(pool, kv, NODE, table)
        assert stream is not None
        async with stream:
            async for batch in stream:
                rows, size = rows + batch.num_rows, size + batch.nbytes
        await pool.close()
        return rows, size

    return asyncio.run(read())


READERS = {"scan": read_scan, "flight": read_flight}


def measure(megabytes: int, runs: int) -> list[dict[str, Any]]:
    """Return a row for each table and reader."""
    command = [sys.executable, __file__, "--megabytes", str(megabytes), "--serve"]
    servers = {
        kind: subprocess.Popen([*command, kind], stdout=subprocess.PIPE, text=True)
        for kind in READERS
    }
    try:
        ports = {kind: int(server.stdout.readline()) for kind, server in servers.items()}  # type: ignore[union-attr]
        return [row for table in TABLES for row in compare(ports, table, runs)]
    finally:
        for server in servers.values():
            server.terminate()
            server.wait()


def compare(ports: dict[str, int], table: str, runs: int) -> list[dict[str, Any]]:
    speeds: dict[str, list[float]] = {kind: [] for kind in READERS}
    counted = set()
    for _ in range(runs + 1):
        for kind, read in READERS.items():
            began = time.perf_counter()
            rows, size = read(ports[kind], table)
            speeds[kind].append(size / (time.perf_counter() - began) / 1e6)
            counted.add(rows)
    assert len(counted) == 1, "both read the same rows"
    flights = statistics.median(speeds["flight"][1:])  # the first run warms up
    return [
        {
            "bench": "control_plane_scan",
            "case": f"{table} by {kind}",
            "metric": "throughput",
            "unit": "MB/s",
            "median": round(statistics.median(speeds[kind][1:]), 1),
            "min": round(min(speeds[kind][1:]), 1),
            "max": round(max(speeds[kind][1:]), 1),
            "runs": runs,
            "baseline": "Arrow Flight",
            "ratio": round(statistics.median(speeds[kind][1:]) / flights, 2),
        }
        for kind in READERS
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=256, help="size of a table")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--json", type=Path, metavar="FILE")
    parser.add_argument("--serve", choices=sorted(READERS), help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.serve:
        serve(arguments.serve, arguments.megabytes)
        return
    rows = measure(arguments.megabytes, arguments.runs)
    for row in rows:
        print(f"{row['case']:20} {row['median']:8.1f} {row['unit']}   {row['ratio']:.2f} x Flight")
    if arguments.json:
        arguments.json.write_text(json.dumps(rows, indent=2) + "\n")


if __name__ == "__main__":
    main()
