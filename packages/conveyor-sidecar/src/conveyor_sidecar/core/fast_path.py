"""The fast path: predicts where a single record goes before the engine's bookkeeping.

If nothing is queued ahead of a record and nothing has failed, it has only one possible next step:
its lane, or a call to the local service. `FastPath.look` predicts that effect from the current
state without changing it, and the effect is performed immediately (`EngineContext.leave_early`).
The event is then handled as usual, and the engine raises an error unless it produces the same
effect. Routing decisions thus stay in one place, and this is only a shortcut for the simplest case.

When in doubt, the prediction is None. Each condition checked here is one under which another part
of the engine delays, splits, merges, reroutes or drops a record.
"""

from __future__ import annotations

from collections.abc import Mapping

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.context import LOCAL, EngineContext
from conveyor_sidecar.core.effects import CallService, SendLaneMessage
from conveyor_sidecar.core.events import CallFinished, Event, LaneMessageReceived, SourceBatchRead
from conveyor_sidecar.core.lanes.lane_acceptor import LaneAcceptor
from conveyor_sidecar.core.lanes.links import Links
from conveyor_sidecar.core.messages import LaneMessage
from conveyor_sidecar.core.source.reader import Reader
from conveyor_sidecar.core.stage.runner import Runner
from conveyor_sidecar.core.table import InstanceKey


class FastPath:
    """Predicts effects from the state of one engine's parts.

    Args:
        context: The engine's context.
        links: The links of outgoing lanes.
        lane_acceptor: The incoming lanes.
        readers: The engine's source instances.
        runners: Its other instances.
    """

    def __init__(
        self,
        context: EngineContext,
        links: Links,
        lane_acceptor: LaneAcceptor,
        readers: Mapping[InstanceKey, Reader],
        runners: Mapping[InstanceKey, Runner],
    ) -> None:
        self._context = context
        self._links = links
        self._lane_acceptor = lane_acceptor
        self._readers = readers
        self._runners = runners

    def look(self, event: Event) -> CallService | SendLaneMessage | None:
        """Predict the effect for an event's only record, or return None if uncertain."""
        part: Reader | Runner | None
        if type(event) is LaneMessageReceived:
            message = event.message
            frame = message.data[0] if len(message.data) == 1 else None
            if frame is None or says_more(message):
                return None
            return self._call(event.link, frame)
        if type(event) is SourceBatchRead:
            part = self._readers.get(event.source)
            frame = None if part is None else part.only_record(event)
        elif type(event) is CallFinished:
            caller = self._context.callers.get(event.call_id)
            part = caller if isinstance(caller, Runner) else None
            frame = None if part is None else part.only_output(event)
        else:
            return None
        if part is None or frame is None:
            return None
        lane = part.out_edges.lane_at_once(frame)
        if lane is None:
            return None
        frame.lane, frame.sequence, frame.producer_term = (
            lane.number,
            lane.next_sequence,
            lane.term,
        )
        frame.key_hashes_column = b""  # Only ordered edges carry this column.
        if lane.local:
            others_first = isinstance(part, Runner) and part.calls.waits
            return None if others_first else self._call(LOCAL, frame)
        return SendLaneMessage(self._links.link_of(lane), LaneMessage(data=[frame]))

    def _call(self, link: str, frame: Frame) -> CallService | None:
        """Predict the call for a frame that arrives on a lane."""
        if frame.count != 1:
            return None
        runner = self._lane_acceptor.taker(link, frame)
        return None if runner is None else runner.call_at_once(frame)


def says_more(message: LaneMessage) -> bool:
    """Return whether a bundle has control fields that could affect its frames."""
    opens = message.hello or message.hello_ack or message.fenced or message.ends or message.pauses
    answers = message.credits or message.accounts or message.done or message.nacks
    return bool(opens or answers or message.taken or message.stable or message.is_about_marks)
