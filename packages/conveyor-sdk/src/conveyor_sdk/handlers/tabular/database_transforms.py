"""Table transforms with state or a database.

The handler gets the new inputs of a call together. Their outputs are stored as those of one input,
so a redelivery repeats them however the inputs are grouped then.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import numpy as np

from conveyor_sdk.destinations.database import Database
from conveyor_sdk.handlers.calls.call_time import CallTime
from conveyor_sdk.handlers.calls.called_service import Arguments, Limits
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.definition import Options
from conveyor_sdk.handlers.tabular.bad_rows import Isolation, Work
from conveyor_sdk.handlers.tabular.batches import Batch
from conveyor_sdk.handlers.tabular.options import TableOptions
from conveyor_sdk.handlers.tabular.reports import shared_fields
from conveyor_sdk.handlers.tabular.service import rolled_back
from conveyor_sdk.handlers.tabular.transforms import TableTransformBase, too_many_outputs
from conveyor_sdk.handlers.transactional.database_transforms import (
    DatabaseTransform,
    Handled,
    failed_response,
)
from conveyor_sdk.handlers.transactional.state_calls import StateCalls
from conveyor_sdk.handlers.transforms import AnswerFull, Outputs
from conveyor_sdk.state import State
from conveyor_sdk.state.record_times import RecordTimes

_NEVER = np.iinfo(np.int64).max


class DatabaseTableTransform(TableTransformBase, DatabaseTransform):
    """A table transform with state or a database. Its handler may also take a `Batch`."""

    def __init__(
        self,
        function: Callable[..., Any],
        options: Options,
        limits: Limits,
        database: Database | None,
        tables: TableOptions,
    ) -> None:
        super().__init__(function, options, limits, database)
        if tables.row_for_row:
            raise self.refused("row_for_row is only for stateless transforms; remove it")
        self.take_tables(tables, splits_headers=self.input.table is not Batch)

    async def _handled(
        self, calls: StateCalls, request: TransformRequest, traceparent: str, time: CallTime
    ) -> Handled:
        """Handle the inputs batch by batch, each in a savepoint."""
        errors: dict[int, BaseException] = {}
        batches = self.reader.read(request, range(len(request.payloads)), errors)
        work = _Changes(self, calls, request, traceparent)
        isolation = Isolation(
            work,
            errors,
            time,
            is_last=request.call.last_attempt,
            turn=lambda place: batches[0].records[place].key,
        )
        await self.run_batches(batches, isolation, request.call)
        for place, error in errors.items():
            work.answers[place] = failed_response(error)
        return Handled(work.answers, list(errors))


class _Changes(Work):
    """Calls the handler within one transaction.

    Attributes:
        answers: The response for each input.
    """

    is_reversible = True

    def __init__(
        self,
        transform: DatabaseTableTransform,
        calls: StateCalls,
        request: TransformRequest,
        traceparent: str,
    ) -> None:
        self.answers = [b""] * len(request.payloads)
        self._transform, self._calls = transform, calls
        self._request, self._traceparent = request, traceparent

    async def handle(self, batch: Batch) -> None:
        parent = self._parent(batch)
        self.answers[parent] = (await self._outputs(batch, parent)).of_each(1)[0]

    async def probe(self, batch: Batch) -> None:
        await self._outputs(batch, batch.inputs[0])

    @contextmanager
    def trial(self) -> Iterator[None]:
        states = len(self._calls.states)
        with rolled_back(self._calls.transaction):
            yield
        del self._calls.states[states:]

    def _parent(self, batch: Batch) -> int:
        """Choose the input whose outputs they are: that with the earliest row that is not late.

        The other inputs are acknowledged at once, so this one must hold back the watermark.
        """
        if len(batch.inputs) == 1:
            return batch.inputs[0]
        times = batch.event_times().cast("int64").fill_null(_NEVER).to_numpy()
        if self._request.call.HasField("watermark"):
            times = np.where(times < self._request.call.watermark.ToMicroseconds(), _NEVER, times)
        return int(batch.places[times.argmin()])

    async def _outputs(self, batch: Batch, parent: int) -> Outputs:
        """Call the handler in a savepoint, and return its outputs."""
        transform, whole = self._transform, self._request
        request = whole.select([parent])
        fields = shared_fields(batch.records[batch.inputs[-1]])
        if not batch.is_of_tables:  # The records of a batch have different keys.
            fields.ClearField("key")
        request.others = [fields.SerializeToString(deterministic=True)]

        async def emit(given: Mapping[str, object]) -> Outputs:
            if isinstance(state := given.get("state"), State):
                others = [whole.others[one] for one in batch.inputs] if whole.others else []
                state.record_times = RecordTimes(others, lambda: None)
            arguments = Arguments(
                transform, whole.call, whole.lineage, self._traceparent, given=given
            )
            outputs = transform._outputs(request, given)
            try:
                await transform.call_handler(batch, arguments, lambda one: outputs.add(0, one))
            except AnswerFull:
                raise too_many_outputs() from None
            return outputs

        if "state" not in transform.given:
            with self._calls.transaction.part():
                return await emit(self._calls.given(transform.given))
        attempt = await self._calls.run(request, transform.given, emit)
        if attempt.error is not None:
            raise attempt.error
        assert attempt.outputs is not None
        return attempt.outputs
