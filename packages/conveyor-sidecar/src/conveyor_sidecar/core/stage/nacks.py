"""Returns failed records to their producers, so that another instance retries them.

The fault may lie with this instance of the service and not with the record. If the stage has other
instances, one of them therefore retries the record after its backoff. The record is returned on the
lane that delivered it, with the number of its next attempt, and is retained here until the producer
confirms. If the lane ends before that, the record is retried here: the producer reroutes what it
retains, and a sink must finish every record that it has seen.

On an ordered edge a record is returned only in a *recall* (`edges.recall`), together with all
records of its lane that are queued here and all that arrive before the producer pauses the lane. If
that lane ends, its recalled records are dropped, and the producer redelivers them in order.

Records suspected of crashing a process stay with that process (`service_process`).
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
    """The instance that returns the records (`runner.Runner`)."""

    def try_here(self, tracked: TrackedFrame) -> None:
        """Retry records here, because their producer did not take them back."""
        ...

    def gave_back(self, frame: Frame) -> None:
        """Note that these records were returned; if they arrive again, they are new."""
        ...


class _Share(NamedTuple):
    """The records that a tracked frame and a receipt share, with their indexes in each."""

    receipt: Receipt
    own: list[int]
    places: list[int]


class Nacks:
    """The records that one instance has returned and their producers have not confirmed.

    Args:
        context: The engine's context.
        owner: The instance.

    Attributes:
        recalled: The lanes in a recall, each with the sequence at which its producer paused it, or
            0 until that is known.
    """

    def __init__(self, context: EngineContext, owner: NackOwner) -> None:
        self._context = context
        self._owner = owner
        self._open: dict[int, tuple[LaneConsumer, Nack, TrackedFrame]] = {}
        self.recalled: dict[LaneConsumer, int] = {}

    @property
    def empty(self) -> bool:
        """Whether the producers have confirmed all nacks."""
        return not self._open

    def give_back(self, tracked: TrackedFrame, reason: str) -> bool:
        """Return records to their producers. The result is False if that is not possible."""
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
        """Return failed ordered records with the queued records of their lanes, all or none.

        Returns:
            The indexes that the caller must remove from each of `waiting`, or None if a recall is
                not possible.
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
        """Nack a frame that has just arrived, if it was sent before its lane was paused."""
        paused_at = self.recalled.get(receipt.lane)
        if paused_at is None or not frame.key_hashes_column:
            return False
        if 0 < paused_at <= receipt.sequence:
            del self.recalled[receipt.lane]
            return False
        self._nack(receipt, TrackedFrame(frame, (receipt,), frame.attempt), range(frame.count), "")
        return True

    def taken(self, lane: LaneConsumer, taken: NackTaken) -> None:
        """Release the records of a nack that the producer has confirmed."""
        if taken.number in self._open and self._open[taken.number][0] is lane:
            _, _, tracked = self._open.pop(taken.number)
            if lane in self.recalled:
                self.recalled[lane] = taken.paused_at
            self._context.budget.bytes -= len(tracked.frame.body)
            apart(tracked, tracked.frame).release()
            tracked.release()

    def repeat(self, lane: LaneConsumer) -> None:
        """Resend a resumed lane's open nacks, which the producer may have missed."""
        if lane.link is not None:
            nacks = [nack for of, nack, _ in self._open.values() if of is lane]
            if nacks:
                self._context.bundle(lane.link).nacks += nacks

    def lane_over(self, lane: LaneConsumer) -> None:
        """Resolve the open nacks of a closed lane, which will never be confirmed."""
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
        """Discard all nacks, because the instance is gone."""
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
    """Find the receipts of the records; return none if any did not arrive on a lane."""
    shares = []
    for ack in tracked.acks:
        if not isinstance(ack, Receipt):
            return []
        shares.append(_Share(ack, *ack.match(tracked.frame)))
    return [share for share in shares if share.own]


def _cover(shares: list[_Share], tracked: TrackedFrame) -> bool:
    """Return whether each record matches exactly once; a duplicate would be ambiguous."""
    unique = all(len(share.own) == len(share.places) for share in shares)
    return unique and sum([len(share.own) for share in shares]) == tracked.frame.count


def _can_recall(tracked: TrackedFrame, shares: list[_Share]) -> bool:
    return tracked.suspicion is None and all(
        receipt.lane.takes_ordered_nacks and receipt.lane.link is not None and not receipt.waiters
        for receipt, _, _ in shares
    )
