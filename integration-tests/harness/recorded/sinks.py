"""What the sink connectors store beside their rows: deduplication records and file metadata.

The release writes `WRITTEN` rows in two calls. The `files` sinks roll the first call's rows into a
file, and leave those of the second in pieces.
"""

from __future__ import annotations

import csv
import gzip
import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow.parquet as pq
from deltalake import DeltaTable

from harness.recorded import databases
from harness.recorded.places import Place, Servers, recorded

COMMITTED, WRITTEN = 3, 6
ROWS = [{"id": n, "shop": ("north", "Käse")[n % 2], "price": n + 0.5} for n in range(10)]
COLUMNS = list(ROWS[0])


class Output(NamedTuple):
    """A sink, its settings, and a function that reads the destination without the connector."""

    connector: str
    config: dict[str, Any]
    rows: Callable[[], list[dict[str, Any]]]


def _parquet(file: Path) -> list[dict[str, Any]]:
    return pq.ParquetFile(file).read().to_pylist()


def _csv(file: Path) -> list[dict[str, Any]]:
    rows = csv.DictReader(gzip.decompress(file.read_bytes()).decode().splitlines())
    return [row | {"id": int(row["id"]), "price": float(row["price"])} for row in rows]


def _jsonl(file: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in file.read_text().splitlines()]


def _files(read: Callable[[Path], list[dict[str, Any]]], place: Place, **config: Any) -> Output:
    path = place.directory / "out"

    def rows() -> list[dict[str, Any]]:
        return [row for file in path.glob("shop=*/*") for row in read(file)]

    config |= {"path": path, "partitionBy": ["shop"], "maxAge": "1d"}
    return Output("files.sink", config, rows)


def delta_rows(path: Path) -> list[dict[str, Any]]:
    """Return the rows of a Delta table."""
    return DeltaTable(path).to_pyarrow_table(engine="datafusion").to_pylist()


def _delta(place: Place) -> Output:
    path = place.directory / "out"
    return Output("delta.sink", {"path": path}, partial(delta_rows, path))


def _table(kind: str, place: Place) -> Output:
    """The table has no key, so only the deduplication records prevent duplicates."""
    database = place.database(kind)

    def rows() -> list[dict[str, Any]]:
        found = database.sql("SELECT id, shop, price FROM orders")
        return [dict(zip(COLUMNS, row, strict=True)) for row in found]

    return Output(f"{kind}.sink", {**database.config, "table": "orders"}, rows)


OUTPUTS: dict[str, Callable[[Place], Output]] = {
    "parquet": partial(_files, _parquet),
    "csv": partial(_files, _csv, format="csv", compression="gzip"),
    "jsonl": partial(_files, _jsonl, format="jsonl"),
    "delta": _delta,
    **{kind: partial(_table, kind) for kind in databases.KINDS},
}


def record(recording: Path, server: Servers) -> None:
    """Write the first rows to each destination."""
    for name, output in OUTPUTS.items():
        with recorded(recording, name, server) as place:
            connector, config, rows = output(place)
            stage = place.start(connector, config)
            assert not stage.write(ROWS[:COMMITTED]).dead_letters
            stage.end()
            assert not stage.write(ROWS[COMMITTED:WRITTEN], first=COMMITTED).dead_letters
            if connector == "files.sink":
                assert len(rows()) == COMMITTED
