"""A job in Bytewax, with one worker and no recovery: `python bytewax_jobs.py JOB`.

Prints the seconds that the dataflow took.
"""

from __future__ import annotations

import json
import os
import sys
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import bytewax.operators as op
import bytewax.operators.windowing as win
import pyarrow as pa
import pyarrow.parquet as pq
from bytewax.connectors.files import FileSink, FileSource
from bytewax.dataflow import Dataflow, Stream
from bytewax.outputs import DynamicSink, StatelessSinkPartition
from bytewax.testing import run_main

INPUT, OUTPUT = Path(os.environ["JOB_INPUT"]), Path(os.environ["JOB_OUTPUT"])
EPOCH, HOUR = datetime(1970, 1, 1, tzinfo=UTC), timedelta(hours=1)
HOURS = win.TumblingWindower(length=HOUR, align_to=EPOCH)
ROW_GROUP = 50_000
FLIGHT = [
    *(("carrier", "string"), ("flight", "int64"), ("origin", "string"), ("dest", "string")),
    *(("dep_delay", "int64"), ("time_hour", pa.timestamp("us", "UTC"))),
]
WEATHER = [("temp", "double"), ("wind_speed", "double"), ("visib", "double")]

Row = dict[str, Any]


class ParquetFile(StatelessSinkPartition):
    """Writes rows to one file. Bytewax has no Parquet connector."""

    def __init__(self, schema: pa.Schema) -> None:
        self._writer = pq.ParquetWriter(OUTPUT / "rows.parquet", schema)
        self._rows: list[Row] = []

    def write_batch(self, items: list[Row]) -> None:
        self._rows += items
        if len(self._rows) >= ROW_GROUP:
            self._flush()

    def close(self) -> None:
        self._flush()
        self._writer.close()

    def _flush(self) -> None:
        self._writer.write_table(pa.Table.from_pylist(self._rows, self._writer.schema))
        self._rows = []


class ParquetSink(DynamicSink):
    """Writes the given columns of each row."""

    def __init__(self, columns: list[tuple[str, Any]]) -> None:
        self._schema = pa.schema(columns)

    def build(self, step_id: str, worker_index: int, worker_count: int) -> ParquetFile:
        return ParquetFile(self._schema)


def parse(line: str) -> Row:
    row: Row = json.loads(line)
    row["time_hour"] = datetime.fromisoformat(row["time_hour"])
    return row


def read(flow: Dataflow, name: str) -> Stream[Row]:
    return op.map(f"parse_{name}", op.input(name, flow, FileSource(INPUT / f"{name}.jsonl")), parse)


def flown(flow: Dataflow) -> Stream[Row]:
    return op.filter("flown", read(flow, "flights"), lambda row: row["dep_delay"] is not None)


def hourly(flow: Dataflow) -> None:
    def add(totals: tuple[int, int, int] | None, flight: Row) -> tuple[int, int, int]:
        delay = flight["dep_delay"]
        count, minutes, worst = totals or (0, 0, delay)
        return count + 1, minutes + delay, max(worst, delay)

    def line(closed: tuple[str, tuple[int, tuple[int, int, int]]]) -> tuple[str, str]:
        origin, (window, (count, minutes, worst)) = closed
        row = {"origin": origin, "window_start": (EPOCH + window * HOUR).isoformat()}
        return origin, json.dumps({**row, "flights": count, "minutes": minutes, "worst": worst})

    keyed = op.key_on("origin", flown(flow), lambda row: row["origin"])
    clock = win.EventClock(lambda row: row["time_hour"], wait_for_system_duration=HOUR / 2)
    # Tumbling windows never merge, and the fold does not depend on the order.
    hours = win.fold_window("hours", keyed, clock, HOURS, lambda: None, add, max, ordered=False)
    op.output("output", op.map("line", hours.down, line), FileSink(OUTPUT / "hours.jsonl"))


def copy(flow: Dataflow) -> None:
    op.output("output", flown(flow), ParquetSink(FLIGHT))


def join(flow: Dataflow) -> None:
    """Join by key. A windowed join would drop flights as late.

    Bytewax's event clock follows the faster input, and the weather file is read far ahead.
    """

    def key(row: Row) -> str:
        return f"{row['origin']} {row['time_hour'].timestamp()}"

    def match(state: Row | list[Row] | None, row: Row) -> tuple[Row | list[Row], list[Row]]:
        """Keep an hour's flights until its report arrives, and then only the report."""
        if "temp" in row:
            return row, [{**flight, **row} for flight in state or ()]
        if isinstance(state, dict):
            return state, [{**row, **state}]
        return [*(state or ()), row], []

    both = op.key_on("key", op.merge("both", read(flow, "flights"), read(flow, "weather")), key)
    joined = op.key_rm("rows", op.stateful_flat_map("join", both, match))
    op.output("output", joined, ParquetSink(FLIGHT + WEATHER))


if __name__ == "__main__":
    dataflow = Dataflow(sys.argv[1])
    {"hourly": hourly, "copy": copy, "join": join}[sys.argv[1]](dataflow)
    began = time.monotonic()
    run_main(dataflow)
    print(time.monotonic() - began)
