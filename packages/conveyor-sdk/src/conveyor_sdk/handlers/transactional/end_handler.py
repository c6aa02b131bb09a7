"""Runs the `at_end` function, which emits a transform's results at the end of input.

The function gets no record. It runs in a thread, in a transaction, with the highest watermark, so
all windows are closed. It is called repeatedly until it has taken all of them.

An output made from a window has that window's time. Any other output has the time that the sidecar
supplies, or else that of the last window that the function has taken.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from conveyor_sdk.carrier.end_of_input import HIGHEST_WATERMARK_US
from conveyor_sdk.handlers.calls.call_time import CallTime
from conveyor_sdk.handlers.calls.record_requests import TransformRequest
from conveyor_sdk.handlers.transactional.item_outputs import ItemOutputs
from conveyor_sdk.handlers.transactional.state_functions import StateFunction, too_much
from conveyor_sdk.handlers.transforms import AnswerFull, Outputs
from conveyor_sdk.state import State
from conveyor_sdk.state.window_kinds import time_of
from conveyor_sdk.wire import record_pb2

HIGHEST_WATERMARK = time_of(HIGHEST_WATERMARK_US)


class EndHandler:
    """The `at_end` function of a transform; see `StateFunction`."""

    def __init__(self, function: Callable[..., Any], offered: Sequence[str]) -> None:
        self.function = StateFunction(function, offered, "at_end")
        self.given = self.function.given

    def answer(
        self,
        request: TransformRequest,
        state: State,
        given: Mapping[str, object],
        time: CallTime,
    ) -> Outputs | None:
        """Run the function, and record in the state whether everything has been emitted.

        Args:
            request: A request with one record, whose metadata the outputs inherit.
            state: The state, at the highest watermark.
            given: The function's arguments.
            time: The call's deadline.

        Returns:
            The outputs, or None if there are none yet and the work must continue in another call.

        Raises:
            Reject: The outputs do not fit in one response.
            BaseException: Whatever the function raises.
        """
        emissions, is_dated = state.emissions, bool(request.others)
        outputs = ItemOutputs(request, emissions, has_record=False)
        is_first = True
        while not (state.has_ended or outputs.run.count or emissions.failed):
            if emissions.has_withheld or (time.over and not is_first):
                return None
            is_first = False
            emissions.begin()
            try:
                for result in self.function.results(given):
                    if not is_dated:
                        request.others = _dated(state)
                    outputs.add(0, result)
            except AnswerFull:
                raise too_much() from None
            if not state.has_more:
                state.end()
        return outputs


def _dated(state: State) -> list[bytes]:
    """Return the metadata that outputs inherit when the sidecar supplies no event time."""
    if (moment := state.latest_us) is None:
        return []
    record = record_pb2.Record()
    record.event_time.FromMicroseconds(moment)
    return [record.SerializeToString()]
