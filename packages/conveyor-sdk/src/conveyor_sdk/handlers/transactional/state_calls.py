"""Runs a transform's functions with its state, for one record at a time.

This covers `at_tick`, `at_end`, the redrive of a window's dead letter, and the handler after a
failure that involved closed windows. Each runs in a savepoint, and a window that makes it fail is
dead-lettered (`isolation.py`).
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from conveyor_sdk.context import context_of
from conveyor_sdk.destinations.database import SqlTransaction, Transaction
from conveyor_sdk.errors import Busy, Reject
from conveyor_sdk.handlers.calls.call_time import CallTime
from conveyor_sdk.handlers.calls.failures import handler_errors
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transactional.database_service import noted_stage
from conveyor_sdk.handlers.transactional.end_handler import HIGHEST_WATERMARK, EndHandler
from conveyor_sdk.handlers.transactional.isolation import Attempt, TransientFailures, isolated
from conveyor_sdk.handlers.transactional.state_functions import StateFunction, too_much
from conveyor_sdk.handlers.transactional.unemitted import Restored, restore, set_aside
from conveyor_sdk.handlers.transforms import AnswerFull, Outputs
from conveyor_sdk.state import State
from conveyor_sdk.state.emissions import Plan
from conveyor_sdk.state.name_kinds import KindChanged, NameKinds
from conveyor_sdk.values.typed_config import TypedConfig
from conveyor_sdk.wire import record_pb2

logger = logging.getLogger("conveyor_sdk.state_calls")

Given = Mapping[str, object]
Function = Callable[[Given], Awaitable[Outputs | None]]


class _Discarded(Exception):  # noqa: N818 - internal signal
    """An attempt has succeeded, but was only a probe."""


class _NotTaken(Busy):
    """A function did not ask for the redriven window. As `Busy`, it is not blamed on a window."""


@dataclass(slots=True)
class StageKnowledge:
    """What a process caches about one stage between calls.

    Attributes:
        seeks: The `Call.seeks` for which it is valid. Restoring a checkpoint changes that.
        kinds: The checked state names.
        transient: The transient failures of windows.
    """

    seeks: int
    kinds: NameKinds
    transient: TransientFailures = field(default_factory=TransientFailures)

    @classmethod
    def of(cls, call: record_pb2.Call) -> StageKnowledge:
        """Return the initial knowledge for a call's stage."""
        namespace, _, pipeline = call.pipeline.rpartition("/")
        option = "" if namespace in ("", "default") else f" -n {namespace}"
        stage = call.manifest_stage or call.stage
        return cls(call.seeks, NameKinds(f"conveyor reset {pipeline} --stage {stage}{option}"))


class StateCalls:
    """Runs a transform's functions within one transaction.

    Args:
        transaction: The call's transaction.
        call: The call's metadata.
        time: The call's deadline.
        knowledge: What the process has cached about the stage.
        at_end: The transform's `at_end` function, if any.
        at_tick: The transform's `at_tick` or `at_flush` function, if any.
        config: Converts the stage's `config`, if the transform takes it.

    Attributes:
        states: The states whose changes were kept, except those opened at the end of input.
    """

    def __init__(
        self,
        transaction: Transaction,
        call: record_pb2.Call,
        time: CallTime,
        knowledge: StageKnowledge,
        *,
        at_end: EndHandler | None,
        at_tick: StateFunction | None,
        config: TypedConfig | None,
    ) -> None:
        self.states: list[State] = []
        self.transaction = transaction
        self._call = call
        self._time = time
        self._knowledge = knowledge
        self._at_end = at_end
        self._at_tick = at_tick
        self._config = config

    def given(self, names: Sequence[str], *, is_end: bool = False) -> Given:
        """Return the arguments for one attempt of a function.

        Each attempt gets a new `State`, so it never sees changes that were rolled back.
        """
        made: dict[str, object] = {}
        if "config" in names and self._config is not None:
            made["config"] = self._config.of(self._call.config)
        if "db" in names:
            made["db"] = self.transaction.connection
        if "state" in names:
            assert isinstance(self.transaction, SqlTransaction)
            made["state"] = State(
                self.transaction,
                noted_stage(self._call),
                HIGHEST_WATERMARK if is_end else context_of(self._call).watermark,
                seeks=self._call.seeks,
                is_end=is_end,
                kinds=self._knowledge.kinds,
            )
        return made

    async def ticked(self, request: TransformRequest) -> Attempt:
        """Call the `at_tick` or `at_flush` function.

        The sidecar repeats a tick only after outputs, so a flush continues past closed windows that
        produce none. At the deadline its changes are kept and the tick is retried.
        """
        at_tick = self._at_tick
        assert at_tick is not None

        async def tick(given: Given) -> Outputs | None:
            state, outputs = _state_of(given), at_tick.answer(request, given)
            emissions, is_flush = state.emissions, at_tick.decorator == "at_flush"
            while is_flush and state.has_more and not (outputs.run.count or emissions.failed):
                if emissions.has_withheld or self._time.over:
                    return None
                emissions.begin()
                outputs = at_tick.answer(request, given)
            return outputs

        return _busy_if_unfinished(await self.run(request, at_tick.given, tick), at_tick)

    async def ended(self, request: TransformRequest, inherited: bytes) -> Attempt:
        """Call the `at_end` function, whose outputs get the metadata `inherited`.

        If it has emitted nothing by the deadline, its changes are kept and the record is retried.
        """
        at_end = self._at_end
        assert at_end is not None

        async def end(given: Given) -> Outputs | None:
            request.others = [inherited] if inherited else []
            return at_end.answer(request, _state_of(given), given, self._time)

        attempt = await self.run(request, at_end.given, end, is_end=True)
        return _busy_if_unfinished(attempt, at_end.function)

    async def redriven(self, request: TransformRequest) -> Attempt:
        """Restore the window of a dead letter, and emit it if a function can without a record.

        Otherwise the next record emits it, like any closed window.
        """
        has_ended = (
            context_of(self._call).watermark == HIGHEST_WATERMARK
            or _state_of(self.given(["state"], is_end=True)).has_ended
        )
        state = _state_of(self.given(["state"], is_end=has_ended))
        try:
            with self.transaction.part():
                restored = restore(state, request.payloads[0])
                state.leave()
                if not restored.units:
                    return Attempt(state.emissions, Outputs(request))
                request.others = []
                attempt = await self._emit_restored(request, restored, has_ended=has_ended)
                if attempt is not None and attempt.error is not None:
                    raise attempt.error
                if attempt is None and has_ended:
                    raise Reject(
                        f"cannot emit {restored.description}: the input has ended, and no at_end"
                        " function asks for it. Add one that does, then redrive again."
                    )
        except handler_errors() as error:
            return Attempt(state.emissions, error=error)
        if attempt is None:
            logger.info("Restored %s; the next record emits it.", restored.description)
        return attempt or Attempt(state.emissions, Outputs(request))

    async def _emit_restored(
        self, request: TransformRequest, restored: Restored, *, has_ended: bool
    ) -> Attempt | None:
        """Call a function with the restored window alone; None if none asks for it.

        Before the end of input, the function of `at_end` is safe to call only if the handler calls
        it too. After the end, its other outputs, such as totals, have been emitted already.
        """
        at_end = None if self._at_end is None else self._at_end.function
        functions = (
            [at_end] if has_ended else [at_end if restored.by_at_end else None, self._at_tick]
        )

        async def emit(function: StateFunction, given: Given) -> Outputs:
            outputs = function.answer(request, given, items_only=has_ended)
            emissions = _state_of(given).emissions
            if not (emissions.offered or emissions.failed):
                raise _NotTaken
            return outputs

        for one in filter(None, functions):
            plan = Plan(only=restored.units)
            attempt = await self.run(request, one.given, partial(emit, one), plan, is_end=has_ended)
            if not isinstance(attempt.error, _NotTaken):
                return attempt
        return None

    async def run(
        self,
        request: TransformRequest,
        names: Sequence[str],
        function: Function,
        plan: Plan | None = None,
        *,
        is_end: bool = False,
    ) -> Attempt:
        """Call a function, and keep its changes only if it does not raise.

        Args:
            request: A request with one record.
            names: The function's parameter names, which include `state`.
            function: The function, which receives a mapping of the arguments.
            plan: The plan of the first attempt. By default the function gets all windows.
            is_end: Whether the input has ended.

        Raises:
            KindChanged: See `name_kinds.py`.
        """

        async def attempt(plan: Plan | None, keeps: bool) -> Attempt:
            given = self.given(names, is_end=is_end)
            state = _state_of(given)
            state.emissions.plan = plan
            try:
                with self.transaction.part():
                    try:
                        outputs = await function(given)
                    finally:
                        state.check_kinds()
                    if outputs is not None:
                        self._add_dead_letters(state, request, outputs, is_end=is_end)
                    if not keeps:
                        raise _Discarded
                    state.leave()
            except _Discarded:
                return Attempt(state.emissions)
            except KindChanged:
                raise
            except handler_errors() as error:
                return Attempt(state.emissions, error=error)
            if not is_end:
                self.states.append(state)
            return Attempt(state.emissions, outputs)

        if not self._call.dead_letter_routes:  # With an older sidecar, the record fails instead.
            return await attempt(plan, True)
        retry = partial(self._knowledge.transient.retry, call=self._call)
        return await isolated(attempt, plan or Plan(), self._time, retry)

    def _add_dead_letters(
        self, state: State, request: TransformRequest, outputs: Outputs, *, is_end: bool
    ) -> None:
        emissions = state.emissions
        at_end = None if is_end else self._at_end
        by_at_end = at_end is not None and at_end.function.code in emissions.callers
        for error, items in emissions.failed.values():
            if not self._call.dead_letter_routes:
                raise error
            letter = set_aside(state, items, error, request.lineage, by_at_end=by_at_end)
            try:
                Outputs.add(outputs, 0, letter)
            except AnswerFull:
                raise too_much() from None


def _busy_if_unfinished(attempt: Attempt, function: StateFunction) -> Attempt:
    if attempt.outputs is None and attempt.error is None:
        why = f"{function.decorator} has emitted nothing yet and has more state to process"
        return attempt._replace(error=Busy(why, after=0))
    return attempt


def _state_of(given: Given) -> State:
    state = given["state"]
    assert isinstance(state, State)
    return state
