"""Transforms: records in, records out.

`@transform` serves a function of one value, or of a batch if its parameter has the hint
`list[...]`:

- a plain or async function returns the output, or `None` to filter the record;
- a generator, plain or async, yields any number of outputs;
- a batched function returns a list with one entry per input, in order: the output, `None`, or an
exception for that input.

Plain functions and generators run in a thread, so that the process goes on answering; async ones
run on the event loop, where they must not block (with a database: `handler_loop`). A plain result
keeps key, type, headers and event time of its input; a `Record` says them itself.

Nothing is half done: when an input fails, none of its outputs is sent. The order of outputs is that
of the inputs, so that a handler that repeats itself gives its outputs the same lineage again.

Measured on one core: a batched function over dicts of 19 fields (300 bytes of JSON) reaches about
90,000 records/s, of which the JSON codec takes two thirds.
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
from conveyor_sdk.errors import Outcome, Partial, Reject, Retry
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.called_service import (
    Arguments,
    CalledService,
    Limits,
    Values,
    read_values,
)
from conveyor_sdk.handlers.calls.failures import (
    ANSWER_BYTES_MAX,
    answer_full,
    failures,
    handler_errors,
    meant,
    too_large,
)
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.definition import Options, Shape
from conveyor_sdk.record import PAYLOAD_BYTES_MAX, Record, other_fields
from conveyor_sdk.values.codec import encode, with_payload
from conveyor_sdk.wire import closed_pb2, info_pb2

F = TypeVar("F", bound=Callable[..., Any])


class AnswerFull(Exception):  # noqa: N818 - internal signal
    """The outputs of this input find no room."""


class Outputs:
    """The answer to a transform's call as it grows."""

    def __init__(self, request: TransformRequest) -> None:
        self.run = native.record_run.RecordRun(PAYLOAD_BYTES_MAX)
        self._request = request
        self._parents: list[int] = []
        self._routes: dict[int, str] = {}
        """By the places of the outputs that have one."""
        self._mark = (0, 0)

    def begin(self) -> None:
        """Remember where the outputs of the next input begin."""
        self._mark = (self.run.count, self.run.size)

    def undo(self) -> None:
        """Forget the outputs since `begin`."""
        count, size = self._mark
        self.run.cut_back(count, size)
        del self._parents[count:]
        for place in [place for place in self._routes if place >= count]:
            del self._routes[place]

    def add(self, parent: int, value: object, inherited: bytes | None = None) -> None:
        """Add one output of input `parent`; if it raises, nothing is added.

        A plain value gets the serialized fields `inherited`, by default those of the input.

        Raises:
            Reject: It is above the limit.
            CodecError: It has no payload form.
        """
        if value is None:
            return
        run, others = self.run, self._request.others
        count, size = run.count, run.size
        if isinstance(value, Record):
            added = run.add(encode(value.value), other_fields(value))
            if value.route:
                self._routes[count] = value.route
        elif inherited is not None:
            added = run.add(encode(value), inherited)
        else:
            added = run.add(encode(value), others[parent] if others else b"")
        self._parents.append(parent)
        if added > RECORD_BYTES_MAX or run.size > ANSWER_BYTES_MAX:
            run.cut_back(count, size)
            del self._parents[count:]
            self._routes.pop(count, None)
            raise too_large(added) if added > RECORD_BYTES_MAX else AnswerFull

    def add_bytes(
        self, parents: Sequence[int], others: list[bytes], values: list[object], place: int
    ) -> int:
        """Add the outputs from `place` on, one for each input, as long as they are plain bytes.

        Args:
            parents: The inputs.
            others: What their records have beside payloads; empty if nothing.
            values: The outputs.
            place: Of the first one.

        Returns:
            The place of the first one that was not added.
        """
        end = self.run.add_all(values, others, place, ANSWER_BYTES_MAX)
        self._parents += parents[place:end]
        return end

    def encoded(self, errors: dict[int, BaseException]) -> bytes:
        """Return the answer with its failures, serialized."""
        count = self.run.count
        parents = parents_of(self._parents)
        rest = closed_pb2.ClosedTransformResponse(
            parents=() if isinstance(parents, range) else parents,
            routes=[self._routes.get(place, "") for place in range(count)] if self._routes else (),
            failures=failures(errors),
            batch_id=self._request.batch_id,
        )
        every = every_input(count) if isinstance(parents, range) else b""
        return b"".join([*self.run.parts, every, rest.SerializeToString()])

    def of_each(self, count: int) -> list[bytes]:
        """Return the answer to each of `count` inputs as if it had been alone, without failures.

        One without outputs is empty.
        """
        parts, parents = self.run.parts, self._parents
        if len(parents) == count and not self._routes and isinstance(parents_of(parents), range):
            return list(map(b"".join, zip(parts[::2], parts[1::2], repeat(_own_outputs(1)))))
        answers, place = [b""] * count, 0
        for parent, several in Counter(parents).items():
            end = place + several
            answers[parent] = b"".join([*parts[2 * place : 2 * end], _own_outputs(several)])
            if self._routes:
                routes = [self._routes.get(one, "") for one in range(place, end)]
                if any(routes):
                    rest = closed_pb2.ClosedTransformResponse(routes=routes)
                    answers[parent] += rest.SerializeToString()
            place = end
        return answers


@lru_cache(maxsize=64)
def _own_outputs(count: int) -> bytes:
    """Return the field `parents` of an answer whose outputs all come from the only input."""
    return closed_pb2.ClosedTransformResponse(parents=[0] * count).SerializeToString()


class Transform(CalledService):
    """A declared transform."""

    kind = info_pb2.KIND_TRANSFORM

    def __init__(self, function: Callable[..., Any], options: Options, limits: Limits) -> None:
        super().__init__(function, options, limits)
        if self.input.batched and self.shape in (Shape.GENERATOR, Shape.ASYNC_GENERATOR):
            raise self.refused(
                "a generator takes single records; a batch is answered with a list, one entry "
                "per record"
            )

    def at_end(self, function: F) -> F:
        """Declare what is given out when all sources have ended; see `DatabaseTransform.at_end`.

        Raises:
            DefinitionError: This transform has no database, so it has nothing left.
        """
        raise self.refused("at_end is for a transform with a database, which remembers something")

    async def answer(
        self,
        request: TransformRequest,
        traceparent: str = "",
        time: CallTime = NO_LIMIT,
    ) -> bytes:
        """Return the serialized answer to a request; see `CalledService`."""
        return await self.handle(request, traceparent, time)

    async def handle(
        self,
        request: TransformRequest,
        traceparent: str,
        time: CallTime,
        given: Mapping[str, object] | None = None,
    ) -> bytes:
        """Return the answer of the handler, which gets further arguments by name."""
        outputs, errors = await self.made(request, traceparent, time, given)
        return outputs.encoded(errors)

    async def made(
        self,
        request: TransformRequest,
        traceparent: str,
        time: CallTime,
        given: Mapping[str, object] | None = None,
    ) -> tuple[Outputs, dict[int, BaseException]]:
        """Return what the handler makes of the records, and those that failed by their places."""
        time.start()
        values = read_values(self.input, request)
        arguments = self._arguments(request, traceparent, given or {})
        outputs = self._outputs(request, given or {})
        if self.input.batched:
            await self._batch(values, arguments, outputs, request.others)
        else:
            await self._singles(values, arguments, outputs, time)
        return outputs, values.errors

    def _outputs(self, request: TransformRequest, given: Mapping[str, object]) -> Outputs:
        return Outputs(request)

    def _arguments(
        self, request: TransformRequest, traceparent: str, given: Mapping[str, object]
    ) -> Arguments:
        return Arguments(
            self.input.wants_context, request.call, request.lineage, traceparent, given=given
        )

    async def _singles(
        self, values: Values, arguments: Arguments, outputs: Outputs, time: CallTime
    ) -> None:
        full, shape, function = False, self.shape, self.handler
        yields = shape in (Shape.GENERATOR, Shape.ASYNC_GENERATOR)
        is_plain, common = shape is Shape.PLAIN, arguments.of_all
        for index, value in zip(values.indexes, values.values, strict=True):
            arguments.place = index
            if full:
                values.errors[index] = answer_full()
                continue
            if time.over:
                values.errors[index] = time.given_back()
                continue
            if yields:
                outputs.begin()
            try:
                result = function(value, **(arguments.of((index,)) if common is None else common))
                if is_plain:
                    outputs.add(index, result)
                elif shape is Shape.COROUTINE:
                    outputs.add(index, await result)
                elif shape is Shape.GENERATOR:
                    for one in result:
                        outputs.add(index, one)
                else:
                    await _add_all(index, result, outputs)
            except AnswerFull:
                if yields:
                    outputs.undo()
                values.errors[index] = _no_room(outputs)
                full = outputs.run.size > 0
            except handler_errors() as error:
                if yields:
                    outputs.undo()
                values.errors[index] = error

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
    """Add what an async generator yields for one input."""
    async with aclosing(results) as closing:  # type: ignore[type-var]
        async for result in closing:
            outputs.add(index, result)


def _no_room(outputs: Outputs) -> Outcome:
    """Return the outcome of an input whose outputs find no room."""
    if outputs.run.size:
        return answer_full()
    return Reject(
        f"the outputs of this record have more than {ANSWER_BYTES_MAX} bytes; split it earlier"
    )


def _check_results(results: object, count: int) -> None:
    if not isinstance(results, list | tuple):
        raise TypeError(
            f"a batched transform returns a list with one entry per record, not a "
            f"{type(results).__name__}"
        )
    if len(results) != count:
        raise ValueError(
            f"a batched transform got {count} records and returned {len(results)} entries; "
            "None stands for a filtered record"
        )


def _spread(partial: Partial, values: Values) -> None:
    """Fail all: the named with their exception, the others, which have no output, to retry."""
    rest = Retry("its batch raised Partial; a batched transform returns exceptions in its list")
    for place, index in enumerate(values.indexes):
        values.errors[index] = partial.failures.get(place, rest)
