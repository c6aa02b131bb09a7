"""Measure the CPU time per record of transforms with state in SQLite.

    nox -s bench -- state [--records 20000] [--runs 3] [--noted] [--json FILE]

The transforms are the queries of `examples/nexmark`. Each gets the same calls, with a watermark
that lags by 5 seconds. The stateless `pass_through` is the baseline.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import os
import sys
import tempfile
import time
from collections import defaultdict
from datetime import timedelta
from pathlib import Path
from typing import Any

from consensus import rows

from conveyor_sdk.carrier import Origin, encode_call, lineage
from conveyor_sdk.carrier.requests import record_field, request_parts
from conveyor_sdk.destinations.database import SqlTransaction
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transactional.database_service import noted_stage
from conveyor_sdk.handlers.transactional.database_transforms import DatabaseTransform
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.record import to_wire
from conveyor_sdk.state.checkpoints import changes
from conveyor_sdk.wire import record_pb2

EXAMPLE = Path(__file__).resolve().parents[1] / "examples" / "nexmark"
CALL_RECORDS = 500
BASELINE = "pass_through"
BEHIND = timedelta(seconds=5)


def calls_of(events: Any, stage: str, run: int, records: int) -> list[TransformRequest]:
    """Return the calls of one run. Each run is a separate pipeline with its own state."""
    origin, calls = Origin("bench", "nexmark", str(run)), []
    for first in range(0, records, CALL_RECORDS):
        numbers = range(first, min(first + CALL_RECORDS, records))
        body = b"".join(
            [
                record_field(to_wire(events.event(events.arriving(number))).SerializeToString())
                for number in numbers
            ]
        )
        call = record_pb2.Call(pipeline=f"bench/{run}", stage=stage)
        call.watermark.FromDatetime(events.event(first).event_time - BEHIND)
        known = b"".join([lineage(origin, number, 0) for number in numbers])
        ended = lineage(origin, first, 0) if first else b""
        parts = request_parts(encode_call(call), [body], known, 1, ended=ended)
        calls.append(TransformRequest.parse(b"".join(parts)))
    return calls


async def measure(
    names: list[str], records: int, runs: int, *, noted: bool
) -> dict[str, list[float]]:
    """Return microseconds of CPU time for a record, by query."""
    found: defaultdict[str, list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as folder:
        os.environ["NEXMARK_STATE"] = str(Path(folder) / "state.sqlite")
        sys.path.insert(0, str(EXAMPLE))
        events, queries = map(importlib.import_module, ("events", "queries"))
        served = {
            name: one
            for name, one in vars(queries).items()
            if isinstance(one, Transform) and (not names or name in names or name == BASELINE)
        }
        for run in range(runs):
            for name, one in served.items():
                calls = calls_of(events, name, run, records)
                if noted and isinstance(one, DatabaseTransform):
                    with one.database.transaction() as transaction:
                        assert isinstance(transaction, SqlTransaction)
                        changes.mark(transaction, noted_stage(calls[0].call), "checkpoint", ())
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
    parser.add_argument("queries", nargs="*", help="Queries such as hot_items (default: all).")
    parser.add_argument("--records", type=int, default=20_000, help="Records per run.")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--json", type=Path, metavar="FILE", help="Write the results to this file.")
    parser.add_argument(
        "--noted", action="store_true", help="Track changes, as after a checkpoint."
    )
    options = parser.parse_args()
    found = asyncio.run(
        measure(options.queries, options.records, options.runs, noted=options.noted)
    )
    measured = rows.costs_beside(found, BASELINE, bench="state")
    rows.save(measured, options.json)
    rows.tell(measured)
    return 0


if __name__ == "__main__":
    sys.exit(main())
