"""Measure how a transform with state in PostgreSQL scales with the number of instances.

    nox -s bench -- shared_state [CASE ...] [--instances 1 2 4] [--wait-ms 5] [--json FILE]

Each instance is a process that is called without a sidecar, with the records of its own keys. The
handler waits for each record, as if it called another system, so the number of cores matters
little. The baseline is one instance.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

from consensus import rows

from conveyor_sdk import transform
from conveyor_sdk.carrier import Origin, encode_call, lineage
from conveyor_sdk.carrier.requests import record_field, request_parts
from conveyor_sdk.databases import PostgresDatabase
from conveyor_sdk.handlers.calls.called_service import run_unwaiting
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.state import State, tumbling
from conveyor_sdk.wire import record_pb2, transform_pb2

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "integration-tests"))
from harness.servers.postgresql import postgresql

CASES = {
    "counts": "a count for each key",
    "windows": "windows of each key, which close every second",
    "one_key": "one count for all records: every call conflicts",
}
CALL_RECORDS = 50
KEYS = 1_000
ORIGIN = Origin("bench", "events", "0")


class Run(NamedTuple):
    """The parameters shared by all instances of one measurement."""

    uri: str
    case: str
    instances: int
    wait_s: float
    calls: int
    """Calls per instance."""
    ready: Any
    """A barrier at which the instances start together."""
    reached: Any
    """Each instance's first unprocessed offset."""


def instance(run: Run, number: int) -> tuple[float, float]:
    """Run one instance, and return its start and end times."""

    @transform(database=PostgresDatabase(run.uri))
    def counted(key: int, state: State) -> Iterator[object]:
        time.sleep(run.wait_s)
        if run.case == "windows":
            seconds = state.windows(tumbling("1s"))
            for second in seconds.of(key, datetime.now(UTC)):
                second.value = (second.value or 0) + 1
            yield from (second.value for second in seconds.closed())
        else:
            counts, key = state.values(), key if run.case == "counts" else 0
            counts[key] = counts.get(key, 0) + 1
            yield counts[key]

    def call(index: int) -> None:
        first = index * CALL_RECORDS * run.instances + number
        offsets = range(first, first + CALL_RECORDS * run.instances, run.instances)
        keys = [offset % (KEYS - KEYS % run.instances) for offset in offsets]
        records = [record_pb2.Record(payload=json.dumps(key).encode()) for key in keys]
        body = b"".join([record_field(one.SerializeToString()) for one in records])
        message = record_pb2.Call(pipeline=f"{run.case}-{run.instances}", stage="counted")
        message.watermark.FromDatetime(datetime.now(UTC) - timedelta(seconds=2))
        known = b"".join([lineage(ORIGIN, offset, 0) for offset in offsets])
        run.reached[number] = first
        ended = lineage(ORIGIN, min(run.reached[:]), 0)
        parts = request_parts(encode_call(message), [body], known, 1, ended=ended)
        answer = run_unwaiting(counted.answer(TransformRequest.parse(b"".join(parts))))
        if failures := transform_pb2.TransformResponse.FromString(answer).failures:
            raise RuntimeError(failures[0].reason)

    call(0)
    run.ready.wait()
    began = time.monotonic()
    for index in range(run.calls):
        call(index + 1)
    return began, time.monotonic()


def measure(uri: str, case: str, instances: int, wait_s: float, calls: int) -> float:
    """Return the combined records per second of all instances."""
    context = multiprocessing.get_context("spawn")
    with context.Manager() as shared, ProcessPoolExecutor(instances, context) as processes:
        barrier, reached = shared.Barrier(instances, timeout=120), shared.list([0] * instances)
        run = Run(uri, case, instances, wait_s, calls, barrier, reached)
        began, ended = zip(
            *processes.map(instance, [run] * instances, range(instances)), strict=True
        )
    return float(instances * calls * CALL_RECORDS / (max(ended) - min(began)))


def main() -> int:
    """Run the benchmark and return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    said = "; ".join(f"{name}: {what}" for name, what in CASES.items())
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"{said} (default: all).")
    parser.add_argument("--instances", type=int, nargs="+", default=[1, 2, 4])
    parser.add_argument("--wait-ms", type=float, default=5, help="Handler delay per record.")
    parser.add_argument("--calls", type=int, default=30, help="Calls per instance.")
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    options = parser.parse_args()
    if unknown := set(options.cases) - CASES.keys():
        parser.error(f"no case {min(unknown)}; there are {', '.join(CASES)}")
    measured = []
    with postgresql() as uri:
        for case in options.cases or CASES:
            rates = {
                f"{case}, {instances} at once": [
                    measure(uri, case, instances, options.wait_ms / 1000, options.calls)
                ]
                for instances in options.instances
            }
            measured += rows.rates_beside(rates, next(iter(rates)), bench="shared_state")
    rows.save(measured, options.json)
    rows.tell(measured)
    return 0


if __name__ == "__main__":
    sys.exit(main())
