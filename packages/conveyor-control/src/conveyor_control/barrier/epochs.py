"""Allocate epoch numbers that stay unique across leader changes.

A new leader must not reuse a predecessor's number. It must also not restore one epoch while a slow
predecessor commits a newer one. Numbers are therefore reserved in blocks, in a sequence of objects
that also records the leader's fencing token. A leader that takes over first settles every epoch
that its predecessors may have started.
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
    """The contents of the newest reservation object."""

    token: int = 0
    open_from: int = 1
    """The oldest epoch that may be undecided."""
    free_from: int = 1
    """The first epoch that is not reserved."""
    committed: int = 0
    """The newest committed epoch below `open_from`, or 0 if there is none."""


class EpochAllocator:
    """Allocates unique epoch numbers. Only the leader uses it, starting with `take_over`."""

    def __init__(
        self,
        store: ControlStore,
        decisions: CheckpointDecisionStore,
        *,
        prefix: str = "checkpoint-epochs",
        reserve: int = 16,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        """Reserve `reserve` epochs at a time. A new leader must settle about that many."""
        self._row = NumberedObjects(store, prefix, clock=clock, auto_prune=True)
        self._decisions = decisions
        self._reserve = reserve
        self._reserved = _Reservation()
        self._number = 0
        self._next = 0
        self._open: set[int] = set()
        self._committed = 0
        self._wanted: tuple[_Reservation, bytes] | None = None  # A write with an unknown outcome.

    async def take_over(self, token: int, leader: NodeId = UNASSIGNED) -> int:
        """Take over as leader, and return the newest committed epoch, or 0 if there is none.

        All nodes must restore that epoch. No other epoch allocated before this call can be
        committed afterwards.

        Raises:
            Fenced: A newer leader has taken over.
            StoreError: The outcome is unknown. Retry before doing anything else.
            DecisionError: The outcome is unknown. Retry before doing anything else.
        """
        self._number, self._wanted = 0, None  # Block `allocate` until the takeover succeeds.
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
        """Return an epoch number that has never been allocated before.

        Raises:
            Fenced: Another leader has taken over. Stop acting as the leader.
            StoreError: No epoch could be reserved. Retry the call.
        """
        if not self._number:
            raise Fenced("this process has not taken over as leader; call take_over first")
        if self._next == self._reserved.free_from:
            await self._reserve_more()
        epoch, self._next = self._next, self._next + 1
        self._open.add(epoch)
        return epoch

    def decided(self, decision: Decision) -> None:
        """Record the outcome of an epoch, so that the next leader need not look it up."""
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
            raise Fenced(f"token {more.token} is stale: another leader has taken over")
        self._reserved, self._number, self._wanted = more, self._number + 1, None


def _encode(reservation: _Reservation) -> bytes:
    return json.dumps({**reservation._asdict(), "writer": secrets.token_hex(8)}).encode()


def _decode(body: bytes) -> _Reservation:
    found = JsonObject(body, "the newest epoch reservation")
    return _Reservation(*(found.integer(name) for name in _Reservation._fields))
