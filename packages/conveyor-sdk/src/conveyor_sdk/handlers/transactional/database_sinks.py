"""Exactly-once sinks: `@sink(destination=...)`.

The handler writes through `db`, inside a transaction that also stores the IDs of its records. A
record that is already written never reaches the handler, so the handler can increment totals and
needs no key to deduplicate on.

The writes of a failed record or batch are rolled back. If the handler raises `Partial`, the records
that it does not list are committed.

If the database itself fails, the records wait (`server_trouble.py`). A batch that exceeds the
statement timeout is written in halves, so that a slow record does not hold up the others.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from conveyor_sdk.destinations.database import Database, Transaction
from conveyor_sdk.destinations.deduplication.written_records import WrittenRecords
from conveyor_sdk.destinations.server_trouble import ServerTrouble
from conveyor_sdk.errors import Busy, Partial, Reject
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime, halved
from conveyor_sdk.handlers.calls.called_service import (
    Arguments,
    Limits,
    MalformedCall,
    Values,
    read_values,
)
from conveyor_sdk.handlers.calls.failures import handler_errors, meant
from conveyor_sdk.handlers.calls.record_requests import SinkRequest
from conveyor_sdk.handlers.definition import Options
from conveyor_sdk.handlers.sink_end import Call
from conveyor_sdk.handlers.sinks import Sink, Write, answer_of
from conveyor_sdk.handlers.transactional.database_service import DatabaseService, noted_stage


class DatabaseSink(DatabaseService, Sink):
    """A sink with a transactional destination."""

    end_parameters = ("db", "ctx")

    def __init__(
        self, function: Callable[..., Any], options: Options, limits: Limits, database: Database
    ) -> None:
        super().__init__(function, options, limits, idempotent=True)
        self.use(database)

    async def answer(
        self, request: SinkRequest, traceparent: str = "", time: CallTime = NO_LIMIT
    ) -> bytes:
        """Handle a request in one transaction and return the serialized response."""
        time.start()
        values = read_values(self.input, request)
        if not request.lineage and values.values:
            raise MalformedCall("a sink with a destination needs the IDs of its records")
        self.database.allow_calls_of(time.timeout_s)
        try:
            with self.database.transaction() as transaction:
                self.database_name.check(transaction, request.call.database)
                await self._write_once(transaction, values, request, traceparent, time)
        except handler_errors() as error:  # The transaction was rolled back, so every record fails.
            values.errors.update(
                {place: error for place in values.indexes if place not in values.errors}
            )
            # The commit timed out.
            if isinstance(error, ServerTrouble) and error.is_statement_timeout:
                slow = [place for place in values.indexes if values.errors[place] is error]
                values.errors.update(zip(slow, halved(len(slow), error, time), strict=True))
        return answer_of(request, values)

    async def finish(self, request: SinkRequest, call: Call, time: CallTime) -> None:
        """Call the `at_end` function in a transaction, unless this end is already recorded."""
        if not request.lineage:
            raise MalformedCall("a sink with a destination needs the IDs of its records")
        self.database.allow_calls_of(time.timeout_s)
        with self.database.transaction() as transaction:
            self.database_name.check(transaction, request.call.database)
            stage = noted_stage(request.call)
            records = WrittenRecords(
                transaction, stage, request.lineage, request.ended, request.progress
            )
            if unwritten := records.unwritten():
                with transaction.part():
                    await call(db=transaction.connection)
            records.note(unwritten)

    async def handle(
        self, values: Values, write: Write, turns: Sequence[int], time: CallTime
    ) -> None:
        """Write the values, halving a batch that exceeds the statement timeout."""
        await super().handle(values, write, turns, time)
        if not (values.errors and self.input.batched and len(values.indexes) > 1):
            return
        errors, slow = values.errors, values.errors.get(values.indexes[0])
        if not (isinstance(slow, ServerTrouble) and slow.is_statement_timeout) or any(
            errors.get(place) is not slow for place in values.indexes
        ):
            return
        is_late = time.over
        if is_late:
            errors.update(zip(values.indexes, halved(len(values.indexes), slow, time), strict=True))
            return
        middle = len(values.indexes) // 2
        held: set[int] = set()
        for half in (values.indexes[:middle], values.indexes[middle:]):
            free = [place for place in half if not (held and turns[place] in held)]
            if time.over:
                errors.update(dict.fromkeys(half, time.given_back()))
                continue
            for place in free:
                del errors[place]
            await self.handle(_among(values, free, len(values.indexes)), write, turns, time)
            failed = [place for place in half if place in errors] if turns else []
            held = {
                turns[place] for place in failed if not isinstance(meant(errors[place]), Reject)
            }

    async def _write_once(
        self,
        transaction: Transaction,
        values: Values,
        request: SinkRequest,
        traceparent: str,
        time: CallTime,
    ) -> None:
        """Write the records that are not duplicates, and store their IDs."""
        call = request.call
        stage = noted_stage(call)
        records = WrittenRecords(
            transaction, stage, request.lineage, request.ended, request.progress
        )
        left = _among(values, records.unwritten(), len(request.payloads))
        given = {"db": transaction.connection}
        arguments = Arguments(self, call, request.lineage, traceparent, given=given)

        async def write(value: object, places: Sequence[int]) -> None:
            unwritten_ones: Partial | None = None
            with transaction.part():
                try:
                    await self.write(value, arguments, places)
                except Partial as some:
                    unwritten_ones = _without_trouble(some, transaction)
            if unwritten_ones is not None:
                raise unwritten_ones

        await self.handle(left, write, request.turns, time)
        errors = values.errors
        if errors:  # A record that occurs twice must not be acknowledged by its second copy.
            repeated = records.repeated().items()
            errors.update({place: errors[first] for place, first in repeated if first in errors})
        records.note([one for one in left.indexes if one not in errors] if errors else left.indexes)


def _without_trouble(partial: Partial, transaction: Transaction) -> Partial:
    """Replace the failures that the database caused with `Busy`, so that those records wait."""
    return Partial(
        {
            place: error if isinstance(error, Busy) else transaction.trouble(error) or error
            for place, error in partial.failures.items()
        }
    )


def _among(values: Values, places: Sequence[int], count: int) -> Values:
    """Select the values at `places` from a call of `count` records. The errors are shared."""
    if len(places) == count:
        return values
    asked = set(places)
    pairs = zip(values.indexes, values.values, strict=True)
    found = {place: value for place, value in pairs if place in asked}
    return Values(list(found), list(found.values()), values.errors)
