"""Transforms with a state that each record changes exactly once: `@transform(database=...)`.

The handler has a second parameter: `db`, a connection within a transaction, or `state`, which keeps
values and windows for it (`state`); or both. What it does with them is committed after it, together
with what it has made of the records (`databases`). When a record comes again, the
stages after this one get the same outputs, and the handler is not asked. So it may count, join and
remember, and need not give equal answers to equal records.

A record that fails has changed nothing. Where one of several fails, all are taken back and handled
one by one.

When all sources have ended, the function of `at_end` gives out what is left (`end_handler`). A
sidecar says so by a record of its own (`carrier.end_of_input`), which is noted like any other.
Ticks of a `clock` come to the function of `at_tick`, if there is one, and not to the handler.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from conveyor_sdk.call_parts import Part, joined
from conveyor_sdk.call_time import NO_LIMIT, CallTime
from conveyor_sdk.calls import Arguments, Limits, MalformedCall
from conveyor_sdk.carrier import LINEAGE_BYTES
from conveyor_sdk.carrier.end_of_input import END_OF_INPUT, without_end_of_input
from conveyor_sdk.clock import TICK
from conveyor_sdk.context import context_of
from conveyor_sdk.database_service import DatabaseService, noted_stage
from conveyor_sdk.databases.database import (
    AnswerTransaction,
    Database,
    HandledRecords,
    SqlTransaction,
    Transaction,
)
from conveyor_sdk.databases.shared_calls import committed
from conveyor_sdk.default_database import default_database
from conveyor_sdk.definition import Options
from conveyor_sdk.end_handler import HIGHEST_WATERMARK, EndHandler
from conveyor_sdk.errors import Busy
from conveyor_sdk.failures import NotBegun, failures, handler_errors
from conveyor_sdk.record_requests import TransformRequest
from conveyor_sdk.state import State
from conveyor_sdk.state.record_times import RecordTimes
from conveyor_sdk.state_functions import StateFunction
from conveyor_sdk.transforms import F, Outputs, Transform
from conveyor_sdk.wire import closed_pb2, info_pb2, record_pb2

_END, _TICK = END_OF_INPUT.encode(), TICK.encode()


class _Failed(Exception):  # noqa: N818 - internal signal
    """A record has failed: what has been written for it is taken back."""


class _Handled(NamedTuple):
    """What the handler has made of some records.

    Attributes:
        answers: To each record as if it had been alone.
        undone: The places of those that are not handled.
        whole: The answer to all of them, if they were handled together.
    """

    answers: Sequence[bytes]
    undone: Sequence[int]
    whole: bytes = b""


class DatabaseTransform(DatabaseService, Transform):
    """A declared transform with a database.

    Attributes:
        names_database: Whether it was declared with one; else it has the `default_database`.
    """

    offered = ("db", "state")

    def __init__(
        self,
        function: Callable[..., Any],
        options: Options,
        limits: Limits,
        database: Database | None,
    ) -> None:
        super().__init__(function, options, limits)
        self.names_database = database is not None
        if database is None:
            database = default_database(self.name, os.environ)
        if not database.keeps_answers:
            raise self.refused(f"{type(database).__name__} is for sinks")
        self.use(database)
        self._at_end: EndHandler | None = None
        self._at_tick: StateFunction | None = None
        self._given_out: dict[str, dict[str, int]] = {}
        """By stage and name, until when its windows are given out."""

    @property
    def writes_tables(self) -> bool:
        """Whether any of its functions writes tables by itself."""
        others = [one.given for one in (self._at_end, self._at_tick) if one is not None]
        return any("db" in given for given in (self.given, *others))

    def at_end(self, function: F) -> F:
        """Declare what is given out when all sources have ended: what the last windows hold.

            @per_hour.at_end
            def totals(state: State) -> Iterator[dict]:
                for hour in state.windows(tumbling("1h")).closed():
                    yield {"product": hour.key, "total": hour.value}

        The function has a parameter `state`, and perhaps `db`. All windows are closed in it. It is
        called again while `closed` has more than it has returned. The function itself is returned,
        so that the handler can use it, too.

        Raises:
            DefinitionError: The function cannot be called so.
        """
        if self._at_end is not None:
            raise self.refused("it has a function with at_end already")
        try:
            self._at_end = EndHandler(function, self.offered)
        except ValueError as error:
            raise self.refused(str(error)) from error
        return function

    def at_tick(self, function: F) -> F:
        """Declare what is given out when a `clock` ticks: windows that close while nothing comes.

        The function is one as `at_end` takes; `closed` returns what the watermark has passed. Where
        there is more than it asks for, the rest comes with the next tick. The function itself is
        returned, so that it can be that of `at_end`, too.

        Raises:
            DefinitionError: The function cannot be called so.
        """
        if self._at_tick is not None:
            raise self.refused("it has a function with at_tick already")
        try:
            self._at_tick = StateFunction(function, self.offered, "at_tick")
        except ValueError as error:
            raise self.refused(str(error)) from error
        return function

    def abandon(self) -> None:
        """Know nothing of earlier calls; see `Database.abandon`."""
        self._given_out.clear()

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return what `Describe` says of it."""
        description = await super().describe()
        description.hears_of_end = self._at_end is not None
        return description

    async def answer(
        self, request: TransformRequest, traceparent: str = "", time: CallTime = NO_LIMIT
    ) -> bytes:
        """Return the serialized answer to a request; see `CalledService`."""
        time.start()
        count = len(request.payloads)
        if len(request.lineage) != LINEAGE_BYTES * count:
            raise MalformedCall("a transform with a database needs the lineage of its records")

        async def work(transaction: Transaction, time: CallTime) -> tuple[bytes, list[State]]:
            self.database_name.check(transaction, request.call.database)
            states: list[State] = []
            return await self._answer(transaction, request, traceparent, time, states), states

        try:
            done = await committed(self.database, request.call, time, work)
        except handler_errors() as error:  # whatever it was, nothing has changed
            failed = failures(dict.fromkeys(range(count), error))
            answer = closed_pb2.ClosedTransformResponse(batch_id=request.batch_id, failures=failed)
            return answer.SerializeToString()
        whole, states = done[-1][0], [state for _, some in done for state in some]
        return whole if self._at_end is None else whole + self._said_of(states, request.call)

    def _said_of(self, states: Sequence[State], call: record_pb2.Call) -> bytes:
        """Return the field of an answer that says until when all windows are given out."""
        until, before = None, self._given_out.setdefault(noted_stage(call), {})
        for state in states:
            until = state.given_out(before)
        if until is None:
            return b""
        said = closed_pb2.ClosedTransformResponse()
        said.given_out.FromMicroseconds(until)
        return said.SerializeToString()

    async def _answer(
        self,
        transaction: Transaction,
        request: TransformRequest,
        traceparent: str,
        time: CallTime,
        states: list[State],
    ) -> bytes:
        """Return the answer to all records, and note those that are new.

        Append the states that they have changed.
        """
        assert isinstance(transaction, AnswerTransaction)
        stage = noted_stage(request.call)
        records = HandledRecords(transaction, stage, request.lineage, request.ended)
        every = range(len(request.payloads))
        answers = records.answers()
        left = [place for place in every if place not in answers] if answers else every
        ends = _ends(request, left)
        ticks = [] if self._at_tick is None else _ticks(request, left)
        if ends or ticks:
            left = [place for place in left if place not in ends and place not in ticks]
        made: dict[int, bytes] = {}
        if left:
            part = request if len(left) == len(every) else request.select(left)
            handled = await self._handled(transaction, part, traceparent, time, states)
            if handled.whole and part is request and not handled.undone:
                records.note_all_answers(handled.answers)
                return handled.whole
            made = dict(zip(left, handled.answers, strict=True))
            answers.update(made)
            for place in handled.undone:
                del made[left[place]]
            if handled.whole and part is request:
                records.note_answers(made)
                return handled.whole
        singles = {
            place: self._ticked(transaction, request.select([place]), states) for place in ticks
        }
        for place, inherited in ends.items():
            singles[place] = self._ended(transaction, request.select([place]), inherited, time)
        for place, one in singles.items():
            answers[place] = one.SerializeToString()
            if not one.failures:
                made[place] = answers[place]
        records.note_answers(made)
        answers.update({place: answers[first] for place, first in records.repeated().items()})
        return joined(
            request, [Part([place], None) for place in every], [answers[place] for place in every]
        )

    def _ticked(
        self, transaction: Transaction, request: TransformRequest, states: list[State]
    ) -> closed_pb2.ClosedTransformResponse:
        """Return what is given out at a tick, and append the state that it has changed."""
        assert self._at_tick is not None
        given = self._given(transaction, request.call, self._at_tick.given)
        try:
            with transaction.part():
                outputs = self._at_tick.answer(request, given)
                state = given["state"]
                assert isinstance(state, State)
                state.leave()
        except handler_errors() as error:
            return closed_pb2.ClosedTransformResponse(failures=failures({0: error}))
        states.append(state)
        return _response(outputs)

    def _ended(
        self, transaction: Transaction, request: TransformRequest, inherited: bytes, time: CallTime
    ) -> closed_pb2.ClosedTransformResponse:
        """Return what is given out at the end.

        If nothing is until the time is short, the record is not done, and comes again. What was
        looked at for it stays so.
        """
        if self._at_end is None:  # another version of this service has wanted to hear of it
            return closed_pb2.ClosedTransformResponse()
        assert isinstance(transaction, SqlTransaction)
        request.others = [inherited] if inherited else []
        try:
            with transaction.part():
                stage = noted_stage(request.call)
                state = State(transaction, stage, HIGHEST_WATERMARK, is_end=True)
                offered = {"state": state, "db": transaction.connection}
                given = {name: offered[name] for name in self._at_end.given}
                outputs = self._at_end.answer(request, state, given, time)
                state.leave()
        except handler_errors() as error:
            return closed_pb2.ClosedTransformResponse(failures=failures({0: error}))
        if outputs is None:
            busy = Busy("what is left has given out nothing so far, and there is more", after=0)
            return closed_pb2.ClosedTransformResponse(failures=failures({0: busy}))
        return _response(outputs)

    @staticmethod
    def _given(
        transaction: Transaction, call: record_pb2.Call, names: Sequence[str]
    ) -> Mapping[str, object]:
        """Return what a function gets by name. A state is for one attempt: what is taken back, it
        has not seen.
        """
        made: dict[str, object] = {}
        if "db" in names:
            made["db"] = transaction.connection
        if "state" in names:
            assert isinstance(transaction, SqlTransaction)
            watermark = context_of(call).watermark
            made["state"] = State(transaction, noted_stage(call), watermark, seeks=call.seeks)
        return made

    def _arguments(
        self, request: TransformRequest, traceparent: str, given: Mapping[str, object]
    ) -> Arguments:
        """Also let the state know the event time of what the handler has."""
        arguments = super()._arguments(request, traceparent, given)
        if isinstance(state := given.get("state"), State):
            state.record_times = RecordTimes(request.others, lambda: arguments.place)
        return arguments

    async def _handled(
        self,
        transaction: Transaction,
        request: TransformRequest,
        traceparent: str,
        time: CallTime,
        states: list[State],
    ) -> _Handled:
        """Have records handled together, or one by one if any fails."""
        given = self._given(transaction, request.call, self.given)
        state, count = given.get("state"), len(request.payloads)
        errors: dict[int, BaseException] = {}
        try:
            with transaction.part():
                outputs, errors = await self.made(request, traceparent, time, given)
                if not _has_failed(errors) and isinstance(state, State):
                    _save(state, errors, count)
                if _has_failed(errors):
                    raise _Failed
        except _Failed:
            if count == 1:
                return _Handled([_failure(errors[0])], [0])
            answers: list[bytes] = []
            undone: list[int] = []
            for place in range(count):
                single = request.select([place])
                one = await self._handled(transaction, single, traceparent, time, states)
                answers += one.answers
                undone += [place] * len(one.undone)
            return _Handled(answers, undone)
        if isinstance(state, State):
            states.append(state)
        answers = outputs.of_each(count)
        for place, error in errors.items():
            answers[place] = _failure(error)
        return _Handled(answers, list(errors), outputs.encoded(errors))


def _ends(request: TransformRequest, places: Sequence[int]) -> Mapping[int, bytes]:
    """Return which records say that all sources have ended, with what outputs inherit of them."""
    if not request.others:
        return {}
    others = request.others
    found = (
        (place, without_end_of_input(others[place])) for place in places if _END in others[place]
    )
    return {place: inherited for place, inherited in found if inherited is not None}


def _ticks(request: TransformRequest, places: Sequence[int]) -> Sequence[int]:
    """Return which records are ticks of a clock."""
    if not request.others:
        return ()
    return [
        place
        for place in places
        if _TICK in request.others[place]
        and record_pb2.Record.FromString(request.others[place]).type == TICK
    ]


def _response(outputs: Outputs) -> closed_pb2.ClosedTransformResponse:
    """Return outputs as the answer to one record."""
    answer = closed_pb2.ClosedTransformResponse.FromString(outputs.encoded({}))
    answer.ClearField("batch_id")
    return answer


def _failure(error: BaseException) -> bytes:
    """Return the answer to a record that is not handled."""
    failed = closed_pb2.ClosedTransformResponse(failures=failures({0: error}))
    return failed.SerializeToString()


def _has_failed(errors: Mapping[int, BaseException]) -> bool:
    """Whether the handler was asked about a record, and has not handled it."""
    return not all(isinstance(error, NotBegun) for error in errors.values())


def _save(state: State, errors: dict[int, BaseException], count: int) -> None:
    """Write what the handler has remembered.

    Where the database refuses it, as PostgreSQL does long keys, all records have failed.
    """
    try:
        state.leave()
    except handler_errors() as error:
        errors.update(dict.fromkeys(range(count), error))
