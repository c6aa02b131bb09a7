"""Node events with stable codes, for logs, alerts and operators.

Releases may reword a log line, but programs can rely on its code. Each event has a code, a name, a
severity and named fields. It is logged as one line, counted, and kept in a bounded history. The log
record carries the attributes `raft_event`, `raft_code` and `raft_fields`.

A code is never reused. Recording an event never blocks or fails. A slow listener misses events,
which it can detect by a gap in the sequence numbers. A test keeps the table in
`docs/operate-raft.md` in sync with this module.
"""

from __future__ import annotations

import asyncio
import enum
import logging
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass

_logger = logging.getLogger("conveyor_raft")

KEPT_MAX = 256
_INFO, _WARNING, _ERROR = logging.INFO, logging.WARNING, logging.ERROR


class RaftEvent(enum.Enum):
    """The kinds of event, each with a code, a severity and a message template."""

    NODE_STARTED = ("E1001", _INFO, "is listening on {address}")
    CLUSTER_JOINED = ("E1002", _INFO, "is a member of cluster {cluster}")
    NODE_STOPPED = ("E1003", _INFO, "was shut down")
    NODE_FAILED = ("E1004", _ERROR, "stopped because of an error: {reason}")
    ADDRESS_CHANGED = ("E1005", _WARNING, "changed its address from {known} to {now}")

    BECAME_LEADER = ("E2001", _INFO, "became leader in term {term}")
    FOLLOWS = ("E2002", _INFO, "is following node {leader} in term {term}")
    CAMPAIGNS = ("E2003", _INFO, "started an election in term {term}")
    LOST_LEADER = ("E2004", _WARNING, "has no leader in term {term}")
    TRANSFER_BEGAN = ("E2005", _INFO, "is transferring leadership to {to}")
    TRANSFER_ENDED = ("E2006", _INFO, "transferred leadership to node {leader}")
    TRANSFER_FAILED = ("E2007", _WARNING, "failed to transfer leadership: {reason}")

    MEMBERS_CHANGED = ("E3001", _INFO, "now has the membership {members}")
    PEER_CONNECTED = ("E3002", _INFO, "connected to node {peer}")
    PEER_LOST = ("E3003", _WARNING, "lost the connection to node {peer}")
    STANDING_CHANGED = ("E3004", _INFO, "is a {standing} in its latest configuration")
    REMOVED = ("E3005", _WARNING, "was removed from the cluster")

    SUSPECT = (
        "E4001",
        _ERROR,
        "may have lost acknowledged data and will not vote until it has caught up: {reason}",
    )
    TRUSTED = ("E4002", _INFO, "has caught up and can vote again")
    DISK_HINDERED = ("E4003", _ERROR, "cannot write: {reason}")
    DISK_FREED = ("E4004", _INFO, "can write again")

    SNAPSHOT_TAKEN = ("E5001", _INFO, "took a snapshot at index {index}")
    SNAPSHOT_FAILED = ("E5002", _ERROR, "failed to take a snapshot at index {index}: {reason}")
    SNAPSHOT_SENT = ("E5003", _INFO, "sent a snapshot to node {peer}")
    SNAPSHOT_NOT_SENT = ("E5004", _WARNING, "failed to send a snapshot to node {peer}: {reason}")
    SNAPSHOT_INSTALLED = ("E5005", _INFO, "installed the leader's snapshot at index {index}")

    BACKUP_TAKEN = ("E6001", _INFO, "wrote backup {backup} at index {index}")
    BACKUP_FAILED = ("E6002", _ERROR, "failed to write a backup: {reason}")
    BACKUP_UPLOADED = ("E6003", _INFO, "received backup {backup}")
    BACKUP_DELETED = ("E6004", _INFO, "deleted backup {backup}")
    RESTORE_BEGAN = ("E6005", _WARNING, "started restoring backup {backup}")
    RESTORE_FAILED = ("E6006", _ERROR, "failed to restore backup {backup}: {reason}")
    GENERATION_BEGAN = (
        "E6007",
        _WARNING,
        "entered generation {generation}: the state was replaced",
    )

    LOOP_STALLED = ("E7001", _WARNING, "had its event loop blocked for {late_ms} ms: {where}")
    CANNOT_KEEP_UP = ("E7002", _WARNING, "cannot keep up: {trouble}")
    KEEPS_UP = ("E7003", _INFO, "is no longer overloaded: {trouble}")
    APPLICATION_STALLED = (
        "E7004",
        _WARNING,
        "applied no entries for {late_ms} ms because its application was blocked: {where}",
    )

    @property
    def code(self) -> str:
        """The stable code, such as `E2001`."""
        return self.value[0]

    @property
    def level(self) -> int:
        """The severity, as a `logging` level."""
        return self.value[1]

    @property
    def template(self) -> str:
        """The message, which follows "node N" in the log and has its fields in braces."""
        return self.value[2]


@dataclass(frozen=True, slots=True)
class EventRecord:
    """One occurrence of an event. Sequence numbers restart at 1 when the node starts."""

    sequence: int
    event: RaftEvent
    timestamp_ms: int
    fields: Mapping[str, object]

    @property
    def message(self) -> str:
        """The message with its fields filled in."""
        return self.event.template.format_map(self.fields)


class EventLog:
    """The event history of one node."""

    def __init__(self, node_id: int) -> None:
        self._node_id = node_id
        self._kept: deque[EventRecord] = deque(maxlen=KEPT_MAX)
        self._sequence = 0
        self._waiting: set[asyncio.Future[None]] = set()
        self._closed = False
        self.counts: Counter[str] = Counter()
        """The number of occurrences of each code."""
        self.newest: dict[RaftEvent, EventRecord] = {}
        """The latest record of each kind of event."""

    def tell(self, event: RaftEvent, **fields: object) -> None:
        """Record and log an event. The fields are those of the event's template."""
        self._tell(event, time.time_ns() // 1_000_000, fields)

    def repeat(self, record: EventRecord) -> None:
        """Record an event from another process, keeping its timestamp."""
        self._tell(record.event, record.timestamp_ms, record.fields)

    def _tell(self, event: RaftEvent, timestamp_ms: int, fields: Mapping[str, object]) -> None:
        self._sequence += 1
        record = EventRecord(self._sequence, event, timestamp_ms, fields)
        self._kept.append(record)
        self.newest[event] = record
        self.counts[event.code] += 1
        extra = {"raft_event": event.name.lower(), "raft_code": event.code, "raft_fields": fields}
        if _logger.isEnabledFor(event.level):
            said = f"[{event.code}] node {self._node_id} {record.message}"
            _logger.log(event.level, "%s", said, extra=extra)
        self._rouse()

    def recent(self, since: int = 0) -> list[EventRecord]:
        """Return the retained events after a sequence number, oldest first."""
        return [record for record in self._kept if record.sequence > since]

    async def follow(self, since: int = 0) -> AsyncIterator[EventRecord]:
        """Yield the retained events after `since`, then new ones until the node stops.

        A slow consumer misses the oldest events and sees a gap in the sequence numbers.
        """
        while True:
            for record in self.recent(since):
                since = record.sequence
                yield record
            if self._closed and since >= self._sequence:
                return
            if since < self._sequence:
                continue
            wake = asyncio.get_running_loop().create_future()
            self._waiting.add(wake)
            try:
                await wake
            finally:
                self._waiting.discard(wake)

    def close(self) -> None:
        """End all `follow` iterators once they have yielded the remaining events."""
        self._closed = True
        self._rouse()

    def _rouse(self) -> None:
        for wake in self._waiting:
            if not wake.done():
                wake.set_result(None)
