"""Reads the calls of a SQL stage, and keeps changes to earlier rows from counting as new rows."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Literal

from conveyor_sdk.errors import Busy
from conveyor_sdk.handlers.calls.record_requests import RecordsRequest
from conveyor_sdk.handlers.tabular.batches import Batch, Indexes
from conveyor_sdk.state.name_kinds import RETRY_AFTER_S
from conveyor_sdk.tables.operators.records import UnparsedReader, is_unparsed
from conveyor_sdk.wire.record_pb2 import Record
from conveyor_sql.column_types import HEADER

Changes = Literal["stop", "skip", "append"]

_OPERATION, _TOMBSTONE, _UPSERT = "conveyor-op", "conveyor-tombstone", "conveyor-upsert-version"
_OF_INPUT_ROWS = frozenset(
    f"conveyor-{name}"
    for name in ("columns", "op", "version", "source", "omitted", "json-nulls", "before")
)
"""The headers that would describe a query's results wrongly, or reveal columns that it drops."""


class QueryReader(UnparsedReader):
    """Moves the column types of JSON records from their header to the batch's schema metadata.

    Args:
        changes: What to do with updates and deletes; see `sql`.
        passes_upserts: Whether the results of an upsert replace those of the earlier ones.
        joins_tables: See `BatchReader`.
    """

    def __init__(self, changes: Changes, *, passes_upserts: bool, joins_tables: bool) -> None:
        super().__init__(None, joins_tables=joins_tables, splits_headers=False)
        self._changes, self._passes_upserts = changes, passes_upserts

    def read(
        self,
        request: RecordsRequest,
        places: Sequence[int],
        errors: dict[int, BaseException],
        ignored: Mapping[int, Indexes] | None = None,
    ) -> list[Batch]:
        """See `BatchReader`."""
        if b"conveyor-" not in b"".join(request.others):
            return super().read(request, places, errors, ignored)
        rows = []
        for place in places:
            try:
                if self._is_row(Record.FromString(request.others[place]).headers):
                    rows.append(place)
            except Busy as error:
                errors[place] = error
        return list(map(_without_headers, super().read(request, rows, errors, ignored)))

    def _likeness(self, record: Record) -> object:
        return super()._likeness(record), record.headers.get(HEADER)

    def _is_row(self, headers: Mapping[str, str]) -> bool:
        """Return whether the query reads a record, or raise `Busy` if the user has to decide."""
        if _UPSERT in headers and not (self._passes_upserts or self._changes == "append"):
            raise Busy(
                "the input has upserts from a running aggregate, and this query cannot retract its "
                "results for the rows that they replace. No record is lost. Group by a window "
                "upstream, or set `changes: append` to read every upsert as a new row",
                after=RETRY_AFTER_S,
            )
        operation = "delete" if headers.get(_TOMBSTONE) == "true" else headers.get(_OPERATION)
        if operation in (None, "snapshot", "insert", "schema"):
            return operation != "schema"
        if self._changes == "stop":
            raise Busy(
                f"the input has a change to earlier rows ({operation}), and a query cannot retract "
                "its results. No record is lost. Set `changes: skip` to read only inserts, or "
                "`changes: append` to also read updates as new rows. To transform a copy of a "
                "table, use connector/map",
                after=RETRY_AFTER_S,
            )
        return operation == "update" and self._changes == "append"


def _without_headers(batch: Batch) -> Batch:
    types = batch.first.headers.get(HEADER)
    for place in batch.inputs:
        headers = batch.records[place].headers
        for name in _OF_INPUT_ROWS.intersection(headers):
            del headers[name]
    if not (types and is_unparsed(batch)):
        return batch
    metadata = {**(batch.received.schema.metadata or {}), HEADER: types}
    return replace(batch, received=batch.received.replace_schema_metadata(metadata))
