"""Reads the tables and records of a call as batches of rows that remember where they came from."""

from __future__ import annotations

import itertools
import json
from collections.abc import Container, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from conveyor_sdk.errors import CodecError
from conveyor_sdk.handlers.calls.record_requests import RecordsRequest
from conveyor_sdk.tables import ipc
from conveyor_sdk.tables.frames import to_arrow
from conveyor_sdk.tables.json_rows import TableBuilder
from conveyor_sdk.tables.json_texts import is_list
from conveyor_sdk.tables.row_metadata import (
    EVENT_TIME,
    KEY,
    Columns,
    lost_time,
    row_keys,
    row_times,
    with_lost_time,
)
from conveyor_sdk.tables.schemas import conformed
from conveyor_sdk.wire import record_pb2

Indexes = NDArray[np.int64]
_BUILDERS_MAX = 256
_ARROW_START = b"\xff\xff\xff\xff"


class Widening(NamedTuple):
    """Records that have changed an inferred schema: its builder, its earlier types, and by input
    their payloads.
    """

    builder: TableBuilder
    before: dict[str, pa.DataType]
    payloads: dict[int, bytes]


def narrow_schemas(batches: Sequence[Batch], failed: Container[int]) -> None:
    """Infer schemas again without the failed inputs, whose fields could fail later records."""
    widenings = list({id(one.widening): one.widening for one in batches if one.widening}.values())
    if not any(place in failed for one in widenings for place in one.payloads):
        return
    for one in reversed(widenings):
        one.builder.inferred = one.before
    for one in widenings:
        one.builder.build([row for place, row in one.payloads.items() if place not in failed])


@dataclass(frozen=True, eq=False)
class Batch:
    """Rows from one or more inputs of a call.

    Attributes:
        received: The rows as they arrived.
        places: For each row, the index of its input in the call. Ascending.
        rows: For each row, its index in that input's table.
        records: The metadata of every input of the call.
        conformed: The rows in the handler's declared schema, if it has one.
        widening: How the rows have changed the inferred schema, if they have.
    """

    received: pa.Table
    places: Indexes
    rows: Indexes
    records: Sequence[record_pb2.Record] = field(repr=False)
    conformed: pa.Table | None = None
    widening: Widening | None = field(default=None, repr=False)

    def __len__(self) -> int:
        return len(self.places)

    @property
    def table(self) -> pa.Table:
        """The rows as the handler receives them."""
        return self.received if self.conformed is None else self.conformed

    @cached_property
    def inputs(self) -> list[int]:
        """The indexes of the inputs that have rows in this batch."""
        found: list[int] = self.places[np.diff(self.places, prepend=-1) > 0].tolist()
        return found

    @property
    def first(self) -> record_pb2.Record:
        """The metadata of the first input."""
        return self.records[int(self.places[0])]

    @property
    def is_of_tables(self) -> bool:
        """Whether the inputs are tables rather than single records."""
        return self.first.HasField("table")

    @property
    def type(self) -> str:
        """The type of the inputs."""
        return self.first.type

    @property
    def upstream(self) -> str:
        """The ID of the stage that sent the inputs, if the service has set `needs_upstream`."""
        return self.first.upstream

    @property
    def columns(self) -> Columns:
        """The columns with the rows' keys and event times."""
        return Columns(self.first.table.key_column, self.first.table.event_time_column)

    def keys(self) -> pa.Array:
        """Return each row's key: from the key column, or else that of its record."""
        if self.columns.key:
            return row_keys(self.received, self.columns.key)
        return self._of_rows(pa.array([self.records[one].key for one in self.inputs], KEY))

    def event_times(self) -> pa.Array:
        """Return each row's event time: from the event-time column, or else that of its record."""
        moments = [_microseconds(self.records[one]) for one in self.inputs]
        of_records = self._of_rows(pa.array(moments, EVENT_TIME))
        if not self.columns.event_time:
            return of_records
        return pc.coalesce(row_times(self.received, self.columns.event_time), of_records)

    def take(self, indexes: Indexes) -> Batch:
        """Return the rows at ascending indexes, of which there is at least one."""
        first, count = int(indexes[0]), len(indexes)
        is_slice = indexes[-1] - first + 1 == count
        table = self.received.slice(first, count) if is_slice else self.received.take(indexes)
        places, rows = self.places[indexes], self.rows[indexes]
        return Batch(table, places, rows, self.records, widening=self.widening)

    def of_inputs(self, places: Sequence[int]) -> Batch:
        """Return the rows of some of the inputs."""
        return self.take(np.flatnonzero(np.isin(self.places, places)))

    def _of_rows(self, of_inputs: pa.Array) -> pa.Array:
        return of_inputs.take(np.searchsorted(self.inputs, self.places))


def _microseconds(record: record_pb2.Record) -> int | None:
    moment = record.event_time
    return moment.seconds * 10**6 + moment.nanos // 1_000 if record.HasField("event_time") else None


class BatchReader:
    """Reads the calls of one service, and keeps the schemas that it has inferred.

    Args:
        schema: The declared schema, if any.
        joins_tables: Whether consecutive tables with the same schema form one batch.
        splits_headers: Whether the inputs of a batch must have the same headers, and tables without
            a key column the same key.
    """

    def __init__(
        self, schema: pa.Schema | None, *, joins_tables: bool, splits_headers: bool
    ) -> None:
        self._schema = schema
        self._joins_tables = joins_tables
        self._splits_headers = splits_headers
        self._builders: dict[Hashable, TableBuilder] = {}

    def read(
        self,
        request: RecordsRequest,
        places: Sequence[int],
        errors: dict[int, BaseException],
        ignored: Mapping[int, Indexes] | None = None,
    ) -> list[Batch]:
        """Return the rows of the inputs at `places`, in order.

        Args:
            request: The call.
            places: The indexes of the inputs to read.
            errors: Receives a `CodecError` for each input that cannot be read.
            ignored: By input, rows to leave out in addition to its `skipped_rows`.
        """
        others = request.others or [b""] * len(request.payloads)
        records = list(map(record_pb2.Record.FromString, others))
        batches: list[Batch] = []
        for _, run in itertools.groupby(places, lambda place: self._likeness(records[place])):
            alike = list(run)
            if not records[alike[0]].HasField("table"):
                for is_arrow, part in itertools.groupby(
                    alike, lambda place: request.payloads[place][:4] == _ARROW_START
                ):
                    read = self._of_arrow_rows if is_arrow else self._of_records
                    batches += map(_with_loss, read(request, records, list(part), errors))
                continue
            tables = []
            for place in alike:
                try:
                    batch = _of_table(request.payloads[place], records, place)
                except CodecError as error:
                    errors[place] = error
                    continue
                left_out = [*records[place].skipped_rows, *(ignored or {}).get(place, ())]
                if not left_out:
                    tables.append(batch)
                elif len(left := np.setdiff1d(batch.rows, left_out)):
                    tables.append(batch.take(left))
            batches += _joined(tables) if self._joins_tables else tables
        return batches

    def _likeness(self, record: record_pb2.Record) -> object:
        """Return what the inputs of one batch have in common."""
        headers = dict(record.headers) if self._splits_headers and record.headers else None
        stream = record.upstream, record.type
        if record.HasField("table"):
            table = record.table
            key = record.key if self._splits_headers and not table.key_column else None
            return stream, headers, key, table.key_column, table.event_time_column
        return stream, headers, record.row_schema, record.event_time_lost_by

    def _of_arrow_rows(
        self,
        request: RecordsRequest,
        records: Sequence[record_pb2.Record],
        places: list[int],
        errors: dict[int, BaseException],
    ) -> Iterator[Batch]:
        """Read redriven rows that were dead-lettered as Arrow, being too large as JSON."""
        for place in places:
            try:
                row = to_arrow(ipc.decode(request.payloads[place]))
                row = row if self._schema is None else conformed(row, self._schema)
            except CodecError as error:
                errors[place] = error
                continue
            if row.num_rows == 1:
                yield Batch(row, np.array([place]), np.zeros(1, np.int64), records)
            else:
                errors[place] = CodecError(
                    f"the record's payload is an Arrow stream of {row.num_rows} rows; emit the "
                    "table upstream instead of its bytes"
                )

    def _of_records(
        self,
        request: RecordsRequest,
        records: Sequence[record_pb2.Record],
        places: list[int],
        errors: dict[int, BaseException],
    ) -> Iterator[Batch]:
        payloads, first = [request.payloads[place] for place in places], records[places[0]]
        table = widening = None
        if first.row_schema and self._schema is None:
            table = _restored(payloads, first.row_schema)
        if table is None:
            stream = (request.call.pipeline, request.call.stage, first.upstream, first.type)
            if len(self._builders) >= _BUILDERS_MAX and stream not in self._builders:
                self._builders.clear()
            if (builder := self._builders.get(stream)) is None:
                builder = self._builders[stream] = TableBuilder(self._schema)
            before = builder.inferred
            table, kept, faults = builder.build(payloads)
            if builder.inferred != before:
                widening = Widening(builder, before, {places[at]: payloads[at] for at in kept})
            errors.update({places[at]: CodecError(why) for at, why in faults.items()})
            places = [places[at] for at in kept]
        if places:
            rows = np.zeros(len(places), np.int64)
            yield Batch(table, np.array(places), rows, records, widening=widening)


def _with_loss(batch: Batch) -> Batch:
    """Mark the rows of records whose event times an upstream transform has dropped."""
    transform = batch.first.event_time_lost_by
    return (
        replace(batch, received=with_lost_time(batch.received, transform)) if transform else batch
    )


def _restored(payloads: Sequence[bytes], row_schema: bytes) -> pa.Table | None:
    """Convert rows with their own schema, unless a transform or an operator has changed them."""
    try:
        schema = pa.ipc.read_schema(pa.py_buffer(row_schema))
        names = set(schema.names)
        nested = [(one.name, one.type) for one in schema if one.type.num_fields]
        for row in map(json.loads, payloads):
            if set(row) != names or not all(_has_fields(row[name], kind) for name, kind in nested):
                return None
    except (pa.ArrowException, OSError, ValueError, TypeError, RecursionError):
        return None
    built = TableBuilder(schema).build(payloads)
    return None if built.faults else built.table


def _has_fields(value: object, kind: pa.DataType) -> bool:
    """Whether the objects in a JSON value have exactly the fields of its type, at any depth."""
    if isinstance(value, list) and is_list(kind):
        inner = kind.value_type
        return not inner.num_fields or all(_has_fields(one, inner) for one in value)
    if isinstance(value, dict) and pa.types.is_map(kind):
        return all(_has_fields(one, kind.item_type) for one in value.values())
    if isinstance(value, dict) and pa.types.is_struct(kind):
        return len(value) == kind.num_fields and all(
            one.name in value and _has_fields(value[one.name], one.type) for one in kind
        )
    return True


def _of_table(payload: bytes, records: Sequence[record_pb2.Record], place: int) -> Batch:
    table = to_arrow(ipc.decode(payload))
    count, declared = table.num_rows, records[place].table.rows
    if not table.num_columns:
        raise CodecError("the table has no columns; select at least one in the upstream service")
    if count != declared or not count:
        raise CodecError(
            f"the Arrow payload has {count} rows, but its record declares {declared}; check the "
            "upstream service"
        )
    return Batch(table, np.full(count, place), np.arange(count), records)


def _joined(batches: Sequence[Batch]) -> Iterator[Batch]:
    """Concatenate consecutive batches that have the same schema."""
    for _, run in itertools.groupby(
        batches, lambda one: (one.received.schema, lost_time(one.received))
    ):
        alike = list(run)
        try:
            table = pa.concat_tables([one.received for one in alike]).unify_dictionaries()
        except pa.ArrowException:  # Together, the dictionaries may outgrow their index type.
            yield from alike
            continue
        yield replace(
            alike[0],
            received=table,
            places=np.concatenate([one.places for one in alike]),
            rows=np.concatenate([one.rows for one in alike]),
        )
