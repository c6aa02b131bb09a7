"""What table transforms and table sinks have in common."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace

import pyarrow as pa

from conveyor_sdk.destinations.database import Transaction
from conveyor_sdk.handlers.calls.called_service import CalledService
from conveyor_sdk.handlers.tabular.bad_rows import Isolation
from conveyor_sdk.handlers.tabular.batches import Batch, BatchReader, narrow_schemas
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.handlers.tabular.reports import Report
from conveyor_sdk.tables.frames import form_for, from_arrow
from conveyor_sdk.tables.schemas import conformed
from conveyor_sdk.wire import info_pb2, record_pb2


class TableService(CalledService):
    """A service whose handler takes a table."""

    tables: TableOptions
    reader: BatchReader

    def take_tables(
        self, tables: TableOptions, *, joins_tables: bool = True, splits_headers: bool = False
    ) -> None:
        """Attach the options. For the other arguments, see `BatchReader`.

        Raises:
            DefinitionError: The schema is invalid.
        """
        schema = tables.schema
        if schema is not None:
            if not isinstance(schema, pa.Schema):
                raise self.refused(f"schema= is a {type(schema).__name__}; use pyarrow.schema(...)")
            if not schema.names:
                raise self.refused("schema= has no columns; list at least one, or omit schema=")
            if twice := [name for name in schema.names if schema.names.count(name) > 1]:
                raise self.refused(f"schema= has two columns named {twice[0]!r}; remove one")
        self.tables = tables
        self.reader = BatchReader(schema, joins_tables=joins_tables, splits_headers=splits_headers)
        self.input = replace(self.input, batched=joins_tables or tables.row_for_row)
        self._form = form_for(self.input.table)
        self._usual: dict[str, pa.Schema] = {}

    @property
    def word(self) -> str:
        """The decorator's name, for use in messages."""
        return "sink" if self.kind == info_pb2.KIND_SINK else "transform"

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return the service's entry in the `Describe` response."""
        description = await super().describe()
        description.accepts_tables = True
        return description

    def value_of(self, batch: Batch) -> object:
        """Convert a batch to the handler's argument.

        Raises:
            CodecError: The rows do not fit the declared schema.
        """
        if self.tables.schema is not None and batch.is_of_tables:
            batch = replace(batch, conformed=conformed(batch.received, self.tables.schema))
        return batch if self._form is None else from_arrow(batch.table, self._form)

    async def run_batches(
        self, batches: Sequence[Batch], isolation: Isolation, call: record_pb2.Call
    ) -> None:
        """Handle the batches of a call, and leave the failures to report in `isolation.errors`."""
        for batch in batches:
            await isolation.run(batch)
            if batch.inputs[0] not in isolation.errors:
                self._usual = {batch.type: batch.received.schema}
        if isolation.errors:
            narrow_schemas(batches, isolation.errors)
            Report(call.manifest_stage or call.stage or self.name, self._usual).finish(isolation)


class _TrialEnded(Exception):  # noqa: N818 - internal signal
    """Raised to roll back a trial's savepoint."""


@contextmanager
def rolled_back(transaction: Transaction) -> Iterator[None]:
    """Run a block in a savepoint that is always rolled back."""
    with suppress(_TrialEnded), transaction.part():
        yield
        raise _TrialEnded
