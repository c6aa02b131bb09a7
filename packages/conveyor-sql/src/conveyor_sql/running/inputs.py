"""Turns what a stage receives into the rows of a plan's input nodes."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

import pyarrow as pa

from conveyor_sdk.errors import CodecError
from conveyor_sdk.handlers.tabular.bad_rows import TableRejected
from conveyor_sdk.handlers.tabular.batches import Batch
from conveyor_sdk.state.advice import warn_once
from conveyor_sdk.tables.json_texts import is_text
from conveyor_sdk.tables.operators.records import is_unparsed
from conveyor_sdk.tables.row_metadata import EVENT_TIME, row_times
from conveyor_sdk.tables.schemas import conformed
from conveyor_sql.column_types import HEADER, header_schema
from conveyor_sql.errors import DataError, QueryError
from conveyor_sql.plan import Input
from conveyor_sql.running.json_records import parse_records
from conveyor_sql.running.names import spelled
from conveyor_sql.sandbox import Sandbox

UNORDERED = {b"conveyor.unordered": b"true"}
"""The metadata of a declared schema whose order is arbitrary, as that of a manifest's keys is."""
_SKEW_MAX_S = 600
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
    names = [*(node.columns or ()), *node.absent, node.event_time or ""]
    return node.columns is None or bool(spelled(column, names))


def pruned(node: Input, table: pa.Table, former: pa.Schema | None = None) -> pa.Table:
    """Drop the columns that the query does not use, and match the others to the `former` ones."""
    names = [name for name in table.column_names if is_used(node, name)]
    table = table.select(names) if names else pa.table({_PLACEHOLDER: pa.nulls(len(table))})
    for field in former or ():
        if name := field.name if field.name in names else spelled(field.name, names):
            column = table[name]
            if pa.types.is_null(column.type) or name != field.name:
                column = pa.nulls(len(table), field.type) if column.type == pa.null() else column
                table = table.set_column(names.index(name), field.name, column)
        elif is_used(node, field.name) and field.name != _PLACEHOLDER:
            warn_once(
                (node.stream, field.name),
                f"A table from {node.stream} lacks the column {field.name!r}, which earlier ones "
                "had, so the query reads it as NULL.",
            )
            table = table.append_column(field.name, pa.nulls(len(table), field.type))
    return table.replace_schema_metadata()


def _warn_of_floats(node: Input, before: pa.Schema, now: pa.Schema) -> None:
    for field, kind in zip(before, now.types, strict=False):
        if pa.types.is_integer(field.type) and pa.types.is_floating(kind):
            warn_once(
                (node.stream, field.name, kind),
                f"Field {field.name!r} of {node.stream} was BIGINT in earlier records and is now "
                "DOUBLE, which changes the results of `//` and of casts to text. Declare it under "
                "`types`.",
            )


def _warn_of_skew(node: Input, batch: Batch, moment: int | None) -> None:
    """A record does not name its event-time field, so only the values can show a wrong guess."""
    if moment is not None and batch.first.HasField("event_time"):
        skew = abs(moment // 10**6 - batch.first.event_time.seconds)
        if skew > _SKEW_MAX_S:
            warn_once(
                (node.stream, node.event_time, "skew"),
                f"The query takes {node.event_time} for the event time of {node.stream}, but a "
                f"record's own event time, which the watermark follows, differs by {skew:,}s. Rows "
                "may be late, or windows delayed. Set the source's eventTime, or set `eventTime` "
                "and `lateness` on this stage.",
            )


@dataclass(frozen=True, slots=True)
class Streams:
    """The inputs of a query, and what the stage declares about them.

    Attributes:
        times: The declared event-time columns, by stream.
        schemas: The declared columns, by stream. Other columns are inferred.
        is_shared: Whether one schema describes several streams, each of which has a part of it.
        aliases: Names in the query that are not columns of an input.
        has_join: Whether the query joins streams.
        sandbox: Parses times without an offset, in the stage's time zone.
    """

    nodes: Sequence[Input]
    times: Mapping[str, str]
    schemas: Mapping[str, pa.Schema]
    is_shared: bool
    aliases: frozenset[str]
    has_join: bool
    sandbox: Sandbox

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
        metadata = dict(table.schema.metadata or {})
        if are_records := is_unparsed(batch):
            sent = header_schema(metadata.pop(HEADER.encode(), b""))
            types = {field.name.lower(): field for field in (*sent, *declared)}
            table, inferred = self._parsed(node, batch, pa.schema(types.values()), inferred)
        elif not declared:
            return batch, inferred
        columns = dict(zip(table.column_names, table.columns, strict=True))
        for field in declared:
            if name := spelled(field.name, columns):
                if not are_records:
                    columns[name] = conformed(table, pa.schema([field.with_name(name)]))[0]
            elif not self.is_shared:
                columns[field.name] = pa.nulls(len(table), field.type)
        if are_records and declared.metadata != UNORDERED:
            columns = {name: columns[name] for name in declared.names if name in columns} | columns
        if not columns and node.columns is None:
            raise CodecError("the record has no fields; declare the columns under `types`")
        table = pa.table(columns or {_PLACEHOLDER: pa.nulls(len(batch))}, metadata=metadata or None)
        return replace(batch, received=table), inferred

    def _parsed(
        self, node: Input, batch: Batch, declared: pa.Schema, known: pa.Schema
    ) -> tuple[pa.Table, pa.Schema]:
        time = self.times.get(node.stream, "").lower() or node.event_time
        table, inferred = parse_records(
            batch.received[0].to_pylist(),
            declared,
            known,
            lambda name: is_used(node, name) or name.lower() == time,
        )
        _warn_of_floats(node, known, inferred)
        if time and (name := spelled(time, table.column_names)):
            times = self._zoned(table.select([name]))
            table = table.set_column(table.column_names.index(name), name, times)
            if node.stream not in self.times and times.type == EVENT_TIME:
                _warn_of_skew(node, batch, times[0].value)
        return table, inferred

    def _zoned(self, times: pa.Table) -> pa.Array | pa.ChunkedArray:
        """Convert a column of text or local timestamps to TIMESTAMPTZ."""
        name, kind = times.field(0).name, times.field(0).type
        if not (is_text(kind) or (pa.types.is_timestamp(kind) and not kind.tz)):
            return times[0]
        with suppress(CodecError):
            return row_times(times, name)
        try:
            zoned = self.sandbox.run('SELECT #1::TIMESTAMPTZ FROM "$times"', {"$times": times})
        except DataError as error:
            raise CodecError(f"column {name!r} cannot be the event time: {error}") from None
        return zoned[0].cast(EVENT_TIME)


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
