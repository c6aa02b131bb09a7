"""Calls a SQL stage as a sidecar does, with crashes, redeliveries and random batch boundaries."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing, nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import count, groupby
from pathlib import Path
from random import Random

import pyarrow as pa

from conveyor_sdk.carrier import Origin, from_records
from conveyor_sdk.carrier.columns import write_u32
from conveyor_sdk.carrier.end_of_input import END_OF_INPUT, TICK
from conveyor_sdk.carrier.requests import record_field
from conveyor_sdk.destinations import SqliteDatabase
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transforms import Transform
from conveyor_sdk.tables import ipc
from conveyor_sdk.tables.operators.service import OperatorTransform
from conveyor_sdk.tables.row_metadata import Columns, row_times
from conveyor_sdk.tables.wire_records import table_record
from conveyor_sdk.testing.crashes import _without_commits
from conveyor_sdk.wire import record_pb2, tables_pb2, transform_pb2
from conveyor_sql.declaration import sql
from conveyor_sql.errors import QueryError
from sql_harness.differential.inputs import BAD_CODE, Event, Inputs
from sql_harness.differential.queries import Query

_CALLS_MAX = 200
_REJECTIONS = ("Choose another alias", "Give both the same type")
"""Rejections that depend on the input's columns, so the planner leaves them to the stage."""
_NO_TIME = datetime.min.replace(tzinfo=UTC)


@dataclass(slots=True)
class _Sent:
    offset: int
    record: record_pb2.Record
    events: list[Event]


class Delivery:
    """One run of a stage.

    Attributes:
        results: The tables that it has emitted, in order.
        payloads: The JSON records that it has emitted instead, if it has no state.
        rejected: The events that have become dead letters.
    """

    def __init__(self, chance: Random, query: Query, inputs: Inputs, directory: Path) -> None:
        self._chance, self._query, self._inputs = chance, query, inputs
        self._path = directory / "state.sqlite"
        self._database = SqliteDatabase(self._path)
        self._stage = self._declared()
        self._offsets, self._started = count(), set[str]()
        self._watermark = self._promised = _NO_TIME
        self.results: list[pa.Table] = []
        self.payloads: list[bytes] = []
        self.rejected: list[Event] = []

    def send_events(self) -> None:
        """Deliver all events. The watermark is mostly as high as the remaining ones allow."""
        chance, events = self._chance, self._inputs.events
        largest = chance.choice([8, 20, 20, 100])
        while events:
            punctual = [one.row["seen"] for one in events if not one.is_straggler]
            if punctual and chance.random() < 0.8:
                self._watermark = min(punctual) + self._inputs.lateness
            if chance.random() < 0.3:
                self.flush(self._watermark, TICK)
            size = chance.choice([1, chance.randint(1, largest), largest])
            self._deliver(list(self._records(events[:size])))
            events = events[size:]

    def flush(self, watermark: datetime, kind: str = END_OF_INPUT) -> None:
        """Send ticks or end-of-input records until one has no outputs."""
        self._watermark = watermark
        for _ in range(_CALLS_MAX):
            before = len(self.results)
            if isinstance(self._stage, OperatorTransform):
                self._deliver([_Sent(next(self._offsets), record_pb2.Record(type=kind), [])])
            if len(self.results) == before:
                return
        raise AssertionError("the stage never stops emitting")

    def stored(self) -> list[tuple[str, str]]:
        """Return the name and key of each state entry, except for the index and the watermark."""
        self.close()
        with closing(sqlite3.connect(self._path)) as db:
            if not db.execute("PRAGMA table_info(conveyor_state)").fetchall():
                return []
            entries = db.execute("SELECT name, key FROM conveyor_state").fetchall()
        return [(name, key) for name, key in entries if key not in ("", '"index"')]

    def close(self) -> None:
        """Close the database."""
        self._database.close()

    def _declared(self) -> Transform:
        inputs = self._inputs
        schemas = dict.fromkeys(self._query.streams, inputs.schema)
        return sql(
            "query",
            self._query.text,
            tables={"rates": inputs.rates} if "rates" in self._query.text else None,
            event_time="seen" if inputs.declares_time else None,
            lateness=inputs.lateness,
            time_zone=inputs.zone,
            schema=schemas if inputs.declares_types else None,
            database=self._database,
        )

    def _records(self, events: list[Event]) -> Iterator[_Sent]:
        inputs, chance = self._inputs, self._chance
        events = sorted(events, key=lambda one: one.stream, reverse=chance.random() < 0.5)
        for (stream, _), group in groupby(events, lambda e: (e.stream, chance.random() < 0.05)):
            some = list(group)
            if inputs.as_json:
                for event in some:
                    # The first record decides the order of the columns, as in `read_json`.
                    is_declared = inputs.declares_types and "SELECT * FROM" not in self._query.text
                    # A stage without a database forgets undeclared columns when it restarts.
                    keeps_columns = isinstance(self._stage, OperatorTransform)
                    is_known = is_declared or (keeps_columns and stream in self._started)
                    payload = event.as_json(omits_nulls=is_known)
                    record = record_pb2.Record(payload=payload, upstream=stream)
                    yield _Sent(next(self._offsets), record, [event])
            else:
                table = pa.Table.from_pylist([one.row for one in some], inputs.schema)
                wire = table_record(table, Columns(event_time="seen"))
                record = record_pb2.Record.FromString(wire.others)
                record.payload, record.upstream = wire.payload, stream
                yield _Sent(next(self._offsets), record, some)

    def _deliver(self, pending: list[_Sent]) -> None:
        chance, promised = self._chance, self._promised
        for _ in range(_CALLS_MAX):
            size = len(pending)
            if chance.random() < 0.15:
                self._lose_call(pending)
                size = chance.randint(1, size)
            batch, pending = pending[:size], pending[size:]
            response = self._call(batch)
            failures = {one.index: one for one in response.failures}
            for index, sent in enumerate(batch):
                if index not in failures:
                    self._started.add(sent.record.upstream)
                elif self._is_retried(sent, failures[index]):
                    pending.append(sent)
            assert not any(response.routes), f"a result is a dead letter: {response.routes}"
            for record in response.records:
                self._receive(record)
            if self._inputs.moment.year > 1970:  # A stage reports no progress before 1970.
                promised = max(promised, response.given_out.ToDatetime(UTC))
            if not pending:
                self._promised = promised
                return
        raise AssertionError(f"the stage is stalled: {response.failures}")

    def _lose_call(self, batch: list[_Sent]) -> None:
        """Lose a call's commit or only its response, and perhaps the process with it."""
        with _without_commits(self._database) if self._chance.random() < 0.5 else nullcontext():
            self._call(batch)
        if self._chance.random() < 0.5:
            self._database.abandon()
            self._database = SqliteDatabase(self._path)
            self._stage = self._declared()

    def _call(self, batch: list[_Sent]) -> transform_pb2.TransformResponse:
        call = record_pb2.Call(pipeline="shop", stage="query", dead_letter_routes=True)
        call.table_output = tables_pb2.TABLE_OUTPUT_WHOLE
        if self._watermark != _NO_TIME:
            call.watermark.FromDatetime(self._watermark)
        fields = [record_field(one.record.SerializeToString()) for one in batch]
        body, sizes = b"".join(fields), write_u32(map(len, fields))
        frame = from_records(body, sizes, Origin("shop", "in", "0"), [one.offset for one in batch])
        head = transform_pb2.TransformRequest(call=call, lineage=frame.lineage())
        request = TransformRequest.parse(head.SerializeToString() + body)
        response = self._stage.run_in_thread(self._stage.answer(request))
        return transform_pb2.TransformResponse.FromString(response)

    def _is_retried(self, sent: _Sent, failure: record_pb2.Failure) -> bool:
        if failure.kind == record_pb2.FAILURE_KIND_ROWS:
            for row in failure.rows:
                self._reject(sent.events[row.row], row.reason)
                sent.record.skipped_rows.append(row.row)
            sent.record.skipped_rows.sort()
            return len(sent.record.skipped_rows) < len(sent.events)
        if "must be retried first" in failure.reason:
            return True
        # Without rows or declared types, the columns that `*` takes from a stream are unknown.
        is_known = self._inputs.declares_types or self._started >= {*self._query.streams}
        needs_types = not is_known and re.search(r"^SELECT \* FROM .* JOIN", self._query.text, re.M)
        accepted = (*_REJECTIONS, "declare the input's columns") if needs_types else _REJECTIONS
        if any(words in failure.reason for words in accepted):
            raise QueryError(failure.reason)
        is_rejected = failure.kind == record_pb2.FAILURE_KIND_REJECT and sent.events
        assert is_rejected, f"the call fails: {failure.reason}\n{failure.detail}"
        for event in sent.events:
            self._reject(event, failure.reason)
        return False

    def _reject(self, event: Event, reason: str) -> None:
        is_late = "late" in reason and event.row["seen"] + self._inputs.lateness < self._watermark
        is_bad = BAD_CODE in reason and event.row["code"] == BAD_CODE
        assert is_late or is_bad or event in self.rejected, f"a good row fails: {reason}\n{event}"
        self.rejected.append(event)

    def _receive(self, record: record_pb2.Record) -> None:
        if not record.HasField("table"):
            self.payloads.append(record.payload)
            return
        self.results.append(table := ipc.decode(record.payload))
        column = record.table.event_time_column
        if column and not any(one.is_straggler for one in self._inputs.events):
            first = min(filter(None, row_times(table, column).to_pylist()), default=self._promised)
            assert first >= self._promised, f"a result is late: {first} after {self._promised}"
