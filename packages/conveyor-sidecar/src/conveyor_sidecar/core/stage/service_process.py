"""Poison-record isolation: determines which record crashes a service process.

A crash does not show its cause. The process may have been restarted or run out of memory, or one of
its records may have crashed it. All records that it held come under *suspicion*, and suspects are
retried in isolation: while a process has a call with suspects, it has no other call, from any stage
or pipeline. The next crash then implicates exactly that call's records, and splitting them leads to
a single one.

A record is *poison* if its process has crashed twice while holding only that record, and has
responded to other calls since the record first came under suspicion. The second condition protects
the records of a broken service, since a process that crashes on any input proves nothing. Other
records are therefore tried first once a record has one such crash against it. Any response clears a
suspect.

One crash is counted once. It ends all calls that the process held when it was last known to be
alive. A later call that finds the connection dead never reached the service and does not count
against its records. The process is known to be alive again when its service comes back up or
responds.

Suspicion outlives the stage's instance. If a service stays down, the routers remove its instance.
The stage restarts when the service returns, and its records are redelivered from upstream. Without
`Suspects`, the count would restart too, and the poison record would crash the service forever.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from conveyor_sidecar.core.callbacks import Part
from conveyor_sidecar.core.effects import QuarantineRecord
from conveyor_sidecar.core.stage.call_pace import CallPace
from conveyor_sidecar.core.stage.quarantine import fingerprint
from conveyor_sidecar.core.stage.suspects import Suspicion
from conveyor_sidecar.core.table import InstanceKey

DEATHS_ALONE = 2
"""How many crashes with only this record in the process make it poison."""
PACES_MAX = 256
"""The number of closed instances whose learned call size is kept."""


def verdict(instance: InstanceKey, record: bytes, reason: str) -> QuarantineRecord:
    """Build the cluster-wide report of a poison record. `reason` is its last failure."""
    return QuarantineRecord(
        instance.pipeline,
        instance.stage,
        fingerprint(record),
        len(record),
        f"the service crashed {DEATHS_ALONE} times on this record: {reason}",
    )


@dataclass(slots=True)
class _Call:
    """A call in flight: the process lifetime in which it started, and whether it is alone."""

    life: int
    alone: bool


class Process:
    """The calls that one service process holds, and its crash history.

    Args:
        wake: Settles a part whose call was denied, so that it asks again.
    """

    def __init__(self, wake: Callable[[Part], None]) -> None:
        self._wake = wake
        self._answered = 0
        self._calls: dict[int, _Call] = {}
        self._life = 1
        self._dead = 0
        self._bereft: set[int] = set()
        self._trial = False
        self._may_hold_abandoned_call = False
        self._next: Part | None = None
        self._refused: dict[Part, None] = {}
        self._paces: dict[InstanceKey, CallPace] = {}

    def admits(self, part: Part, suspicious: bool) -> bool:
        """Return whether `part` may start a call now; if not, it is woken to ask again.

        A call with suspects needs exclusive use of the process. A part that waits for that goes
        next: no other call starts until it has made its call or called `stand_back`.
        """
        if self._next is None or self._next is part:
            waited, self._next = self._next is part, None
            if not self._trial and not (suspicious and self._calls):
                if waited:
                    # The part may start no call after all, if its suspect is gone or quarantined.
                    self._wake_refused()
                return True
            if suspicious:
                self._next = part
        self._refused[part] = None
        return False

    def take_pace(self, instance: InstanceKey) -> CallPace | None:
        """Return the call size that an instance had learned when it closed, as in a pause."""
        return self._paces.pop(instance, None)

    def keep_pace(self, instance: InstanceKey, pace: CallPace) -> None:
        """Keep a closed instance's learned call size."""
        self._paces[instance] = pace
        if len(self._paces) > PACES_MAX:
            del self._paces[next(iter(self._paces))]

    @property
    def free_for_all(self) -> bool:
        """Whether no part has exclusive use of the process or is waiting for it."""
        return not (self._trial or self._refused or self._next is not None)

    def stand_back(self, part: Part) -> None:
        """Note that `part` has no call to start at the moment."""
        self._refused.pop(part, None)
        if self._next is part:
            self._next = None
            self._wake_refused()

    def began(self, call_id: int, suspicious: bool) -> None:
        """Note that an admitted call has started."""
        alone = not self._calls and not self._may_hold_abandoned_call
        for call in self._calls.values():
            call.alone = False
        self._calls[call_id] = _Call(self._life, alone)
        self._trial = suspicious

    def doubts(self, known: Suspicion | None) -> bool:
        """Return whether a lone suspect may be innocent: no call has had a response since."""
        return known is not None and known.deaths_alone > 0 and self._answered <= known.answered

    @property
    def answers(self) -> int:
        """The number of calls that the process has responded to."""
        return self._answered

    def lives(self) -> None:
        """Note that the process is reachable again, so a further crash counts separately."""
        self._life += 1

    def answered(self, call_id: int) -> None:
        """Note a response, which shows that the process is alive."""
        self._answered += 1
        if self._began_dead(call_id):
            self.lives()
        self.ended(call_id)

    def died(self, call_id: int, known: Suspicion | None) -> Suspicion | None:
        """Note that the connection broke during a call, and return its records' suspicion."""
        if self._began_dead(call_id):
            self.ended(call_id)
            return known and replace(known, renewed=False)
        call = self._calls[call_id]
        if call_id not in self._bereft:
            self._dead = call.life
            self._bereft = {one for one, held in self._calls.items() if held.life <= call.life}
        alone = call.alone
        self._may_hold_abandoned_call = False
        self.ended(call_id)
        before = self._answered if known is None else known.answered
        deaths = alone + (0 if known is None else known.deaths_alone)
        return Suspicion(before, deaths, deaths >= DEATHS_ALONE and self._answered > before)

    def let_go(self, call_id: int) -> None:
        """Abandon a call. The process may hold its records until it dies."""
        self._may_hold_abandoned_call = True
        self.ended(call_id)

    def ended(self, call_id: int) -> None:
        """Note that a call has ended, whatever its outcome."""
        del self._calls[call_id]
        self._bereft.discard(call_id)
        if not self._calls:
            self._trial = False
            self._wake_refused()

    def _began_dead(self, call_id: int) -> bool:
        """Return whether a call started after a crash and before the process was back."""
        return self._calls[call_id].life <= self._dead and call_id not in self._bereft

    def _wake_refused(self) -> None:
        refused, self._refused = self._refused, {}
        for part in refused:
            self._wake(part)
