"""The receiving side of an instance: its lanes, their credit, and acknowledgements.

Each incoming frame becomes a receipt. When a receipt ends, its lane owes the producer a DONE, and
when credit runs low it owes a grant. A message costs about the same regardless of its size, so both
are batched: an idle lane responds immediately, and a busy one once enough has accumulated or
`_SAY_MS` has passed. That delay is longer when the process is CPU-bound
(`EngineContext.linger_ms`).

Only lanes that have changed are visited, however many there are. Room that one lane frees is
offered in rotation to the lanes that were denied credit.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from conveyor_sdk.carrier.frame import Frame
from conveyor_sidecar.core.account.statistics import OpenRecords, earliest
from conveyor_sidecar.core.callbacks import Part
from conveyor_sidecar.core.context import LOCAL, EngineContext
from conveyor_sidecar.core.lanes.credit import Credit
from conveyor_sidecar.core.lanes.lane import LaneConsumer, LaneName, Receipt
from conveyor_sidecar.core.messages import LaneAccept, LaneAccount, LaneOpen, LaneStatus
from conveyor_sidecar.core.stage.nacks import Nacks
from conveyor_sidecar.core.table import Pipeline, Stage
from conveyor_sidecar.core.timers import Timer

_SAY_MS = 5
_SAY_FRAMES = 64
_ACCOUNT_MS = 1_000
"""The time after which a producer gets the account of accepted frames, even without a DONE."""


@dataclass(frozen=True, slots=True)
class _LaneSlot:
    """Identifies a lane independently of its incarnation and terms."""

    edge: str
    producer: int


class IncomingLanesOwner(Part, Protocol):
    """The instance that consumes the lanes."""

    stage: Stage
    leaves: bool

    @property
    def nacks(self) -> Nacks:
        """The records that it has returned to their producers."""
        ...

    @property
    def within_reach(self) -> int:
        """How many records it needs queued so that its service is never idle.

        Further records are better left with the producer, which may send them to another instance.
        """
        ...

    @property
    def rests(self) -> bool:
        """Whether nothing is in progress, so that acknowledgements are sent immediately."""
        ...


class IncomingLanes:
    """All incoming lanes of one instance.

    Args:
        context: The engine's context.
        owner: The instance, which is settled when a frame arrives or ends.
    """

    def __init__(self, context: EngineContext, owner: IncomingLanesOwner) -> None:
        self._context = context
        self._owner = owner
        self._records_max = context.records_max(owner.stage)
        self.interrupted: set[tuple[str, int]] = set()
        """The producers that abandoned records here, and have sent no watermark since."""
        self._lanes: dict[_LaneSlot, LaneConsumer] = {}
        self._terms: dict[_LaneSlot, int] = {}
        """The newest producer term seen for each slot, which the table may not have yet."""
        self._changed: dict[LaneConsumer, None] = {}
        self._short: dict[LaneConsumer, None] = {}
        """The lanes that were denied credit for lack of room, longest waiting first."""
        self._owing: dict[str, dict[LaneConsumer, int]] = {}
        """By link, the lanes with a deferred acknowledgement and since when, oldest first."""
        self._promised = 0
        """The unused credit of all lanes, in records."""
        self._say: Timer | None = None
        self._tell: Timer | None = None
        self._uncounted: list[tuple[LaneConsumer, Frame]] = []
        self.records = 0

    @property
    def open_records(self) -> OpenRecords:
        """The records that were received and are not yet acknowledged."""
        lanes = self._lanes.values()
        # The records of closed lanes count as one row each.
        closed = self.records - sum([one.records for lane in lanes for one in lane.open.values()])
        return OpenRecords(
            sum([receipt.rows for lane in lanes for receipt in lane.open.values()]) + closed,
            sum([receipt.size for lane in lanes for receipt in lane.open.values()]),
            earliest([next(iter(lane.open.values())).since_ms for lane in lanes if lane.open]),
        )

    @property
    def owes_word(self) -> bool:
        """Whether any acknowledgement is still to be sent to a connected producer."""
        return any(lane.unsaid and lane.link is not None for lane in self._lanes.values())

    @property
    def lanes(self) -> list[LaneConsumer]:
        """The current lanes."""
        return list(self._lanes.values())

    def has(self, opening: LaneOpen, boot_id: str) -> bool:
        """Return whether a producer is resuming a lane that exists here."""
        lane = self._lanes.get(_LaneSlot(opening.edge, opening.producer.index))
        return lane is not None and (lane.boot_id, lane.number) == (boot_id, opening.lane)

    def open(
        self, opening: LaneOpen, name: LaneName, boot_id: str, link: str
    ) -> tuple[LaneConsumer | None, LaneAccept]:
        """Open or resume a lane of this instance, and return it with the response."""
        place = _LaneSlot(name.edge, name.producer.number)
        newest = self._terms[place] = max(opening.producer.term, self._terms.get(place, 0))
        if opening.producer.term < newest:
            return None, LaneAccept(opening.lane, LaneStatus.FENCED, newer_term=newest)
        lane = self._lanes.get(place)
        if lane is not None and (lane.boot_id, lane.number) != (boot_id, opening.lane):
            if lane.boot_id == boot_id and opening.lane < lane.number:
                return None, LaneAccept(opening.lane, LaneStatus.NOT_MINE)
            self._give_up(place, opening.producer.term)
            lane = None
        if lane is None:
            context = self._context
            credit = Credit(context.options, context.budget, context.now_ms, self._records_max)
            lane = LaneConsumer(
                self,
                name,
                credit,
                boot_id=boot_id,
                number=opening.lane,
                producer_term=opening.producer.term,
            )
            self._lanes[place] = lane
        lane.link, lane.takes_nacks = link, opening.takes_nacks
        lane.takes_ordered_nacks = opening.takes_ordered_nacks
        for receipt in lane.resume(opening.first_open_sequence, opening.account):
            receipt.abandoned = True
        self._renew(lane)
        answer = LaneAccept(
            opening.lane,
            LaneStatus.OPEN,
            next_sequence=lane.next_sequence,
            done=lane.say_done(everything=True),
            account=lane.account if link != LOCAL else None,
            credit=lane.limits(),
        )
        self._owner.nacks.repeat(lane)
        return lane, answer

    def update(self, pipeline: Pipeline) -> None:
        """Close the lanes of producers that the table has replaced.

        A producer that is missing from the table may be newer than the table, so its lane is closed
        only if it has no link.
        """
        terms = {(i.stage, i.index): i.term for i in pipeline.instances}
        for place, lane in list(self._lanes.items()):
            producer = lane.name.producer
            term = terms.get((producer.stage, producer.number))
            if term is None and lane.link is None:
                self._give_up(place)
            elif term is not None and term > lane.producer_term:
                self._give_up(place, term)
        self._changed.update(dict.fromkeys(self._lanes.values()))

    def answer_again(self, lane: LaneConsumer) -> None:
        """Resend a lane's credit and acknowledgements on its current link, in case of loss."""
        assert lane.link is not None
        lane.repeat = True
        self._context.bundle(lane.link).credits.append(lane.limits())
        self._touch(lane)

    def accept(self, lane: LaneConsumer, frame: Frame) -> Receipt | None:
        """Accept a frame and return its receipt, or None for a duplicate."""
        promised = lane.credit.promised_records
        receipt = lane.accept(frame)
        self._promised += lane.credit.promised_records - promised
        self._touch(lane)
        if receipt is not None:
            if lane.link != LOCAL:
                self._uncounted.append((lane, frame))
            receipt.since_ms = self._context.now_ms
            self.records += frame.count
            self._context.budget.records += frame.count
        return receipt

    def worked_off(self, receipt: Receipt, records: int) -> int:
        """Note that records of a frame no longer wait for the service, which frees credit.

        Returns:
            How many of them were still counted as waiting.
        """
        lane = receipt.lane
        records = min(records, receipt.waiting_records)
        if records:
            size = receipt.waiting_bytes * records // receipt.waiting_records
            receipt.waiting_records -= records
            receipt.waiting_bytes -= size
            lane.waiting_records -= records
            lane.waiting_bytes -= size
            lane.credit.drain.add(records, size, self._context.now_ms)
            self._touch(lane)
        return records

    def frame_ended(self, lane: LaneConsumer, receipt: Receipt) -> None:
        """See `lane.LaneOwner`."""
        self.worked_off(receipt, receipt.records)
        self.records -= receipt.records
        self._context.budget.records -= receipt.records
        self.part_ended(lane)

    def part_ended(self, lane: LaneConsumer) -> None:
        """See `lane.LaneOwner`."""
        if lane.unsaid == 1:
            lane.unsaid_since_ms = self._context.now_ms
        self._touch(lane)

    def end(self, lane: LaneConsumer) -> None:
        """Close a lane that its producer has ended."""
        for place, present in self._lanes.items():
            if present is lane:
                self._give_up(place)
                self._context.touch(self._owner)  # Other lanes can now use its room.
                return

    def settle(self) -> None:
        """Renew credit, and send or schedule the pending acknowledgements."""
        if self._uncounted:
            self._count()
        changed, self._changed = self._changed, {}
        for lane in changed:
            if lane.link is None:
                continue
            speaks = bool(lane.unsaid or lane.repeat) and self._now(lane)
            renewed = self._renew(lane, speaks)
            if renewed or speaks:
                self._answer(lane, lane.link, renewed)
            elif lane.unsaid:
                self._owing.setdefault(lane.link, {}).setdefault(lane, lane.unsaid_since_ms)
        self._share_room()
        self._say_owed()

    def close(self) -> None:
        """Close all lanes without sending anything, because the instance is gone."""
        for place in list(self._lanes):
            self._give_up(place)
        for timer in (self._say, self._tell):
            if timer is not None:
                timer.cancel()

    def _count(self) -> None:
        """Add this turn's frames to the accounts; deferred so that no record waits for it."""
        for lane, frame in self._uncounted:
            lane.account = lane.account.after(frame)
        self._uncounted.clear()
        if self._tell is None:
            due = self._context.now_ms + _ACCOUNT_MS
            self._tell = self._context.timers.at(due, self._tell_accounts)

    def _touch(self, lane: LaneConsumer) -> None:
        self._changed[lane] = None
        self._context.touch(self._owner)

    def _share_room(self) -> None:
        """Offer free room to the lanes that were denied credit, until one is denied again."""
        for _ in range(len(self._short)):
            if self._room <= 0:
                return
            lane = next(iter(self._short))
            if lane.link is None:
                del self._short[lane]
            elif self._renew(lane):
                self._answer(lane, lane.link, renewed=True)
            else:
                return

    @property
    def _room(self) -> int:
        """How many more records can be granted to all lanes together."""
        return self._records_max - self.records - self._promised

    def _renew(self, lane: LaneConsumer, speaks: bool = False) -> bool:
        context, credit = self._context, lane.credit
        self._short.pop(lane, None)
        if self._owner.leaves or (context.draining and lane.link != LOCAL):
            # While draining, only local lanes get credit, so that records read here can finish.
            return False
        waiting = lane.waiting_records, lane.waiting_bytes
        reach, room, promised = self._owner.within_reach, self._room, credit.promised_records
        idle = not lane.open
        credit.drain.is_bursty = self._owner.stage.queue_records is not None
        renewed = credit.renew(*waiting, room, reach=reach, idle=idle, speaks=speaks)
        self._promised += credit.promised_records - promised
        if credit.short:
            self._short[lane] = None
        if credit.exhausted and room > 0 and context.budget.tight:
            context.starved[self._owner] = None
        return renewed

    @property
    def _say_ms(self) -> int:
        return max(_SAY_MS, self._context.linger_ms(self.records))

    def _now(self, lane: LaneConsumer) -> bool:
        return (
            not lane.open
            or lane.repeat
            or lane.unsaid >= _SAY_FRAMES
            or lane.link == LOCAL
            or self._context.has_bundle(lane.link or "")
            or lane.unsaid_since_ms + self._say_ms <= self._context.now_ms
            or self._owner.rests
        )

    def _answer(self, lane: LaneConsumer, link: str, renewed: bool) -> None:
        """Send a lane's pending messages, along with those of other lanes on its link."""
        if renewed:
            self._context.bundle(link).credits.append(lane.limits())
        for one in {lane: 0, **self._owing.pop(link, {})}:
            if one.link == link and (one.unsaid or one.repeat):
                self._tell_account(one)
                self._context.bundle(link).done.append(one.say_done(everything=one.repeat))

    def _say_owed(self) -> None:
        """Send the acknowledgements that have waited long enough, and schedule the rest."""
        while self._owing:
            link, lanes = next(iter(self._owing.items()))
            lane, since_ms = next(iter(lanes.items()))
            if since_ms + self._say_ms > self._context.now_ms and not self._owner.rests:
                if self._say is None:
                    self._say = self._context.timers.at(since_ms + self._say_ms, self._due)
                return
            self._answer(lane, link, renewed=False)

    def _tell_account(self, lane: LaneConsumer) -> None:
        if lane.link is not None and lane.link != LOCAL:
            bundle = self._context.bundle(lane.link)
            bundle.accounts.append(LaneAccount(lane.number, lane.account))
            lane.told = lane.account.sequence

    def _tell_accounts(self) -> None:
        self._tell = None
        for lane in self._lanes.values():
            if lane.told < lane.account.sequence:
                self._tell_account(lane)

    def _due(self) -> None:
        self._say = None
        self._context.touch(self._owner)

    def _give_up(self, place: _LaneSlot, newer_term: int = 0) -> None:
        lane = self._lanes.pop(place)
        self._promised -= lane.credit.promised_records
        lane.link = None
        lane.newer_term = newer_term
        lane.closed = True
        lane.credit.close()
        for receipt in lane.open.values():
            receipt.abandoned = True
        if lane.open:
            self.interrupted.add((lane.name.edge, lane.name.producer.number))
        self._owner.nacks.lane_over(lane)
