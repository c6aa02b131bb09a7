"""Stateful transforms, in which each record changes the state exactly once.

The handler takes `state`, `db` or both. Its changes are committed together with its outputs. On
redelivery the stored outputs are sent downstream without calling the handler, so the handler need
not be deterministic.

A failed record changes nothing. If one of several records fails, all are rolled back and handled
one by one. A closed window that cannot be emitted does not fail its record (`state_calls.py`). If
the database itself fails, all records wait (`server_trouble.py`), except that after a statement
timeout they are tried one by one, so that a slow record does not hold up the others.

At the end of input, the `at_end` function emits the remaining results (`end_handler.py`). The
sidecar signals that with a special record (`carrier/end_of_input.py`), which is deduplicated like
any other. Ticks of a `clock` go to the `at_tick` function instead of the handler, if there is one.
An `at_flush` function serves as both, and also gets the sidecar's own ticks.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from conveyor_sdk.carrier import LINEAGE_BYTES
from conveyor_sdk.carrier.end_of_input import END_OF_INPUT, without_end_of_input
from conveyor_sdk.clock import TICK
from conveyor_sdk.destinations.database import (
    AnswerTransaction,
    Database,
    Transaction,
)
from conveyor_sdk.destinations.deduplication.written_records import HandledRecords
from conveyor_sdk.destinations.server_trouble import IgnoredStatementError, ServerTrouble
from conveyor_sdk.handlers.calls.call_parts import Part, joined
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime, halved
from conveyor_sdk.handlers.calls.called_service import Arguments, Limits, MalformedCall
from conveyor_sdk.handlers.calls.failures import NotBegun, failures, handler_errors
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.definition import Options
from conveyor_sdk.handlers.transactional.database_service import DatabaseService, noted_stage
from conveyor_sdk.handlers.transactional.default_database import default_database
from conveyor_sdk.handlers.transactional.end_handler import EndHandler
from conveyor_sdk.handlers.transactional.isolation import Attempt
from conveyor_sdk.handlers.transactional.item_outputs import ItemOutputs
from conveyor_sdk.handlers.transactional.shared_calls import committed
from conveyor_sdk.handlers.transactional.state_calls import StageKnowledge, StateCalls
from conveyor_sdk.handlers.transactional.state_functions import StateFunction
from conveyor_sdk.handlers.transactional.unemitted import LETTER_TYPE
from conveyor_sdk.handlers.transforms import F, Outputs, Transform
from conveyor_sdk.state import State
from conveyor_sdk.state.record_times import RecordTimes
from conveyor_sdk.wire import closed_pb2, info_pb2, record_pb2

_END = END_OF_INPUT.encode()


class _Failed(Exception):  # noqa: N818 - internal signal
    """A record has failed. Raised to roll back the savepoint."""


class Handled(NamedTuple):
    """The handler's results for some records.

    Attributes:
        answers: A separate response for each record.
        undone: The indexes of the records that were not handled.
        whole: The combined response, if the records were handled together.
    """

    answers: Sequence[bytes]
    undone: Sequence[int]
    whole: bytes = b""


class DatabaseTransform(DatabaseService, Transform):
    """A transform with state or a database.

    Attributes:
        names_database: Whether it was declared with `database=`. Otherwise it uses
            `default_database`.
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
            raise self.refused(f"{type(database).__name__} can only be used by sinks")
        self.use(database)
        self._at_end: EndHandler | None = None
        self._at_tick: StateFunction | None = None
        self._has_own_end = False
        self._given_out: dict[str, dict[str, int]] = {}
        """By stage and state name, the time up to which windows have been emitted."""
        self._knowledge: dict[str, StageKnowledge] = {}

    @property
    def writes_tables(self) -> bool:
        """Whether any of its functions takes `db`, and so may write to the user's tables."""
        others = [one.given for one in (self._at_end, self._at_tick) if one is not None]
        return any("db" in given for given in (self.given, *others))

    def at_end(self, function: F) -> F:
        """Register a function that emits the remaining results at the end of input.

        ```python
        @per_hour.at_end
        def totals(state: State) -> Iterator[dict]:
            for hour in state.windows(tumbling("1h")).closed():
                yield {"product": hour.key, "total": hour.value}
        ```

        The function takes `state` and optionally `db`. All windows are closed while it runs, and it
        is called repeatedly until `closed` has returned them all. The decorator returns the
        function unchanged, so the handler can also call it. It may take `config` if the handler
        does.

        Raises:
            DefinitionError: The function's signature is not supported, or one is already
                registered.
        """
        if self._has_own_end:
            raise self.refused("it already has an at_end function")
        offered = (*self.offered, *self.config_parameter(function))
        try:
            self._at_end = EndHandler(self._emitting(function), offered)
        except ValueError as error:
            raise self.refused(str(error)) from error
        self._has_own_end = True
        return function

    def at_tick(self, function: F) -> F:
        """Register a function that runs on each tick of a `clock`, to close idle windows.

        The function has the same signature as for `at_end`. `closed` returns the windows that the
        watermark has passed, and any that exceed its limit follow with the next tick. The decorator
        returns the function unchanged, so it can be stacked with `at_end`.

        Raises:
            DefinitionError: The function's signature is not supported, or one is already
                registered.
        """
        self._on_ticks(function, "at_tick")
        return function

    def at_flush(self, function: F) -> F:
        """Register a function that emits closed windows when records stop arriving.

        It runs about half a second after the last record if the watermark has advanced, and again
        for as long as it has outputs, so it must emit only what it removes from the state. While
        records arrive it does not run, and the handler must call it.

        The function has the same signature as for `at_end`. It also runs on each tick of a `clock`
        and, unless the transform has an `at_end` function, at the end of input.

        Raises:
            DefinitionError: The function's signature is not supported, or the transform already has
                an `at_flush` or `at_tick` function.
        """
        given = self._on_ticks(function, "at_flush").given
        self._at_end = self._at_end or EndHandler(self._emitting(function), given)
        return function

    def _on_ticks(self, function: Callable[..., Any], decorator: str) -> StateFunction:
        if self._at_tick is not None:
            raise self.refused(f"it already has an {self._at_tick.decorator} function")
        offered = (*self.offered, *self.config_parameter(function))
        try:
            self._at_tick = StateFunction(self._emitting(function), offered, decorator)
        except ValueError as error:
            raise self.refused(str(error)) from error
        return self._at_tick

    def _emitting(self, function: Callable[..., Any]) -> Callable[..., Any]:
        return function if self.tables is None else self.tables.applied_to(function)

    def abandon(self) -> None:
        """Forget what earlier calls have cached; see `Database.abandon`."""
        self._given_out.clear()
        self._knowledge.clear()

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return the service's entry in the `Describe` response."""
        description = await super().describe()
        description.hears_of_end = self._at_end is not None
        if self._at_tick is not None:
            description.takes_ticks = self._at_tick.decorator == "at_flush"
        return description

    async def answer(
        self, request: TransformRequest, traceparent: str = "", time: CallTime = NO_LIMIT
    ) -> bytes:
        """Handle a request transactionally and return the serialized response."""
        time.start()
        count = len(request.payloads)
        if len(request.lineage) != LINEAGE_BYTES * count:
            raise MalformedCall("a transform with a database needs the IDs of its records")

        async def work(transaction: Transaction, time: CallTime) -> tuple[bytes, list[State]]:
            self.database_name.check(transaction, request.call.database)
            known, at_end, at_tick = self._knowledge_of(request.call), self._at_end, self._at_tick
            calls = StateCalls(
                transaction,
                request.call,
                time,
                known,
                at_end=at_end,
                at_tick=at_tick,
                config=self.config,
            )
            return await self._answer(calls, request, traceparent, time), calls.states

        self.database.allow_calls_of(time.timeout_s)
        try:
            done = await committed(self.database, request.call, time, work)
        except handler_errors() as error:  # The transaction was rolled back, so every record fails.
            failed = failures(dict.fromkeys(range(count), error))
            answer = closed_pb2.ClosedTransformResponse(batch_id=request.batch_id, failures=failed)
            return answer.SerializeToString()
        whole, states = done[-1][0], [state for _, some in done for state in some]
        return whole + self._said_of(states, request.call)

    def _said_of(self, states: Sequence[State], call: record_pb2.Call) -> bytes:
        """Serialize the response field `given_out`: the time up to which windows are emitted.

        Without `at_end`, this field also tells the sidecar that the stage has windows. It is then 0
        while the time is unknown.
        """
        is_implicit, stage = self._at_end is None, noted_stage(call)
        if is_implicit and not (stage in self._given_out or any(one.is_polled for one in states)):
            return b""
        until, before = None, self._given_out.setdefault(stage, {})
        for state in states:
            until = state.given_out(before, polled_only=is_implicit)
        if until is None and is_implicit:
            until = 0
        if until is None:
            return b""
        said = closed_pb2.ClosedTransformResponse()
        said.given_out.FromMicroseconds(until)
        return said.SerializeToString()

    async def _answer(
        self,
        calls: StateCalls,
        request: TransformRequest,
        traceparent: str,
        time: CallTime,
    ) -> bytes:
        """Return the response for all records, and store the IDs and outputs of new ones."""
        transaction = calls.transaction
        assert isinstance(transaction, AnswerTransaction)
        stage = noted_stage(request.call)
        records = HandledRecords(
            transaction, stage, request.lineage, request.ended, request.progress
        )
        every = range(len(request.payloads))
        answers = records.answers()
        left = [place for place in every if place not in answers] if answers else every
        ends = _ends(request, left)
        ticks = [] if self._at_tick is None else _of_type(request, left, TICK)
        letters = _of_type(request, left, LETTER_TYPE)
        if special := {*ends, *ticks, *letters}:
            left = [place for place in left if place not in special]
        made: dict[int, bytes] = {}
        if left:
            part = request if len(left) == len(every) else request.select(left)
            handled = await self._handled(calls, part, traceparent, time)
            if handled.whole and part is request and not handled.undone:
                return _amended(request, handled, records.note_all_answers(handled.answers))
            made = dict(zip(left, handled.answers, strict=True))
            answers.update(made)
            for place in handled.undone:
                del made[left[place]]
            if handled.whole and part is request:
                return _amended(request, handled, records.note_answers(made))
        singles = {one: _response(await calls.redriven(request.select([one]))) for one in letters}
        singles |= {one: _response(await calls.ticked(request.select([one]))) for one in ticks}
        for place, inherited in ends.items():
            singles[place] = (
                # Another version of the service asked for the end of input.
                closed_pb2.ClosedTransformResponse()
                if self._at_end is None
                else _response(await calls.ended(request.select([place]), inherited))
            )
        for place, one in singles.items():
            answers[place] = one.SerializeToString()
            if not one.failures:
                made[place] = answers[place]
        answers |= records.note_answers(made)
        answers.update({place: answers[first] for place, first in records.repeated().items()})
        return _joined(request, [answers[place] for place in every])

    def _knowledge_of(self, call: record_pb2.Call) -> StageKnowledge:
        stage = noted_stage(call)
        known = self._knowledge.get(stage)
        if known is None or known.seeks != call.seeks:
            known = self._knowledge[stage] = StageKnowledge.of(call)
        return known

    def _outputs(self, request: TransformRequest, given: Mapping[str, object]) -> Outputs:
        """Collect outputs so that those made from a window get its event time and key."""
        state = given.get("state")
        if isinstance(state, State):
            return ItemOutputs(request, state.emissions, has_record=True)
        return Outputs(request)

    def _arguments(
        self, request: TransformRequest, traceparent: str, given: Mapping[str, object]
    ) -> Arguments:
        """Build the arguments, and tell the state how to find the current event time."""
        arguments = super()._arguments(request, traceparent, given)
        if isinstance(state := given.get("state"), State):
            state.record_times = RecordTimes(request.others, lambda: arguments.place)
            state.emissions.place = state.record_times.place
        return arguments

    async def _handled(
        self,
        calls: StateCalls,
        request: TransformRequest,
        traceparent: str,
        time: CallTime,
    ) -> Handled:
        """Handle the records together, or one by one if any of them fails."""
        given = calls.given(self.given)
        state, count = given.get("state"), len(request.payloads)
        errors: dict[int, BaseException] = {}
        try:
            with calls.transaction.part():
                outputs, errors = await self.made(request, traceparent, time, given)
                if isinstance(state, State):
                    state.check_kinds()
                if not _has_failed(errors) and isinstance(state, State):
                    _save(state, errors, count)
                _raise_trouble(calls.transaction, errors)
                if _has_failed(errors):
                    raise _Failed
        except (_Failed, IgnoredStatementError, ServerTrouble) as error:
            failed = error  # Retries run outside this block, or it would be their errors' context.
        else:
            if isinstance(state, State):
                calls.states.append(state)
            answers = outputs.of_each(count)
            for place, not_begun in errors.items():
                answers[place] = failed_response(not_begun)
            return Handled(answers, list(errors), outputs.encoded(errors))
        if isinstance(failed, ServerTrouble):
            is_slow = failed.is_statement_timeout
            if is_slow and count > 1 and not time.over:
                return await self._one_by_one(calls, request, traceparent, time, is_slow=True)
            outcomes = halved(count, failed, time) if is_slow else [failed] * count
            return Handled([failed_response(one) for one in outcomes], range(count))
        if count > 1:
            return await self._one_by_one(calls, request, traceparent, time)
        if isinstance(state, State) and state.emissions.is_involved:
            return await self._isolated(calls, request, traceparent)
        return Handled([failed_response(errors.get(0, failed))], [0])

    async def _one_by_one(
        self,
        calls: StateCalls,
        request: TransformRequest,
        traceparent: str,
        time: CallTime,
        *,
        is_slow: bool = False,
    ) -> Handled:
        """Handle each record separately. If they may be slow, stop at the call's deadline."""
        answers: list[bytes] = []
        undone: list[int] = []
        for place in range(len(request.payloads)):
            if is_slow and time.over:
                one = Handled([failed_response(time.given_back())], [0])
            else:
                one = await self._handled(calls, request.select([place]), traceparent, time)
            answers += one.answers
            undone += [place] * len(one.undone)
        return Handled(answers, undone)

    async def _isolated(
        self, calls: StateCalls, request: TransformRequest, traceparent: str
    ) -> Handled:
        """Retry a record whose failure may have been caused by a window that it closed."""

        async def handle(given: Mapping[str, object]) -> Outputs:
            outputs, errors = await self.made(request, traceparent, NO_LIMIT, given)
            if errors:
                raise errors[0]
            return outputs

        attempt = await calls.run(request, self.given, handle)
        answer = _response(attempt).SerializeToString()
        return Handled([answer], [] if attempt.error is None else [0])


def _joined(request: TransformRequest, answers: Sequence[bytes]) -> bytes:
    """Join the responses to single records into the response to the call."""
    return joined(request, [Part([place], None) for place in range(len(answers))], answers)


def _amended(request: TransformRequest, handled: Handled, amended: Mapping[int, bytes]) -> bytes:
    """Return the response to a call that was handled whole, with any adopted outputs."""
    if not amended:
        return handled.whole
    return _joined(request, [amended.get(*one) for one in enumerate(handled.answers)])


def _ends(request: TransformRequest, places: Sequence[int]) -> Mapping[int, bytes]:
    """Return the end-of-input records by index, with the fields that their outputs inherit."""
    others = request.others
    if _END not in b"".join(others):
        return {}
    found = (
        (place, without_end_of_input(others[place])) for place in places if _END in others[place]
    )
    return {place: inherited for place, inherited in found if inherited is not None}


def _of_type(request: TransformRequest, places: Sequence[int], name: str) -> Sequence[int]:
    """Return the indexes of the records with the type `name`."""
    encoded = name.encode()
    if encoded not in b"".join(request.others):
        return ()
    return [
        place
        for place in places
        if encoded in request.others[place]
        and record_pb2.Record.FromString(request.others[place]).type == name
    ]


def _response(attempt: Attempt) -> closed_pb2.ClosedTransformResponse:
    """Convert an attempt to the response for one record."""
    if attempt.error is not None:
        return closed_pb2.ClosedTransformResponse(failures=failures({0: attempt.error}))
    assert attempt.outputs is not None
    answer = closed_pb2.ClosedTransformResponse.FromString(attempt.outputs.encoded({}))
    answer.ClearField("batch_id")
    return answer


def failed_response(error: BaseException) -> bytes:
    """Serialize the response for one failed record."""
    failed = closed_pb2.ClosedTransformResponse(failures=failures({0: error}))
    return failed.SerializeToString()


def _has_failed(errors: Mapping[int, BaseException]) -> bool:
    """Return whether any record has failed, as opposed to not being started."""
    return not all(isinstance(error, NotBegun) for error in errors.values())


def _raise_trouble(transaction: Transaction, errors: Mapping[int, BaseException]) -> None:
    """Raise the database's failure if it caused the failure of any record."""
    for error in errors.values():
        if not isinstance(error, NotBegun) and (trouble := transaction.trouble(error)):
            raise trouble


def _save(state: State, errors: dict[int, BaseException], count: int) -> None:
    """Save the state's changes. If the database rejects them, fail all records."""
    try:
        state.leave()
    except handler_errors() as error:
        errors.update(dict.fromkeys(range(count), error))
