"""Converts the errors of a table handler to the failures in its response."""

from __future__ import annotations

from collections import Counter

import numpy as np
import pyarrow as pa

from conveyor_sdk.carrier import RECORD_BYTES_MAX
from conveyor_sdk.errors import Busy, CodecError, Outcome
from conveyor_sdk.handlers.calls.failures import (
    DETAIL_CHARS_MAX,
    DETAIL_CHARS_TOTAL,
    NotBegun,
    Reported,
    answer_full,
    failure,
    meant,
)
from conveyor_sdk.handlers.tabular.bad_rows import BadRows, Isolation, TableRejected
from conveyor_sdk.handlers.tabular.batches import Batch
from conveyor_sdk.tables import ipc
from conveyor_sdk.tables.json_rows import to_records
from conveyor_sdk.tables.row_metadata import Columns
from conveyor_sdk.tables.schemas import change_between
from conveyor_sdk.wire import record_pb2, tables_pb2

ROWS_MAX = 4_096
ROWS_BYTES_MAX = 2 * 1024 * 1024
"""These limit the bad rows in one response. The others are reported on redelivery."""

_ROW_DETAIL_CHARS = 1_500
_COLUMNS_CHARS = 300


def shared_fields(record: record_pb2.Record) -> record_pb2.Record:
    """Copy an input's metadata, without the fields that describe only its own payload."""
    copy = record_pb2.Record()
    copy.CopyFrom(record)
    if record.table.key_column:  # This is the key of a bucket, not that of a row.
        copy.ClearField("key")
    copy.ClearField("table")
    copy.ClearField("skipped_rows")
    copy.ClearField("row_schema")
    copy.ClearField("upstream")
    return copy


class Report:
    """The failures of one call.

    Args:
        stage: The stage's name, for messages.
        usual: By input type, the schema with which the handler last succeeded.
    """

    def __init__(self, stage: str, usual: dict[str, pa.Schema]) -> None:
        self._stage, self._usual = stage, usual
        self._room = ROWS_BYTES_MAX

    def finish(self, isolation: Isolation) -> None:
        """Replace the errors with their final form."""
        errors = isolation.errors
        times = Counter(map(id, errors.values()))
        detail_chars = min(DETAIL_CHARS_MAX, DETAIL_CHARS_TOTAL // max(1, len(errors)))
        for place, error in sorted(errors.items()):
            batch = isolation.failed.get(place)
            if isinstance(error, BadRows):
                errors[place] = self._of_rows(error) if self._room > 0 else answer_full()
            elif not isinstance(meant(error), Busy | NotBegun):
                message = failure(place, error, detail_chars, alone=times[id(error)] == 1)
                message.reason = self._reason(message.reason, error, batch)
                if batch is not None and place in isolation.blamed:
                    columns = ", ".join(f"{one.name}: {one.type}" for one in batch.received.schema)
                    message.reason += (
                        f". Every row that was tried failed, so the table of {len(batch)} rows is "
                        "one dead letter; fix the cause and redrive it. Its columns are "
                        f"{columns[:_COLUMNS_CHARS]}"
                    )
                errors[place] = Reported(message)

    def _reason(self, reason: str, error: BaseException, batch: Batch | None) -> str:
        """Add the stage and any change of schema, unless the handler has chosen the words."""
        cause = meant(error)
        if isinstance(cause, Outcome) and not isinstance(cause, TableRejected):
            return reason
        reason = reason.rstrip()  # Polars ends its messages with a line break.
        usual = None if batch is None else self._usual.get(batch.type)
        change = "" if batch is None or usual is None else change_between(usual, batch.table.schema)
        if change and not isinstance(cause, CodecError):
            reason += (
                f". Compared with earlier tables, {change}; fix it upstream, or declare schema= to "
                "convert it"
            )
        return f"stage {self._stage}: {reason}"

    def _of_rows(self, bad: BadRows) -> Reported:
        batch = bad.batch.take(np.arange(min(len(bad.batch), ROWS_MAX)))
        message = record_pb2.Failure(kind=record_pb2.FAILURE_KIND_ROWS)
        for row, record, error in zip(batch.rows.tolist(), _rows(batch), bad.errors, strict=False):
            one = failure(0, error, _ROW_DETAIL_CHARS)
            reason = self._reason(one.reason, error, batch)
            message.rows.append(
                tables_pb2.RowFailure(row=row, record=record, reason=reason, detail=one.detail)
            )
            self._room -= message.rows[-1].ByteSize()
            if self._room <= 0:
                break
        message.reason = message.rows[0].reason
        return Reported(message)


def _rows(batch: Batch) -> list[bytes]:
    """Serialize rows as the records of their dead letters."""
    table, columns, shared = batch.received, batch.columns, shared_fields(batch.first)
    shared.upstream = batch.upstream
    shared.row_schema = table.schema.remove_metadata().serialize().to_pybytes()
    try:
        rows = to_records(table, columns, shared.SerializeToString())
    except CodecError:  # The key or event-time column may be the very fault.
        columns = Columns()
        rows = to_records(table, columns, shared.SerializeToString())
    records = [_record(*one) for one in zip(rows.payloads, rows.others, strict=True)]
    for row in rows.faults:
        if len(records[row]) > RECORD_BYTES_MAX:  # Too large as JSON, but it fitted as Arrow.
            record = record_pb2.Record.FromString(rows.others[row])
            record.ClearField("row_schema")
            records[row] = _record(ipc.encode(table.slice(row, 1)), record.SerializeToString())
    return records


def _record(payload: bytes, others: bytes) -> bytes:
    return record_pb2.Record(payload=payload).SerializeToString() + others
