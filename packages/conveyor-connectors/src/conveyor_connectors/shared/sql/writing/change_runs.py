"""Splits a batch of change records into runs that share a source table and its columns."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import filterfalse

import msgspec
import numpy as np
import pyarrow as pa

from conveyor_connectors.shared.batch_sinks import header_values, json_payloads
from conveyor_connectors.shared.change_records import (
    JSON_NULLS,
    OPERATION,
    OPERATIONS,
    SOURCE,
    VERSION,
    SourceTable,
    parse_names,
    parse_source,
)
from conveyor_connectors.shared.column_types import HEADER, parse_types
from conveyor_connectors.shared.sql.schema import DELETED_COLUMN, VERSION_COLUMN
from conveyor_connectors.shared.sql.writing.rows import Rows, parsed_rows, table_rows
from conveyor_sdk import Partial, Reject
from conveyor_sdk.handlers.tabular.bad_rows import TableRejected
from conveyor_sdk.handlers.tabular.batches import Batch
from conveyor_sdk.wire import record_pb2

_is_version = re.compile(r"[0-9a-f-]{1,64}").fullmatch
_raw_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_KINDS: dict[str, str] = {one: one for one in OPERATIONS} | dict.fromkeys(
    ("insert", "update", "delete"), "stream"
)
_NOT_A_CHANGE = (
    f"the record has no valid headers {OPERATION} and {VERSION}, which mode: changes needs. Check"
    " that the source captures changes, and that transforms keep the headers"
)


@dataclass(slots=True)
class Run:
    """Consecutive changes of one table.

    Attributes:
        kind: `snapshot`, `truncate`, `schema`, or `stream` for the other operations.
        source: The source table.
        types: The portable types of its columns.
        first: The metadata of the first record.
        indexes: The rows' indexes in the batch.
        versions: The version of each record.
        json_nulls: The header `JSON_NULLS` of the records that have it, by index in the run.
        payloads: The JSON of each record.
        deletes: The key of each record that is a delete, by its index in the run.
        table: The rows, if the run is a single record with an Arrow table.
    """

    kind: str
    source: SourceTable
    types: dict[str, str]
    first: record_pb2.Record
    indexes: list[int] = field(default_factory=list)
    versions: list[str] = field(default_factory=list)
    json_nulls: dict[int, str] = field(default_factory=dict)
    payloads: list[bytes] = field(default_factory=list)
    deletes: dict[int, bytes] = field(default_factory=dict)
    table: pa.Table | None = None

    def rows(self, keys: Sequence[str], *, soft_deletes: bool) -> Rows:
        """Return the rows with the sink's own columns. A soft delete is an upsert."""
        own = {VERSION_COLUMN: self.versions}
        if self.kind in ("truncate", "schema"):
            rows, own = Rows(0, {}, {}), {VERSION_COLUMN: []}
        elif self.table is not None:
            rows = table_rows(self.table)
            own[VERSION_COLUMN] = pa.repeat(self.versions[0], rows.count)
            if self.first.headers[OPERATION] == "delete":
                rows.deletes = set(range(rows.count))
        else:
            rows = parsed_rows(self.payloads, self.deletes, keys)
            self._restore_json(rows)
        rows.fields |= own
        rows.types |= {**self.types, VERSION_COLUMN: "text"}
        if soft_deletes:
            rows.fields[DELETED_COLUMN] = [at in rows.deletes for at in range(rows.count)]
            rows.types[DELETED_COLUMN], rows.deletes = "boolean", set()
        if rows.shapes is not None:
            added = (VERSION_COLUMN, *[DELETED_COLUMN] * soft_deletes)
            rows.shapes = [shape + added for shape in rows.shapes]
        return rows

    def backfill(self, name: str) -> object:
        """Return the value of the rows that are older than a column. JSON keeps its text."""
        value = self.source.backfill.get(name)
        is_json = self.types[name] == "json" and "[" not in self.source.native.get(name, "")
        if is_json and name in self.source.backfill:
            return _raw_fields(_raw_fields(self.first.headers[SOURCE])["backfill"])[name]
        return value

    def _restore_json(self, rows: Rows) -> None:
        """Restore what parsing has lost: JSON's own null, and the text of a `json` column."""
        names = [name for name in rows.fields if self.types.get(name) == "json"]
        exact = [name for name in names if self.source.native.get(name) in ("json", "longtext")]
        for at, payload in enumerate(self.payloads if names else ()):
            if at in rows.faults or at in rows.deletes:
                continue
            texts = _raw_fields(payload) if exact else {}
            nulls = parse_names(self.json_nulls.get(at, "[]"))
            for name in names:
                values = rows.fields[name]
                if values[at] is None and name in nulls:
                    values[at] = msgspec.Raw(b"null")
                elif values[at] is not None and name in exact:
                    values[at] = texts[name]


def runs_of(batch: Batch) -> list[Run]:
    """Return the runs in order of their tables' names, so that two writers lock them in one order.

    Raises:
        Partial: These records are not change records.
        Reject: A table is not a change record.
    """
    if (payloads := json_payloads(batch)) is None:
        return [_table_run(batch, place) for place in batch.inputs]
    runs: list[Run] = []
    open_runs: dict[object, Run] = {}
    latest: dict[tuple[str, str], object] = {}
    faults = {}
    names = OPERATION, VERSION, SOURCE, HEADER, JSON_NULLS
    operations, versions, sources, types, nulls = (header_values(batch, one) for one in names)
    invalid = set(filterfalse(_is_version, set(versions)))
    for index, shape in enumerate(zip(map(_KINDS.get, operations), sources, types, strict=True)):
        if (run := open_runs.get(shape)) is None or versions[index] in invalid:
            try:
                runs.append(run := _new_run(batch.records[batch.inputs[index]]))
            except ValueError as error:
                faults[index] = Reject(str(error))
                continue
            table = run.source.schema, run.source.name
            open_runs.pop(latest.get(table, shape), None)
            open_runs[shape], latest[table] = run, shape
        if operations[index] == "delete":
            run.deletes[len(run.indexes)] = batch.records[batch.inputs[index]].key
        if nulls[index]:
            run.json_nulls[len(run.indexes)] = nulls[index]
        run.indexes.append(index)
        run.versions.append(versions[index])
        run.payloads.append(payloads[index])
    if faults:
        raise Partial(faults)
    return sorted(runs, key=lambda one: (one.source.schema, one.source.name))


def _new_run(record: record_pb2.Record) -> Run:
    header = record.headers.get
    if (kind := _KINDS.get(header(OPERATION, ""))) is None or not _is_version(header(VERSION, "")):
        raise ValueError(_NOT_A_CHANGE)
    return Run(kind, parse_source(header(SOURCE, "")), parse_types(header(HEADER, "")), record)


def _table_run(batch: Batch, place: int) -> Run:
    record = batch.records[place]
    try:
        run = _new_run(record)
    except ValueError as error:
        raise (TableRejected if len(batch.inputs) == 1 else Reject)(str(error)) from None
    indexes = np.flatnonzero(batch.places == place)
    run.table, run.indexes = batch.received.take(indexes), indexes.tolist()
    run.versions = [record.headers[VERSION]]
    return run
