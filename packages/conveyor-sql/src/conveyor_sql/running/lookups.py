"""The service of a query that joins reference tables, and has no state of its own."""

from __future__ import annotations

from conveyor_sdk.handlers.calls.call_time import CallTime
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transactional.database_transforms import Handled, failed_response
from conveyor_sdk.handlers.transactional.state_calls import StateCalls
from conveyor_sdk.state import State
from conveyor_sdk.tables.operators.base import AFTER_ALL
from conveyor_sdk.tables.operators.service import _CHUNKS
from conveyor_sdk.wire.record_pb2 import Record
from conveyor_sql.running.stateful import StatefulQuery
from conveyor_sql.running.stateless import StatelessQuery


class LookupQuery(StatefulQuery):
    """Gives the results of a record its key, event time and headers, which the outbox would lose.

    Tables without headers still go through the outbox, which allows results of any size.

    Attributes:
        direct: Computes the outputs of the other inputs.
    """

    direct: StatelessQuery

    async def _handled(
        self, calls: StateCalls, request: TransformRequest, traceparent: str, time: CallTime
    ) -> Handled:
        records = map(Record.FromString, request.others or [b""])
        if all(record.HasField("table") and not record.headers for record in records):
            return await super()._handled(calls, request, traceparent, time)
        state = calls.given(["state"])["state"]
        assert isinstance(state, State)
        step = self._step(state)
        self.direct.load_columns(step)
        outputs, errors = await self.direct.made(request, traceparent, time)
        self.direct.save_columns(step)
        waiting = step.outbox.first
        state.report_progress(_CHUNKS, min(step.until, waiting), has_more=waiting < AFTER_ALL)
        state.leave()
        calls.states.append(state)
        answers = outputs.of_each(len(request.payloads))
        for place, error in errors.items():
            answers[place] = failed_response(error)
        return Handled(answers, list(errors), outputs.encoded(errors))
