"""What the declared operators have in common: their input, and their data during one call."""

from __future__ import annotations

from abc import ABC, abstractmethod
from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from typing import NamedTuple

import numpy as np
import pyarrow as pa

from conveyor_sdk.errors import Partial, Reject
from conveyor_sdk.state.entries import Entries
from conveyor_sdk.state.window_kinds import time_of
from conveyor_sdk.tables.operators.chunks import DUE, ChunkStore, Shelf
from conveyor_sdk.tables.operators.keys import Integers, Mask
from conveyor_sdk.tables.operators.outbox import Outbox, Room
from conveyor_sdk.tables.operators.schemas import check_times, conformed, large_integers, widened
from conveyor_sdk.tables.row_metadata import EVENT_TIME, Columns

BEFORE_ALL = -(2**61)
AFTER_ALL = 2**61
"""Bounds of all event times, to which a duration can be added without overflow."""


class Rows(NamedTuple):
    """An operator's input.

    Attributes:
        table: The rows.
        times: Their event times, in microseconds of Unix time.
        columns: The columns with their keys and event times, if any.
        type: Their `Record.type`.
        are_records: Whether they arrived as JSON records, which may omit a field.
        upstream: The stage that sent them, if the service asks for it.
    """

    table: pa.Table
    times: Integers
    columns: Columns
    type: str = ""
    are_records: bool = False
    upstream: str = ""

    def dated(self) -> Rows:
        """Return the rows with an event-time column, adding `event_time` if they have none."""
        if self.columns.event_time:
            return self
        name = unused_name("event_time", self.table.column_names, "_")
        table = self.table.append_column(name, pa.array(self.times, EVENT_TIME))
        return self._replace(table=table, columns=self.columns._replace(event_time=name))

    def reject_late(self, is_late: Mask, why: str) -> None:
        """Raise `Partial` for the late rows, if there are any."""
        if is_late.any():
            advice = "Wait longer with `lateness` or the source's maxOutOfOrderness"
            late = zip(np.flatnonzero(is_late).tolist(), self.times[is_late].tolist(), strict=True)
            raise Partial(
                {
                    row: Reject(f"a row with event time {time_of(time)} is late: {why}. {advice}")
                    for row, time in late
                }
            )


class Unfinished(NamedTuple):
    """A closed window whose result cannot be computed, with its partial results."""

    key: str
    start: int
    end: int
    partials: pa.Table


class Step:
    """An operator's data during one call.

    Attributes:
        store: The stored rows.
        until: The watermark minus the allowed lateness; `BEFORE_ALL` if it is unknown, and
            `AFTER_ALL` at the end of input.
        outbox: The results that are ready.
        unfinished: The windows that have failed in this call.
        room: What is left of the response.
        entries: Opens a state by name, for values that are stored by key.
        has_more: Whether the operator has left work for another call.
    """

    def __init__(
        self, store: ChunkStore, until: int, room: Room, entries: Callable[[str], Entries]
    ) -> None:
        self.store, self.until, self.room, self.entries = store, until, room, entries
        self.has_more = False
        self.outbox = Outbox(store)
        self.unfinished: list[Unfinished] = []

    def schema(self, name: str) -> pa.Schema:
        """Return the schema that the input `name` has been widened to."""
        text = self.store.facts.get(f"{name} schema")
        return pa.schema([]) if text is None else pa.ipc.read_schema(pa.py_buffer(b64decode(text)))

    def widen(self, name: str, new: pa.Schema, keys: Collection[str]) -> pa.Schema:
        """Widen the schema of the input `name`, and return it; see `widened`."""
        schema = widened(self.schema(name), new, keys)
        self.keep_schema(name, schema)
        return schema

    def keep_schema(self, name: str, schema: pa.Schema) -> None:
        """Store the result of `schema`."""
        self.store.facts[f"{name} schema"] = b64encode(schema.serialize()).decode()

    def admit(
        self, name: str, rows: Rows, needed: Iterable[str], keys: Collection[str]
    ) -> pa.Table:
        """Return the `needed` columns of new rows, in the widened schema of the input `name`.

        Raises:
            Reject: A column is missing or has an unusable type.
        """
        present, needed = rows.table.column_names, list(dict.fromkeys(needed))
        known = self.schema(name).names if rows.are_records else []
        for column in needed:
            if column not in present and column not in known:
                raise Reject(
                    f"the input has no column {column!r}, only {present}; correct the name, or "
                    "declare schema= if records may omit the field"
                )
        table = rows.table.select([column for column in needed if column in present])
        schema = self.widen(name, table.schema, keys)
        check_times(table, schema)
        fact = f"{name} columns with large integers"
        if large := large_integers(table, schema, self.store.facts.get(fact, [])):
            self.store.facts[fact] = large
        return conformed(table, schema)

    def shelf(self, name: str) -> Shelf:
        """Return the stored rows of the input `name`."""
        schema = self.schema(name).append(pa.field(DUE, pa.int64()))
        return Shelf(self.store, name, partial(conformed, schema=schema))


class Operator(ABC):
    """A computation on columns with state.

    Attributes:
        signature: The parts of the declaration on which the meaning of stored rows depends.
        delays_results: Whether results go through the outbox, and so may follow in a later call.
    """

    signature: str
    delays_results = True

    @abstractmethod
    def add(self, step: Step, rows: Rows) -> pa.Table | None:
        """Process new rows, and return those that pass through, if any.

        Raises:
            Partial: Some rows are late.
            Reject: The rows are unusable.
        """

    @abstractmethod
    def advance(self, step: Step) -> int:
        """Fill the outbox with what the watermark has completed, and discard expired rows.

        Returns:
            The earliest event time of results that are yet to enter the outbox. Work remains only
            if the outbox is full or `Step.has_more` is set.
        """

    @abstractmethod
    def columns(self, step: Step, rows: Rows | None) -> Columns:
        """Return the key and event-time columns of the results."""

    def columns_of(self, step: Step, results: pa.Table) -> Columns:
        """Return `columns` for results that leave the outbox."""
        return self.columns(step, None)

    def headers(self, step: Step) -> dict[str, str]:
        """Return the headers of the next results that leave the outbox."""
        return {}

    def misfit(self, stored: str) -> str:
        """Explain why rows stored under another signature are unusable, or return ""."""
        return f"It was {stored}"

    def retried(self, step: Step, partials: pa.Table) -> Iterator[pa.Table]:
        """Compute the results of an `Unfinished` window again."""
        raise NotImplementedError


def unused_name(name: str, used: Collection[str], suffix: str) -> str:
    """Append `suffix` to a column name until it differs from all `used` names."""
    while name in used:
        name += suffix
    return name
