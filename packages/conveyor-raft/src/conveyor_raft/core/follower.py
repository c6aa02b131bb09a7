"""The follower role (Raft §5.3, §7).

Invariants:

* An acknowledgement gives the index up to which the log is verified to match the leader's, not the
  log's length. It is sent once those entries are durable.
* The commit index follows the leader's, but never passes the verified index.
* Entries are truncated only where they conflict with the leader's, never because a message is
  short. A delayed old message therefore changes nothing.
* Committed entries are in every later leader's log. A message that reaches back into them needs no
  consistency check, and is acknowledged with the commit index.
"""

from __future__ import annotations

from itertools import pairwise

from conveyor_raft.core.messages import (
    AppendConflict,
    AppendEntries,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
)
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import EntryKind, LogIndex, NodeId, RaftRole, Term
from conveyor_raft.errors import InvariantViolation


class Follower:
    """The current leader and the election deadline.

    Attributes:
        rearmed: The timer fired late because the process was paused, and was restarted once.
        forsaken: The election timeout has expired, but this node cannot start an election.
    """

    __slots__ = ("_proved", "_told", "deadline_ms", "forsaken", "leader_id", "rearmed")

    role = RaftRole.FOLLOWER

    def __init__(self, leader_id: NodeId | None, deadline_ms: int | None) -> None:
        """Follow a leader, or wait for one."""
        self.leader_id = leader_id
        self.deadline_ms = deadline_ms
        self.rearmed = False
        self.forsaken = False
        self._proved = self._told = LogIndex(0)

    def heard(self, replica: Replica) -> None:
        """Reset the election timer, after a leader's message or a granted vote."""
        self.deadline_ms = replica.draw_election_timeout()
        self.rearmed = self.forsaken = False

    def stop_following(self) -> None:
        """Forget the leader and stop the election timer."""
        self.leader_id = self.deadline_ms = None
        self.forsaken = True

    def on_deadline(self, replica: Replica) -> bool:
        """Return whether to start an election.

        A timer that fires much too late shows that this process was paused, not that the leader
        failed. The timer is then restarted once, so that queued messages are processed first. A
        node that may not campaign forgets its leader, and a busy node checks again soon.
        """
        if self.deadline_ms is None:
            return False
        late_ms = replica.now_ms - self.deadline_ms
        if not self.rearmed and late_ms > replica.options.election_timeout_min_ms // 2:
            self.deadline_ms = replica.draw_election_timeout()
            self.rearmed = True
            replica.counters["pauses"] += 1
            return False
        if not replica.may_campaign:
            self.stop_following()
            return False
        if replica.is_busy:
            self.stop_following()
            self.deadline_ms = replica.now_ms + replica.options.heartbeat_interval_ms
            replica.counters["campaigns_withheld"] += 1
            return False
        return True

    def on_message(
        self, replica: Replica, message: Message, body: AppendEntries | Heartbeat | InstallSnapshot
    ) -> None:
        """Handle a message from the leader."""
        if isinstance(body, AppendEntries):
            self.on_append(replica, message, body)
        elif isinstance(body, Heartbeat):
            self.on_heartbeat(replica, message, body)
        else:
            self.on_install(replica, message, body)
        self.heard(replica)

    def on_append(self, replica: Replica, message: Message, append: AppendEntries) -> None:
        """Append entries, if they pass the log consistency check."""
        if not _well_formed(append, message.term):
            replica.counters["malformed"] += 1
            return
        prev_index, prev_term = append.prev
        proved = append.frames[-1].last_index if append.frames else prev_index
        if prev_index < replica.commit_index:
            if proved <= replica.commit_index:
                replica.acknowledge(message.sender, append.session, replica.commit_index)
                return
        elif replica.log.term_at(prev_index) != prev_term:
            self._refuse(replica, message.sender, append)
            return
        before = replica.log.last_index
        self._take(replica, append)
        if replica.log.last_index > before and append.frames[-1].kind is EntryKind.COMMAND:
            replica.log_time.follow(append.frames[-1].timestamp_ms, replica.now_ms)
        self._proved = max(self._proved, proved)
        self.learn_commit(replica, append.commit)
        replica.acknowledge(message.sender, append.session, proved)

    def on_heartbeat(self, replica: Replica, message: Message, heartbeat: Heartbeat) -> None:
        """Update the commit index and reply.

        The leader may still credit a suspect node with entries that it has lost. A suspect node
        therefore commits only entries that were verified since its restart.
        """
        if replica.is_suspect:
            self.learn_commit(replica, heartbeat.commit)
        elif heartbeat.commit > replica.commit_index:
            replica.commit_to(heartbeat.commit)
        replica.reveal_term(message.sender, HeartbeatReply(heartbeat.session, heartbeat.beat))

    def learn_commit(self, replica: Replica, index: LogIndex) -> None:
        """Advance the commit index towards the leader's, up to the verified index."""
        self._told = max(self._told, index)
        commit = min(self._told, self._proved)
        if commit > replica.commit_index:
            replica.commit_to(commit)

    def on_install(self, replica: Replica, message: Message, install: InstallSnapshot) -> None:
        """Accept a snapshot that is ahead of the commit index.

        If the log already contains the snapshot's last entry, the snapshot only advances the commit
        index. Otherwise it replaces the whole log.
        """
        meta = install.meta
        if meta.index > replica.commit_index:
            if replica.log.contains(meta.last_id):
                replica.commit_to(meta.index)
            else:
                replica.install(meta)
        replica.acknowledge(message.sender, install.session, replica.commit_index)

    @staticmethod
    def _take(replica: Replica, append: AppendEntries) -> None:
        for frame in append.frames:
            log = replica.log
            if frame.first_index == log.last_index + 1:
                replica.append(frame)
                continue
            if frame.last_index <= replica.commit_index:
                continue
            first = max(frame.first_index, LogIndex(replica.commit_index + 1))
            rest = frame.slice(first, frame.last_index)
            missing = log.first_missing(rest)
            if missing > frame.last_index:
                continue
            if missing <= log.last_index:
                replica.truncate_from(missing)
            replica.append(rest.slice(missing, frame.last_index))

    @staticmethod
    def _refuse(replica: Replica, leader: NodeId, append: AppendEntries) -> None:
        log = replica.log
        index = append.prev.index
        conflict_term = log.term_at(index)
        if index == replica.commit_index:
            raise InvariantViolation(
                f"a leader of term {replica.term} has term {append.prev.term} at index {index},"
                f" where term {conflict_term} is committed"
            )
        if conflict_term is None:
            conflict_term, conflict_index = Term(0), LogIndex(log.last_index + 1)
        else:
            first = log.first_of_term_at(index)
            conflict_index = max(first, LogIndex(replica.commit_index + 1))
        replica.counters["conflicts"] += 1
        conflict = AppendConflict(append.session, index, conflict_term, conflict_index)
        replica.reveal_term(leader, conflict)


def _well_formed(append: AppendEntries, leader_term: Term) -> bool:
    """Return whether the frames are contiguous after `prev`, with non-decreasing terms."""
    if not append.frames:
        return True
    first = append.frames[0]
    return (
        first.first_index == append.prev.index + 1
        and first.term >= append.prev.term
        and append.frames[-1].term <= leader_term
        and all(
            frame.first_index == before.last_index + 1 and frame.term >= before.term
            for before, frame in pairwise(append.frames)
        )
    )
