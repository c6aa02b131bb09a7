"""`EpochAllocator`: numbers for epochs that nobody has used, whoever leads.

What for: a new leader must neither use a number of its predecessor again, nor restore an epoch
while that predecessor, which may only be slow, commits a newer one. So numbers are reserved in a
row of objects, a few at a time, together with the token of the leader that may use them; and who
takes over first ends whatever epoch its predecessors may have begun.
"""

from __future__ import annotations

import json
import secrets
from typing import NamedTuple

from conveyor_control.barrier.checkpoint_decision import CheckpointDecisionStore, Decision, Verdict
from conveyor_control.clock import SYSTEM_CLOCK, Clock
from conveyor_control.core.fencing import refuse_older
from conveyor_control.core.json_object import JsonObject
from conveyor_control.errors import Fenced
from conveyor_control.members import UNASSIGNED, NodeId
from conveyor_control.store.base import ControlStore
from conveyor_control.store.numbered import NumberedObjects


class _Reservation(NamedTuple):
    """What the newest object of the row says."""

    token: int = 0
    open_from: int = 1
    """The oldest epoch that may be undecided."""
    free_from: int = 1
    """The first epoch that nobody may use yet."""
    committed: int = 0
    """The newest epoch below `open_from` that was committed; 0: none."""


class EpochAllocator:
    """The leader's source of epochs. Everybody else leaves it alone."""

    def __init__(
        self,
        store: ControlStore,
        decisions: CheckpointDecisionStore,
        *,
        prefix: str = "checkpoint-epochs",
        reserve: int = 16,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        """Reserve so many epochs at a time; a new leader has to end as many, at most."""
        self._row = NumberedObjects(store, prefix, clock=clock, auto_prune=True)
        self._decisions = decisions
        self._reserve = reserve
        self._reserved = _Reservation()
        self._number = 0
        self._next = 0
        self._open: set[int] = set()
        self._committed = 0
        self._wanted: tuple[_Reservation, bytes] | None = None  # written, perhaps

    async def take_over(self, token: int, leader: NodeId = UNASSIGNED) -> int:
        """Begin to lead under a fencing token; return the newest committed epoch, 0 for none.

        That is what all have to restore; no epoch before the next `allocate` can be committed now.

        Raises:
            Fenced: a newer leader has begun.
            StoreError, DecisionError: it is not known; call it again before anything else.
        """
        self._number, self._wanted = 0, None  # until it is known that this leader goes on
        while True:
            newest = await self._row.newest()
            last = _decode(newest.body) if newest else _Reservation()
            refuse_older(token, last.token, self._row.prefix)
            number = newest.number if newest else 0
            mine = last._replace(token=token)
            if await self._row.append(number, _encode(mine)) is None:
                break
        reason = f"the leader with token {token} has begun"
        by = Decision(0, Verdict.Abort, token=token, decided_by=leader, reason=reason)
        found = await self._decisions.settle(mine.open_from, mine.free_from, by)
        self._reserved, self._number = mine, number + 1
        self._next = mine.free_from
        self._open.clear()
        self._committed = found.epoch if found else mine.committed
        return self._committed

    async def allocate(self) -> int:
        """Return an epoch that nobody has ever had.

        Raises:
            Fenced: somebody else has taken over; stop leading.
            StoreError: none could be reserved; call it again.
        """
        if not self._number:
            raise Fenced("this process has not taken over; take_over comes first")
        if self._next == self._reserved.free_from:
            await self._reserve_more()
        epoch, self._next = self._next, self._next + 1
        self._open.add(epoch)
        return epoch

    def decided(self, decision: Decision) -> None:
        """Hear what came of an epoch, so that a successor need not ask for it."""
        self._open.discard(decision.epoch)
        if decision.committed:
            self._committed = max(self._committed, decision.epoch)

    async def _reserve_more(self) -> None:
        if self._wanted is None:
            open_from = min(self._open, default=self._next)
            free_from = self._next + self._reserve
            more = _Reservation(self._reserved.token, open_from, free_from, self._committed)
            self._wanted = more, _encode(more)
        more, body = self._wanted
        newest = await self._row.append(self._number, body)
        if newest is not None and newest.body != body:
            self._number = 0
            raise Fenced(f"token {more.token} is old: another leader has begun")
        self._reserved, self._number, self._wanted = more, self._number + 1, None


def _encode(reservation: _Reservation) -> bytes:
    return json.dumps({**reservation._asdict(), "writer": secrets.token_hex(8)}).encode()


def _decode(body: bytes) -> _Reservation:
    found = JsonObject(body, "the newest reservation of epochs")
    return _Reservation(*(found.integer(name) for name in _Reservation._fields))
