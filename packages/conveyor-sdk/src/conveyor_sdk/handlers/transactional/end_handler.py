"""The function of `at_end`: what a transform gives out when all its sources have ended.

It gets no record. It is called in a thread, in a transaction, with the highest watermark, so that
all windows are closed; and again, as long as there are more of them than it has asked for.
An output made from a window has that window's time. Any other has the time that the sidecar gives,
or else that of the last window that the function has looked at.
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
    """A function that is called at the end; see `StateFunction`."""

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
        """Return what it gives out, and remember whether that was all.

        None: it has given out nothing yet, and shall go on in another call.

        Args:
            request: With one record, from which outputs inherit what they do not say.
            state: At the highest watermark.
            given: The arguments.
            time: Of the call.

        Raises:
            Reject: It is too much at a time.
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
    """Return what outputs inherit where the sidecar does not know how far event time has come."""
    if (moment := state.latest_us) is None:
        return []
    record = record_pb2.Record()
    record.event_time.FromMicroseconds(moment)
    return [record.SerializeToString()]
