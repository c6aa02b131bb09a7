"""Turns what a stage receives into the rows of a plan's input nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import pyarrow as pa

from conveyor_sdk.errors import CodecError, Partial
from conveyor_sdk.handlers.tabular.bad_rows import TableRejected
from conveyor_sdk.handlers.tabular.batches import Batch
from conveyor_sdk.queries.errors import QueryError
from conveyor_sdk.queries.plan import Input
from conveyor_sdk.queries.running.names import spelled
from conveyor_sdk.state.advice import warn_once
from conveyor_sdk.tables.json_rows import TableBuilder
from conveyor_sdk.tables.json_texts import is_text
from conveyor_sdk.tables.operators.records import is_unparsed
from conveyor_sdk.tables.row_metadata import EVENT_TIME, row_times
from conveyor_sdk.tables.schemas import conformed

_PLACEHOLDER = "$none"
"""Gives a table its length if the query uses none of its columns."""


def with_event_time(table: pa.Table, column: str) -> pa.Table:
    """Convert an event-time column of ISO 8601 text to TIMESTAMPTZ.

    Raises:
        CodecError: A value is not such a time.
    """
    if name := spelled(column, table.column_names):
        kind = table[name].type
        if is_text(kind) or pa.types.is_null(kind) or pa.types.is_dictionary(kind):
            return table.set_column(table.column_names.index(name), name, row_times(table, name))
    return table


def is_used(node: Input, column: str) -> bool:
    """Whether a column can affect the query."""
    return node.columns is None or column.lower() in {*node.columns, *node.absent, node.event_time}


def pruned(node: Input, table: pa.Table, former: pa.Schema | None = None) -> pa.Table:
    """Drop the columns that the query does not use, and add the missing `former` ones as nulls."""
    names = [name for name in table.column_names if is_used(node, name)]
    table = table.select(names) if names else pa.table({_PLACEHOLDER: pa.nulls(len(table))})
    for field in former or ():
        if is_used(node, field.name) and not spelled(field.name, names):
            warn_once(
                (node.stream, field.name),
                f"A table from {node.stream} lacks the column {field.name!r}, which earlier ones "
                "had, so the query reads it as NULL.",
            )
            table = table.append_column(field.name, pa.nulls(len(table), field.type))
    return table.replace_schema_metadata()


class _Inference(TableBuilder):
    """Infers only some fields and leaves the others null, so that their values may be anything."""

    def __init__(self, known: pa.Schema, is_inferred: Callable[[str], bool]) -> None:
        super().__init__()
        self.inferred = dict(zip(known.names, known.types, strict=True))
        self._is_inferred = is_inferred

    def _columns(self, rows: Sequence[dict[str, Any]]) -> Iterator[tuple[pa.Field, Sequence[Any]]]:
        for field, values in super()._columns(rows):
            if self._is_inferred(field.name):
                yield field, values
            else:
                yield field.with_type(pa.null()), [None] * len(rows)


def _built(builder: TableBuilder, payloads: Sequence[bytes]) -> pa.Table:
    table, _, faults = builder.build(payloads)
    if faults:
        raise Partial({row: CodecError(why) for row, why in faults.items()})
    return table


@dataclass(frozen=True, slots=True)
class Streams:
    """The inputs of a query, and what the stage declares about them.

    Attributes:
        times: The declared event-time columns, by stream.
        schemas: The declared columns, by stream. Other columns are inferred.
        is_shared: Whether one schema describes several streams, each of which has a part of it.
        aliases: Names in the query that are not columns of an input.
        has_join: Whether the query joins streams.
    """

    nodes: Sequence[Input]
    times: Mapping[str, str]
    schemas: Mapping[str, pa.Schema]
    is_shared: bool
    aliases: frozenset[str]
    has_join: bool

    def node(self, upstream: str) -> Input:
        """Return the input that receives the rows of an upstream stage."""
        by_stream = {node.stream.lower(): node for node in self.nodes}
        if node := by_stream.get(upstream.lower()) or by_stream.get("input"):
            return node
        if not upstream and len(self.nodes) == 1:
            return self.nodes[0]
        raise TableRejected(
            f"the rows come from stage {upstream}, but the query reads only {', '.join(by_stream)}"
            if upstream
            else "the query reads several stages, and the rows do not name theirs; upgrade the "
            "sidecar, or redrive them without --to"
        )

    def time_column(self, node: Input, batch: Batch) -> str:
        """Return the name of a batch's event-time column, or "" if it has none.

        Raises:
            QueryError: The plan has assumed another column.
        """
        column = self.times.get(node.stream) or batch.columns.event_time or node.event_time or ""
        if node.event_time and column.lower() != node.event_time:
            raise QueryError(
                f"the query needs {node.event_time} to be the event time of {node.stream}, but "
                f"that is {column}",
                rewrite=f"Use {column} in the query, or change the source's eventTime.",
            )
        return spelled(column, batch.table.column_names) or column

    def typed(self, node: Input, batch: Batch, inferred: pa.Schema) -> tuple[Batch, pa.Schema]:
        """Parse JSON records, and apply the declared types.

        Returns:
            The rows, and the types `inferred` from earlier records, widened for these.
        """
        table, declared = batch.received, self.schemas.get(node.stream) or pa.schema([])
        time = self.times.get(node.stream, "").lower()

        def is_inferred(name: str) -> bool:
            is_needed = is_used(node, name) or name.lower() == time
            return is_needed and not spelled(name, declared.names)

        payloads = table[0].to_pylist() if is_unparsed(batch) else []
        if payloads:
            table = _built(_Inference(inferred, is_inferred), payloads)
            inferred = pa.schema([field for field in table.schema if is_used(node, field.name)])
        columns = dict(zip(table.column_names, table.columns, strict=True))
        present = []
        for field in declared:
            if name := spelled(field.name, columns):
                present.append(field.with_name(name))
            elif not self.is_shared:
                columns[field.name] = pa.nulls(len(table), field.type)
        if schema := pa.schema(present):
            cast = _built(TableBuilder(schema), payloads) if payloads else conformed(table, schema)
            columns.update(zip(schema.names, cast.columns, strict=True))
        table = pa.table(columns, metadata=batch.received.schema.metadata)
        return replace(batch, received=table), inferred


@dataclass(frozen=True, slots=True)
class InputSchemas:
    """The current columns of each input.

    Attributes:
        received: Returns the columns that the node with a name has received so far, if any.
    """

    streams: Streams
    received: Callable[[str], pa.Schema | None]

    def is_known(self, node: Input) -> bool:
        """Whether an input has had rows."""
        return bool(self.received(node.name))

    def of(self, node: Input) -> pa.Schema:
        """Return an input's columns. Unless `is_known`, they are guessed from the query."""
        if schema := self.received(node.name):
            return schema
        column = self.streams.times.get(node.stream) or node.event_time or ""
        declared = self.streams.schemas.get(node.stream) or pa.schema([])
        types = {field.name: field.type for field in declared if is_used(node, field.name)}
        # In a union of `SELECT *`, another input's columns add none to the result.
        if node.columns is None and not types and not self.streams.has_join:
            for other in self.streams.nodes:
                if schema := self.received(other.name):
                    return schema
        for name in sorted((node.columns or frozenset()) - self.streams.aliases):
            types.setdefault(spelled(name, types) or name, pa.null())
        if column:
            types[spelled(column, types) or column] = EVENT_TIME
        return pa.schema(types or {_PLACEHOLDER: pa.null()})
