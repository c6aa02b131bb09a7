"""The watchdog, which detects a lagging event loop and an overloaded inbox.

A node that shares its loop with slow code, or its CPU with other processes, may respond just in
time to stay leader while it slows the whole cluster. The watchdog reports the cause, transfers
leadership and delays the node's own elections until it recovers. `storage.writer` monitors the
disk.

Rules:

* A single late check is only reported (E7001, with the blocking line of code). The core verifies
  its leadership and lease against the clock at the start of its next turn.
* Several late checks within the recent window, or a long inbox, count as a `Trouble`. It ends after
  a whole window without the symptom. A troubled leader transfers leadership at a limited rate, so
  that two slow nodes do not pass it back and forth.
* A trouble suppresses elections for only a few election timeouts. If all nodes are slow, a slow
  leader is better than none.
* When the inbox is full, messages are dropped, which Raft tolerates, and callers get `Busy`.

`look` depends only on its arguments and earlier calls. Only `run` reads the clock.
"""

from __future__ import annotations

import asyncio
import enum
from collections import Counter, deque
from collections.abc import Sized

from conveyor_raft.config import RaftConfig
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.types import RaftRole
from conveyor_raft.errors import RaftError
from conveyor_raft.events import EventLog, RaftEvent
from conveyor_raft.observability.loop_stall_tracer import LoopStallTracer
from conveyor_raft.requests.pending_requests import PendingRequests
from conveyor_raft.requests.waiters import ResultFuture
from conveyor_raft.status import NodeHealth

_LOOKS = 10
_LATE_LOOKS = 3
_GRACE_ELECTION_TIMEOUTS = 10


class Trouble(enum.Enum):
    """A reason why a node cannot keep up."""

    LATE_LOOP = "the event loop is late"
    LONG_INBOX = "messages arrive faster than they are handled"
    SILENT_APPLICATION = "the application is silent, and nothing is applied"


class Watchdog:
    """Monitors one driver and its `inbox` of queued inputs."""

    def __init__(
        self,
        config: RaftConfig,
        core: RaftCore,
        pending_requests: PendingRequests,
        events: EventLog,
        inbox: Sized,
    ) -> None:
        self.strained = False
        """Whether the node should let other nodes start elections first."""
        self.counters: Counter[str] = Counter()
        self._core = core
        self._pending_requests = pending_requests
        self._events = events
        self._inbox = inbox
        self._witness = LoopStallTracer()
        self.reconfigure(config)
        self._late: deque[int] = deque(maxlen=_LOOKS)
        self._long: deque[bool] = deque(maxlen=_LOOKS)
        self._troubles: dict[Trouble, int] = {}
        self._handed_over_ms: int | None = None
        self._transfer: ResultFuture | None = None

    def reconfigure(self, config: RaftConfig) -> None:
        """Apply new thresholds."""
        self._inbox_max = config.inbox_messages_max
        self._late_max_ms = config.loop_lag_max_ms or config.election_timeout_min_ms
        self._interval_ms = config.heartbeat_interval_ms
        self._grace_ms = _GRACE_ELECTION_TIMEOUTS * config.election_timeout_max_ms
        self._witness.stall_seconds = self._late_max_ms / 1000

    @property
    def health(self) -> NodeHealth:
        """The results of the recent checks."""
        troubles = tuple(trouble.value for trouble in self._troubles)
        return NodeHealth(max(self._late, default=0), len(self._inbox), troubles)

    def statistics(self) -> dict[str, int]:
        """Return the counters and the highest recent lag."""
        return {"loop_lag_ms": max(self._late, default=0), **self.counters}

    async def run(self) -> None:
        """Check periodically until canceled."""
        loop = asyncio.get_running_loop()
        with self._witness:
            while True:
                interval = self._interval_ms / 1000
                due = loop.time() + interval
                await asyncio.sleep(interval)
                now = loop.time()
                self.look(int((now - due) * 1000), int(now * 1000), self._witness.beat())

    def look(self, late_ms: int, now_ms: int, where: str = "") -> None:
        """Evaluate one check, which ran `late_ms` later than scheduled."""
        self._late.append(late_ms)
        self._long.append(len(self._inbox) > self._inbox_max // 2)
        if late_ms > self._late_max_ms:
            self.counters["loop_stalls"] += 1
            self._events.tell(
                RaftEvent.LOOP_STALLED,
                late_ms=late_ms,
                where=where or "the blocking code was not observed",
            )
        late = [one > self._late_max_ms for one in self._late]
        self._judge(Trouble.LATE_LOOP, sum(late) >= _LATE_LOOKS, any(late), now_ms)
        self._judge(Trouble.LONG_INBOX, self._long[-1], any(self._long), now_ms)
        self.strained = any(
            now_ms - since_ms < self._grace_ms for since_ms in self._troubles.values()
        )
        if self._troubles:
            self._hand_over(now_ms)

    def judge_application(self, *, stalled: bool, now_ms: int) -> None:
        """Record whether an isolated node's application is stalled, for the next check."""
        self._judge(Trouble.SILENT_APPLICATION, stalled, stalled, now_ms)

    def _judge(self, trouble: Trouble, begins: bool, lasts: bool, now_ms: int) -> None:
        if trouble in self._troubles:
            if not lasts:
                del self._troubles[trouble]
                self._events.tell(RaftEvent.KEEPS_UP, trouble=trouble.value)
        elif begins:
            self._troubles[trouble] = now_ms
            self.counters["troubles"] += 1
            self._events.tell(RaftEvent.CANNOT_KEEP_UP, trouble=trouble.value)

    def _hand_over(self, now_ms: int) -> None:
        """Transfer leadership, if there is another voter."""
        recently = (
            self._handed_over_ms is not None and now_ms - self._handed_over_ms < self._grace_ms
        )
        if self._core.role is not RaftRole.LEADER or self._transfer is not None or recently:
            return
        if self._core.membership is None or len(self._core.membership.voters) < 2:
            return
        self._handed_over_ms = now_ms
        self.counters["troubled_handovers"] += 1
        self._transfer = self._pending_requests.transfer(None)
        self._transfer.add_done_callback(self._handed_over)

    def _handed_over(self, transfer: ResultFuture) -> None:
        """Report a failed transfer as an event, since no caller is waiting for it."""
        self._transfer = None
        if not transfer.cancelled() and isinstance(error := transfer.exception(), RaftError):
            self._events.tell(RaftEvent.TRANSFER_FAILED, reason=str(error))
