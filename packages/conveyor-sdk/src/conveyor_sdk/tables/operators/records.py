"""Converts JSON records without a declared schema to rows, as if each had a call of its own.

The inferred types are part of the operator's state. They are therefore rolled back with a rejected
record and survive a restart, and a record widens them only for itself and for later records.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

import numpy as np
import pyarrow as pa

from conveyor_sdk.errors import CodecError
from conveyor_sdk.handlers.calls.record_requests import RecordsRequest
from conveyor_sdk.handlers.tabular.batches import Batch, BatchReader
from conveyor_sdk.tables.json_rows import TableBuilder
from conveyor_sdk.tables.operators.base import Step
from conveyor_sdk.wire import record_pb2

_UNPARSED = pa.schema({"$payload": pa.large_binary()})


class UnparsedReader(BatchReader):
    """Leaves the conversion of JSON records to `parsed`, which runs in the transaction."""

    def _of_records(
        self,
        request: RecordsRequest,
        records: Sequence[record_pb2.Record],
        places: list[int],
        errors: dict[int, BaseException],
    ) -> Iterator[Batch]:
        if records[places[0]].row_schema:
            yield from super()._of_records(request, records, places, errors)
        else:
            table = pa.table([[request.payloads[place] for place in places]], schema=_UNPARSED)
            yield Batch(table, np.array(places), np.zeros(len(places), np.int64), records)


def is_unparsed(batch: Batch) -> bool:
    """Whether a batch's only column holds the payloads of JSON records."""
    return bool(batch.received.schema == _UNPARSED)


def parsed(step: Step, batch: Batch, first: int = 0) -> Iterator[tuple[int, Batch]]:
    """Yield the parts of a batch within which no type changes, each with its first row's index.

    Raises:
        CodecError: A record does not fit. The caller's bisection finds it.
    """
    if not is_unparsed(batch):
        yield first, batch
        return
    name, builder = f"{batch.type} records", TableBuilder()
    known = step.schema(name)
    builder.inferred = dict(zip(known.names, known.types, strict=True))
    table, _, faults = builder.build(batch.received[0].to_pylist())
    if faults:
        raise CodecError(faults[min(faults)])
    if table.schema == known or len(batch) == 1:
        step.keep_schema(name, table.schema)
        metadata = batch.received.schema.metadata
        yield first, replace(batch, received=table.replace_schema_metadata(metadata))
        return
    for half in np.array_split(np.arange(len(batch)), 2):
        yield from parsed(step, batch.take(half), first + int(half[0]))
