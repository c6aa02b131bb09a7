"""Records that failed here and go back to their producers, so that another instance tries them.

A service that fails may be the one that is broken, and the same service elsewhere is not. So where
a stage has other instances a record is tried again by one of them, after its back-off. It goes back
on the lane that brought it, with the number of its next attempt, and stays in custody here until
its producer has taken it. If the lane ends before that, the record is tried again here: its
producer sends elsewhere what it has kept, and a sink must end what it has seen.

On an ordered edge a record goes back only in a *recall* (`edges.recall`): together with all records
of its lane that wait here, and all that arrive until the producer has paused the lane. If that lane
ends, its recalled records are dropped: the producer redelivers them, in order.

What a process may have died of stays with that process (`service_process`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.context import EngineContext
from conveyor_sidecar.core.lanes.ack_tracking import TrackedFrame
from conveyor_sidecar.core.lanes.lane import LaneConsumer, Receipt
from conveyor_sidecar.core.lanes.partial_acks import apart
from conveyor_sidecar.core.messages import Nack, NackTaken


class NackOwner(Protocol):
    """The instance whose records these are (`runner.Runner`)."""

    def try_here(self, tracked: TrackedFrame) -> None:
        """Nobody else has these records: try them again."""
        ...

    def gave_back(self, frame: Frame) -> None:
        """These records will not be handled here; if they arrive again, they are new."""
        ...


class _Share(NamedTuple):
    """The records of a tracked frame that came in one frame: their places in the two."""

    receipt: Receipt
    own: list[int]
    places: list[int]


class Nacks:
    """What one instance has given back and is not taken yet.

    Args:
        context: The engine's.
        owner: The instance.

    Attributes:
        recalled: Lanes in a recall, each with the sequence at which its producer has paused it;
            0 until that is known.
    """

    def __init__(self, context: EngineContext, owner: NackOwner) -> None:
        self._context = context
        self._owner = owner
        self._open: dict[int, tuple[LaneConsumer, Nack, TrackedFrame]] = {}
        self.recalled: dict[LaneConsumer, int] = {}

    @property
    def empty(self) -> bool:
        """Producers have taken everything."""
        return not self._open

    def give_back(self, tracked: TrackedFrame, reason: str) -> bool:
        """Give records back to whoever sent them; False if that is not possible."""
        if tracked.suspicion is not None or tracked.refusals or tracked.frame.key_hashes_column:
            return False
        shares = _shares(tracked)
        if not _cover(shares, tracked) or not all(one.receipt.can_go_back for one in shares):
            return False
        self._return_shares(tracked, shares, reason)
        tracked.release()
        return True

    def recall(
        self, failed: TrackedFrame, reason: str, waiting: Sequence[TrackedFrame]
    ) -> dict[TrackedFrame, set[int]] | None:
        """Return ordered records that failed, and the waiting ones of their lanes: all or none.

        Returns:
            The places that the caller has to remove from each of `waiting`; None: not possible.
        """
        shares = _shares(failed)
        lanes = {share.receipt.lane for share in shares}
        if not _cover(shares, failed) or not _can_recall(failed, shares):
            return None
        followers: dict[TrackedFrame, list[_Share]] = {}
        for tracked in waiting:
            related = any(isinstance(ack, Receipt) and ack.lane in lanes for ack in tracked.acks)
            if related and tracked.frame.key_hashes_column:
                found = _shares(tracked)
                followers[tracked] = [share for share in found if share.receipt.lane in lanes]
                if not _cover(found, tracked) or not _can_recall(tracked, followers[tracked]):
                    return None
        for lane in lanes:
            self.recalled.setdefault(lane, 0)
        self._return_shares(failed, shares, reason)
        failed.release()
        for tracked, found in followers.items():
            self._return_shares(tracked, found, "")
        return {
            tracked: {place for share in found for place in share.own}
            for tracked, found in followers.items()
        }

    def bounce(self, receipt: Receipt, frame: Frame) -> bool:
        """Return a frame that has just arrived, if it was sent before its lane was paused."""
        paused_at = self.recalled.get(receipt.lane)
        if paused_at is None or not frame.key_hashes_column:
            return False
        if 0 < paused_at <= receipt.sequence:
            del self.recalled[receipt.lane]
            return False
        self._nack(receipt, TrackedFrame(frame, (receipt,), frame.attempt), range(frame.count), "")
        return True

    def taken(self, lane: LaneConsumer, taken: NackTaken) -> None:
        """A producer has these records in its custody."""
        if taken.number in self._open and self._open[taken.number][0] is lane:
            _, _, tracked = self._open.pop(taken.number)
            if lane in self.recalled:
                self.recalled[lane] = taken.paused_at
            self._context.budget.bytes -= len(tracked.frame.body)
            apart(tracked, tracked.frame).release()
            tracked.release()

    def repeat(self, lane: LaneConsumer) -> None:
        """A lane goes on, perhaps on another link: its producer may not have heard everything."""
        if lane.link is not None:
            nacks = [nack for of, nack, _ in self._open.values() if of is lane]
            if nacks:
                self._context.bundle(lane.link).nacks += nacks

    def lane_over(self, lane: LaneConsumer) -> None:
        """A lane was given up: its producer takes nothing back any more."""
        self.recalled.pop(lane, None)
        for number, (of, _, tracked) in list(self._open.items()):
            if of is lane:
                del self._open[number]
                self._context.budget.bytes -= len(tracked.frame.body)
                if tracked.frame.key_hashes_column:
                    tracked.release()
                else:
                    self._owner.try_here(tracked)

    def close(self) -> None:
        """The instance is gone."""
        for _, _, tracked in self._open.values():
            self._context.budget.bytes -= len(tracked.frame.body)
        self._open.clear()

    def _return_shares(self, tracked: TrackedFrame, shares: list[_Share], reason: str) -> None:
        for receipt, own, places in shares:
            receipt.hold()
            part = TrackedFrame(tracked.frame.select(own), (receipt,), tracked.attempt)
            self._nack(receipt, part, places, reason)
            self._owner.gave_back(part.frame)

    def _nack(
        self, receipt: Receipt, part: TrackedFrame, places: Sequence[int], reason: str
    ) -> None:
        number, lane = next(self._context.numbers), receipt.lane
        nack = Nack(lane.number, number, receipt.sequence, places, part.attempt, reason)
        self._open[number] = (lane, nack, part)
        self._context.budget.bytes += len(part.frame.body)
        if lane.link is not None:
            self._context.bundle(lane.link).nacks.append(nack)


def _shares(tracked: TrackedFrame) -> list[_Share]:
    """Find in which frames the records came; nothing if any of them came without a lane."""
    shares = []
    for ack in tracked.acks:
        if not isinstance(ack, Receipt):
            return []
        shares.append(_Share(ack, *ack.match(tracked.frame)))
    return [share for share in shares if share.own]


def _cover(shares: list[_Share], tracked: TrackedFrame) -> bool:
    """Whether each record was found exactly once; one that came twice cannot be named."""
    unique = all(len(share.own) == len(share.places) for share in shares)
    return unique and sum([len(share.own) for share in shares]) == tracked.frame.count


def _can_recall(tracked: TrackedFrame, shares: list[_Share]) -> bool:
    return tracked.suspicion is None and all(
        receipt.lane.takes_ordered_nacks and receipt.lane.link is not None and not receipt.waiters
        for receipt, _, _ in shares
    )
