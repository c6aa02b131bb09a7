"""The service that `@transform` declares: calls the handler and collects its outputs.

Outputs are in the order of their inputs, so a deterministic handler gives its outputs the same
record IDs on redelivery. If an input fails, none of its outputs is sent.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing
from functools import lru_cache
from itertools import compress, repeat
from operator import is_not
from typing import Any, TypeVar

from conveyor_sdk.carrier import RECORD_BYTES_MAX, native
from conveyor_sdk.carrier.outputs import parents_of
from conveyor_sdk.carrier.requests import every_input
from conveyor_sdk.errors import CodecError, Outcome, Partial, Reject, Retry
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.called_service import (
    Arguments,
    CalledService,
    Limits,
    Values,
    each_value,
    read_values,
)
from conveyor_sdk.handlers.calls.failures import (
    ANSWER_BYTES_MAX,
    answer_full,
    begin_pause,
    failures,
    handler_errors,
    meant,
    too_large,
)
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.definition import Options, Shape
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.record import PAYLOAD_BYTES_MAX, Record, other_fields
from conveyor_sdk.tables.frames import Compressible, Form, Keyed, form_for, to_arrow
from conveyor_sdk.values.codec import encode, with_payload
from conveyor_sdk.wire import closed_pb2, info_pb2

F = TypeVar("F", bound=Callable[..., Any])


class AnswerFull(Exception):  # noqa: N818 - internal signal
    """The outputs of the current input do not fit in the response."""


class Outputs:
    """Builds the response to a transform call, output by output."""

    def __init__(self, request: TransformRequest) -> None:
        self.run = native.record_run.RecordRun(PAYLOAD_BYTES_MAX)
        self._request = request
        self._parents: list[int] = []
        self._routes: dict[int, str] = {}
        """The route of each output that has one, by output index."""
        self._rows: dict[int, int] = {}
        """The number of rows of each output that is a table, by output index."""
        self._mark = (0, 0)

    def begin(self) -> None:
        """Mark where the outputs of the next input begin."""
        self._mark = (self.run.count, self.run.size)

    def undo(self) -> None:
        """Discard the outputs added since `begin`."""
        self._cut_back(*self._mark)

    def _cut_back(self, count: int, size: int) -> None:
        self.run.cut_back(count, size)
        del self._parents[count:]
        for by_index in (self._routes, self._rows):
            for place in [place for place in by_index if place >= count]:
                del by_index[place]

    def add(self, parent: int, value: object, inherited: bytes | None = None) -> None:
        """Add one output of the input `parent`. If this raises, nothing is added.

        A plain value gets the serialized metadata `inherited`, by default that of the input.

        Raises:
            Reject: The output exceeds the record size limit.
            CodecError: The output cannot be encoded.
        """
        if value is None:
            return
        run, others = self.run, self._request.others
        count, size = run.count, run.size
        route = ""
        if isinstance(value, Record):
            inherited, route = other_fields(value), value.route
            value = value.value
        elif inherited is None:
            inherited = others[parent] if others else b""
        kind: type = type(value)
        if kind is not dict and _is_sent_as_table(kind):
            self._add_table(parent, value, inherited, route)
            return
        added = run.add(encode(value), inherited)
        if route:
            self._routes[count] = route
        self._parents.append(parent)
        if added > RECORD_BYTES_MAX or run.size > ANSWER_BYTES_MAX:
            run.cut_back(count, size)
            del self._parents[count:]
            self._routes.pop(count, None)
            raise too_large(added) if added > RECORD_BYTES_MAX else AnswerFull

    def _add_table(self, parent: int, value: object, inherited: bytes, route: str) -> None:
        """Add a table in the form that the call asks for."""
        keyed = value if isinstance(value, Keyed) else Keyed(value)
        table, run = to_arrow(keyed.table), self.run
        from conveyor_sdk.tables import ipc, row_metadata, wire_records  # noqa: PLC0415 - Arrow

        columns = row_metadata.Columns(keyed.key, keyed.event_time)
        output, before = self._request.call.table_output, (run.count, run.size)
        records = wire_records.wire_records(table, columns, output, inherited)
        if fault := next((one.fault for one in records if one.fault), ""):
            raise CodecError(f"cannot emit a row: {fault}")
        is_compressible = isinstance(keyed, Compressible) and records and records[0].rows
        if is_compressible and sum(one.size for one in records) > ANSWER_BYTES_MAX // 2:
            records = [
                one._replace(payload=min(one.payload, ipc.compressed(one.payload), key=len))
                for one in records
            ]
        for payload, others, rows, _ in records:
            if rows:
                self._rows[run.count] = rows
            if route:
                self._routes[run.count] = route
            run.add(payload, others)
        self._parents += [parent] * len(records)
        if run.size > ANSWER_BYTES_MAX:
            self._cut_back(*before)
            raise AnswerFull

    def add_bytes(
        self, parents: Sequence[int], others: list[bytes], values: list[object], place: int
    ) -> int:
        """Add one output per input, starting at `place`, until one is not plain bytes.

        Args:
            parents: The indexes of the inputs.
            others: The serialized metadata of the inputs, or an empty list if there is none.
            values: The outputs.
            place: The index of the first output to add.

        Returns:
            The index of the first output that was not added.
        """
        end = self.run.add_all(values, others, place, ANSWER_BYTES_MAX)
        self._parents += parents[place:end]
        return end

    def encoded(self, errors: dict[int, BaseException]) -> bytes:
        """Serialize the response, including its failures."""
        count = self.run.count
        parents = parents_of(self._parents)
        rest = closed_pb2.ClosedTransformResponse(
            parents=() if isinstance(parents, range) else parents,
            routes=[self._routes.get(place, "") for place in range(count)] if self._routes else (),
            rows=[self._rows.get(place, 0) for place in range(count)] if self._rows else (),
            failures=failures(errors),
            batch_id=self._request.batch_id,
        )
        every = every_input(count) if isinstance(parents, range) else b""
        return b"".join([*self.run.parts, every, rest.SerializeToString()])

    def of_each(self, count: int) -> list[bytes]:
        """Return a separate response, without failures, for each of `count` inputs.

        The response for an input without outputs is empty.
        """
        parts, parents = self.run.parts, self._parents
        is_plain = not (self._routes or self._rows)
        if len(parents) == count and is_plain and isinstance(parents_of(parents), range):
            return list(map(b"".join, zip(parts[::2], parts[1::2], repeat(_own_outputs(1)))))
        answers, place = [b""] * count, 0
        for parent, several in Counter(parents).items():
            end = place + several
            answers[parent] = b"".join([*parts[2 * place : 2 * end], _own_outputs(several)])
            if not is_plain:
                routes = [self._routes.get(one, "") for one in range(place, end)]
                rows = [self._rows.get(one, 0) for one in range(place, end)]
                rest = closed_pb2.ClosedTransformResponse(
                    routes=routes if any(routes) else (), rows=rows if any(rows) else ()
                )
                answers[parent] += rest.SerializeToString()
            place = end
        return answers


@lru_cache(maxsize=256)
def _is_sent_as_table(kind: Any) -> bool:
    """A plain pandas frame is not, because it has a JSON form. `TableOptions` wraps it instead."""
    return kind in (Keyed, Compressible) or form_for(kind) not in (None, Form.PANDAS)


@lru_cache(maxsize=64)
def _own_outputs(count: int) -> bytes:
    """Serialize the `parents` field of a response with one input and `count` outputs."""
    return closed_pb2.ClosedTransformResponse(parents=[0] * count).SerializeToString()


class Transform(CalledService):
    """A transform service, as returned by `@transform`."""

    kind = info_pb2.KIND_TRANSFORM
    tables: TableOptions | None = None

    def __init__(self, function: Callable[..., Any], options: Options, limits: Limits) -> None:
        super().__init__(function, options, limits)
        if self.input.batched and self.shape in (Shape.GENERATOR, Shape.ASYNC_GENERATOR):
            raise self.refused(
                "a generator cannot take a batch; take single records, or return a list with one "
                "entry per record"
            )

    def emit_tables(self, tables: TableOptions) -> None:
        """Give the tables that a handler of records emits their key and event-time columns."""
        self.tables, self.handler = tables, tables.applied_to(self.handler)

    def at_end(self, function: F) -> F:
        """Register a function that emits the remaining results at the end of input.

        The function takes `state` or `db`. Only a stateful transform can have one.

        Raises:
            DefinitionError: The transform has neither state nor a database.
        """
        raise self.refused("at_end needs a transform with state or a database")

    def at_tick(self, function: F) -> F:
        """Register a function that runs on each tick of a `clock`.

        The function takes `state` or `db`. Only a stateful transform can have one.

        Raises:
            DefinitionError: The transform has neither state nor a database.
        """
        raise self.refused("at_tick needs a transform with state or a database")

    def at_flush(self, function: F) -> F:
        """Register a function that emits closed windows when records stop arriving.

        The function takes `state` or `db`. Only a stateful transform can have one.

        Raises:
            DefinitionError: The transform has neither state nor a database.
        """
        raise self.refused("at_flush needs a transform with state or a database")

    async def answer(
        self,
        request: TransformRequest,
        traceparent: str = "",
        time: CallTime = NO_LIMIT,
    ) -> bytes:
        """Handle a request and return the serialized response."""
        return await self.handle(request, traceparent, time)

    async def handle(
        self,
        request: TransformRequest,
        traceparent: str,
        time: CallTime,
        given: Mapping[str, object] | None = None,
    ) -> bytes:
        """Call the handler with the extra keyword arguments `given`; return the response."""
        outputs, errors = await self.made(request, traceparent, time, given)
        return outputs.encoded(errors)

    async def made(
        self,
        request: TransformRequest,
        traceparent: str,
        time: CallTime,
        given: Mapping[str, object] | None = None,
    ) -> tuple[Outputs, dict[int, BaseException]]:
        """Call the handler and return its outputs, and the errors by input index."""
        time.start()
        arguments = self._arguments(request, traceparent, given or {})
        outputs = self._outputs(request, given or {})
        if not self.input.batched:
            return outputs, await self._singles(request, arguments, outputs, time)
        values = read_values(self.input, request)
        await self._batch(values, arguments, outputs, request.others)
        return outputs, values.errors

    def _outputs(self, request: TransformRequest, given: Mapping[str, object]) -> Outputs:
        return Outputs(request)

    def _arguments(
        self, request: TransformRequest, traceparent: str, given: Mapping[str, object]
    ) -> Arguments:
        return Arguments(self, request.call, request.lineage, traceparent, given=given)

    async def _singles(
        self, request: TransformRequest, arguments: Arguments, outputs: Outputs, time: CallTime
    ) -> dict[int, BaseException]:
        errors: dict[int, BaseException] = {}
        full, shape, function = False, self.shape, self.handler
        yields = shape in (Shape.GENERATOR, Shape.ASYNC_GENERATOR)
        is_plain, common = shape is Shape.PLAIN, arguments.of_all
        is_generator = shape is Shape.GENERATOR  # Looking up an enum member is slow.
        for index, value in each_value(self.input, request, errors):
            arguments.place = index
            if full:
                errors[index] = answer_full()
                continue
            if time.over:
                errors[index] = time.given_back()
                continue
            if yields:
                outputs.begin()
            try:
                result = function(value, **(arguments.of((index,)) if common is None else common))
                if is_plain:
                    outputs.add(index, result)
                elif is_generator:
                    for one in result:
                        outputs.add(index, one)
                elif not yields:
                    outputs.add(index, await result)
                else:
                    await _add_all(index, result, outputs)
            except AnswerFull:
                if yields:
                    outputs.undo()
                errors[index] = _no_room(outputs)
                full = outputs.run.size > 0
            except handler_errors() as error:
                if yields:
                    outputs.undo()
                begin_pause(error)
                errors[index] = error
        return errors

    async def _batch(
        self, values: Values, arguments: Arguments, outputs: Outputs, others: list[bytes]
    ) -> None:
        if not values.values:
            return
        try:
            results = self.handler(values.values, **arguments.of(values.indexes))
            if self.shape is Shape.COROUTINE:
                results = await results
            _check_results(results, len(values.values))
        except handler_errors() as raised:
            error = meant(raised)
            if isinstance(error, Partial):
                _spread(error, values)
                return
            values.errors.update(dict.fromkeys(values.indexes, error))
            return
        indexes, place = values.indexes, 0
        if not all(passed := list(map(is_not, results, repeat(None)))):
            indexes, results = list(compress(indexes, passed)), compress(results, passed)
        results = list(map(with_payload, results))
        others = [others[index] for index in indexes] if others else others
        while (place := outputs.add_bytes(indexes, others, results, place)) < len(results):
            index, result = indexes[place], results[place]
            try:
                if isinstance(result, BaseException):
                    raise result
                outputs.add(index, result)
            except AnswerFull:
                values.errors[index] = _no_room(outputs)
            except handler_errors() as error:
                values.errors[index] = error
            place += 1


async def _add_all(index: int, results: AsyncIterator[object], outputs: Outputs) -> None:
    """Add the outputs that an async generator yields for one input."""
    async with aclosing(results) as closing:  # type: ignore[type-var]
        async for result in closing:
            outputs.add(index, result)


def _no_room(outputs: Outputs) -> Outcome:
    """Return the outcome for an input whose outputs do not fit in the response."""
    if outputs.run.size:
        return answer_full()
    return Reject(
        f"the outputs of this record exceed {ANSWER_BYTES_MAX} bytes; split the record upstream"
    )


def _check_results(results: object, count: int) -> None:
    if not isinstance(results, list | tuple):
        raise TypeError(
            "a batch transform must return a list with one entry per record, not a "
            f"{type(results).__name__}"
        )
    if len(results) != count:
        raise ValueError(
            f"a batch transform got {count} records and returned {len(results)} entries; use None "
            "for a filtered record"
        )


def _spread(partial: Partial, values: Values) -> None:
    """Fail the listed records with their exceptions, and retry the rest, which lack outputs."""
    rest = Retry(
        "the batch raised Partial; a batch transform must return exceptions in its list instead"
    )
    for place, index in enumerate(values.indexes):
        values.errors[index] = partial.failures.get(place, rest)
