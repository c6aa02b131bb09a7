"""Where a record that comes alone goes, known before the engine has kept its accounts.

A record that finds nobody before it, and nothing wrong, takes the only way there is: on its lane,
or into a call of the service beside it. `FastPath.look` says what the engine is going to want for
it, from the state as it is, and changes nothing. That leaves at once (`EngineContext.leave_early`);
then the event is handled like any other, and what comes out must be the same: the engine compares,
and fails if it is not. So the ways that records take are decided in one place, and this is only
quicker for the simplest of them.

In doubt the answer is None. Every condition here is one under which another part of the engine
holds a record up, cuts it, joins it with others, sends it elsewhere or drops it.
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
    """Looks at the parts of one engine.

    Args:
        context: The engine's.
        links: Where its lanes are.
        lane_acceptor: Whose lanes end here.
        readers: The engine's sources.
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
        """Return what becomes of the only record of an event; None: the engine has to find out."""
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
        frame.key_hashes_column = b""  # which is for edges that keep an order
        if lane.local:
            others_first = isinstance(part, Runner) and part.calls.waits
            return None if others_first else self._call(LOCAL, frame)
        return SendLaneMessage(self._links.link_of(lane), LaneMessage(data=[frame]))

    def _call(self, link: str, frame: Frame) -> CallService | None:
        """The call with a frame that comes on a lane."""
        if frame.count != 1:
            return None
        runner = self._lane_acceptor.taker(link, frame)
        return None if runner is None else runner.call_at_once(frame)


def says_more(message: LaneMessage) -> bool:
    """Whether a bundle has anything beside frames that changes what becomes of them."""
    opens = message.hello or message.hello_ack or message.fenced or message.ends
    answers = message.credits or message.accounts or message.done or message.nacks
    return bool(opens or answers or message.taken or message.stable or message.is_about_marks)
