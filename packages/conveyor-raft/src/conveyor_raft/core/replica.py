"""The state that a node has in every role: term, vote, log, commit index and outbox.

The role objects (`follower`, `candidate`, `leader`) hold only role-specific state and operate on
their node's `Replica`. Every change to the hard state or the log goes through here, so memory and
the pending write cannot diverge.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.loading import LoadedState, retained_log
from conveyor_raft.core.log import RaftLog
from conveyor_raft.core.log_time import LogTime
from conveyor_raft.core.membership import Membership, MembershipHistory
from conveyor_raft.core.messages import AppendAck, Body, Message, SnapshotMeta, TermNotice
from conveyor_raft.core.options import CoreOptions
from conveyor_raft.core.pending_writes import PendingWrites
from conveyor_raft.core.types import (
    EntryKind,
    HardState,
    Identity,
    Incarnation,
    LogId,
    LogIndex,
    Member,
    NodeId,
    RandomSource,
    Term,
)
from conveyor_raft.errors import InvariantViolation

PROMISES_MAX = 1_024
"""The maximum number of messages that wait for a write."""


class Need(NamedTuple):
    """A follower's need for the log entries after `after`.

    `restores` means that the follower was sent a snapshot that ends there. The retained entries are
    then limited only by size, not by number.
    """

    after: LogIndex
    restores: bool


class Replica:
    """The state that outlives role changes. `now_ms` is the time of the current batch."""

    __slots__ = (
        "_install_write",
        "_promised",
        "applied_index",
        "commit_index",
        "configurations",
        "counters",
        "departing",
        "failed",
        "has_belonged",
        "heard_ms",
        "identity",
        "installing",
        "is_suspect",
        "ledger",
        "log",
        "log_time",
        "messages",
        "messages_after",
        "notified_nonmembers",
        "now_ms",
        "options",
        "outside_through",
        "random",
        "snapshot",
        "sticky_leader",
        "sticky_leader_life",
        "sticky_until_ms",
        "strained",
        "term",
        "voted_for",
    )

    def __init__(
        self,
        identity: Identity,
        options: CoreOptions,
        random: RandomSource,
        loaded: LoadedState,
        now_ms: int,
    ) -> None:
        """Resume from the stored state."""
        self.identity = identity
        self.options = options
        self.random = random
        self.now_ms = now_ms
        self.term, self.voted_for = loaded.hard_state
        self.is_suspect = loaded.suspect
        self.snapshot = loaded.snapshot
        self.log: RaftLog = retained_log(loaded)
        self.log_time = LogTime()
        self.ledger = PendingWrites(self.log.last_index)
        self.configurations = MembershipHistory()
        self.has_belonged = False
        self.outside_through: LogId | None = None  # The log end in the latest `NotMember`.
        self.notified_nonmembers: dict[
            NodeId, tuple[Member, int]
        ] = {}  # Notified non-members, and until when to stay connected.
        if self.snapshot is not None:
            self._put_into_force(self.snapshot.index, self.snapshot.membership)
        start = LogIndex(0) if self.snapshot is None else self.snapshot.index
        if self.log.last_index > start:
            for frame in self.log.frames(LogIndex(start + 1), self.log.last_index):
                self._activate(frame)
        self.commit_index = self.applied_index = start
        self.heard_ms: int | None = None
        self.sticky_leader: NodeId | None = None
        self.sticky_leader_life = Incarnation(b"")
        self.sticky_until_ms = now_ms
        if options.lease_reads:  # A lease from before the restart may still be running.
            self.sticky_until_ms += options.election_timeout_min_ms
        self.departing: dict[NodeId, Member] = {}  # Removed, but still replicated to.
        self.installing: SnapshotMeta | None = None
        self._install_write: int | None = None
        self.messages: list[Message] = []
        self.messages_after: list[tuple[int, Message]] = []
        self._promised: deque[int] = deque()  # The writes that held-back messages wait for.
        self.counters: Counter[str] = Counter()
        self.failed = False  # A write failed, so the storage's contents are unknown.
        self.strained = False  # The driver is currently too slow to lead well.

    @property
    def membership(self) -> Membership | None:
        """The active configuration."""
        return self.configurations.active

    @property
    def is_voter(self) -> bool:
        """Whether this node is a voter."""
        return self.identity.node_id in self.voters

    @property
    def may_campaign(self) -> bool:
        """Whether this node may request votes.

        A voter whose own removal is appended but not known to be committed may still campaign,
        because the others may be unable to elect a leader without its log (Ongaro 2014, §4.2.2).
        """
        own = self.identity.node_id
        return any(own in membership.electors for membership in self.possible_configurations())

    def possible_configurations(self) -> Iterator[Membership]:
        """Yield the configurations that are or may become committed, newest first.

        Configurations older than a committed one are excluded, whether the local log or a
        `NotMember` notice shows that.
        """
        told = self.outside_through
        for index, membership in reversed(self.configurations.entries):
            if told is not None and not membership.version.is_newer(told):
                return
            yield membership
            if index <= self.commit_index:
                return

    @property
    def voters(self) -> Sequence[NodeId]:
        """The voters of both halves, ordered by ID. Empty on an empty node."""
        membership = self.configurations.active
        return () if membership is None else membership.electors

    @property
    def halves(self) -> Sequence[Sequence[NodeId]]:
        """The groups of voters that each need a majority: one, or two if joint."""
        membership = self.configurations.active
        return () if membership is None else membership.halves

    @property
    def peers(self) -> Sequence[NodeId]:
        """The other members, including learners, ordered by ID."""
        membership = self.configurations.active
        if membership is None:
            return ()
        own = self.identity.node_id
        return [member.node_id for member in membership.members if member.node_id != own]

    @property
    def is_busy(self) -> bool:
        """Whether this node is currently unfit to lead.

        That is the case if the driver is strained, the node is suspect, entries are still being
        written, a snapshot is being installed, or the apply backlog is so large that it would
        reject all proposals as leader.
        """
        return (
            self.strained
            or self.is_suspect
            or self.installing is not None
            or self.ledger.durable_index < self.log.last_index
            or self.commit_index - self.applied_index >= self.options.max_uncommitted_entries
        )

    def heard_leader(self, leader_id: NodeId, life: Incarnation) -> None:
        """Stick to this leader for the minimum election timeout.

        Stickiness outlasts changes of role and term, because the leader that relies on it does not
        learn of those. While it lasts, replies are addressed to the incarnation that was heard,
        even if the local membership has another.
        """
        self.heard_ms = self.now_ms
        self.sticky_leader, self.sticky_leader_life = leader_id, life
        self.sticky_until_ms = self.now_ms + self.options.election_timeout_min_ms

    def sticks_to_leader_against(self, node_id: NodeId) -> bool:
        """Return whether recent contact with a leader forbids voting for `node_id`."""
        return self.now_ms < self.sticky_until_ms and node_id != self.sticky_leader

    def adopt(self, term: Term, voted_for: NodeId | None) -> None:
        """Set the term and the vote, which become durable in one write."""
        if term < self.term or (term == self.term and self.voted_for not in {None, voted_for}):
            raise InvariantViolation(
                f"term {term} with vote {voted_for} must not replace term {self.term} with vote"
                f" {self.voted_for}"
            )
        if (term, voted_for) != (self.term, self.voted_for):
            self.term, self.voted_for = term, voted_for
            self.ledger.set_hard_state(HardState(term, voted_for))

    def append(self, frame: Frame) -> None:
        """Add a frame to the log, and to the pending write."""
        self.log.append(frame)
        self.ledger.append(frame)
        self._activate(frame)

    def truncate_from(self, index: LogIndex) -> None:
        """Truncate entries that conflict with the leader's. They must not be committed."""
        if index <= self.commit_index:
            raise InvariantViolation(
                f"a leader of term {self.term} replaces entry {index}, but entries up to "
                f"{self.commit_index} are committed"
            )
        self.log.truncate_from(index)
        self.ledger.truncate_from(index)
        self.configurations.truncate_from(index)
        self.counters["truncations"] += 1

    def install(self, meta: SnapshotMeta) -> None:
        """Replace the whole log with a snapshot."""
        self.ledger.install(meta)
        self.log = RaftLog(meta.last_id)
        self.configurations.replace(meta.index, meta.membership)
        self.has_belonged |= meta.membership.names(self.identity)
        self.snapshot = self.installing = meta
        self._install_write = self.ledger.barrier()
        self.commit_index = meta.index
        self.counters["snapshots_installed"] += 1

    def next_install(self) -> SnapshotMeta | None:
        """Return the accepted snapshot once, after it has become durable."""
        if self._install_write is None or not self.ledger.is_durable(self._install_write):
            return None
        self._install_write = None
        return self.installing

    def installed(self, meta: SnapshotMeta) -> None:
        """Record that the state machine was restored from an accepted snapshot."""
        self.applied_index = meta.index
        if self.installing == meta:
            self.installing = None

    @property
    def snapshot_due(self) -> bool:
        """Whether enough has been applied since the last snapshot to take another."""
        start = LogIndex(0) if self.snapshot is None else self.snapshot.index
        entries = self.applied_index - start
        return entries > 0 and (
            entries >= self.options.snapshot_interval_entries or self.snapshot_overdue
        )

    @property
    def snapshot_overdue(self) -> bool:
        """Whether the bytes applied since the last snapshot require one without delay."""
        if self.log.size < self.options.snapshot_interval_bytes:
            return False
        start = LogIndex(0) if self.snapshot is None else self.snapshot.index
        applied_bytes = self.log.bytes_after(start) - self.log.bytes_after(self.applied_index)
        return applied_bytes >= self.options.snapshot_interval_bytes

    def adopt_snapshot(self, meta: SnapshotMeta, needs: Sequence[Need]) -> LogIndex | None:
        """Adopt a new snapshot, compact the log, and return the new base index if it moved.

        More than the trailing entries are kept if a follower needs them within the limits.
        """
        self.snapshot = meta
        self.configurations.compact(meta.index)
        return self.trim_log(self.options.snapshot_trailing_entries, needs)

    def trim_log(self, trail_entries: int, needs: Sequence[Need]) -> LogIndex | None:
        """Compact the log up to the trailing entries, and return the new base if it moved."""
        if self.snapshot is None:
            return None
        end, options = self.snapshot.index, self.options
        before = self.log.base.index
        trail_from = LogIndex(end - trail_entries)
        spared = [need.after for need in needs if self._can_spare(need, end)]
        if spared:
            self.log.compact(min(trail_from, *spared))
        else:
            self.log.compact(trail_from)
            trail = self.log.bytes_after(self.log.base.index) - self.log.bytes_after(end)
            if trail > options.snapshot_trailing_bytes:
                self.log.compact(end)
        return self.log.base.index if self.log.base.index > before else None

    def _can_spare(self, need: Need, end: LogIndex) -> bool:
        log, options, after = self.log, self.options, need.after
        return (
            log.base.index <= after < end
            and (need.restores or end - after <= options.snapshot_spared_entries)
            and log.bytes_after(after) - log.bytes_after(end) <= options.snapshot_spared_bytes
        )

    def commit_to(self, index: LogIndex) -> None:
        """Advance the commit index."""
        if not self.commit_index <= index <= self.log.last_index:
            raise InvariantViolation(
                f"commit index {index} does not follow {self.commit_index} in a log that is"
                f" {self.log}"
            )
        self.commit_index = index

    def send(self, to: NodeId, body: Body) -> None:
        """Queue a message to be sent immediately."""
        self.messages.append(self.envelope(to, body))

    def send_after(self, write_id: int, to: NodeId, body: Body) -> None:
        """Queue a message to be sent once a write is durable, or immediately if the ID is 0.

        If the disk stalls, at most `PROMISES_MAX` messages accumulate. The rest are dropped, which
        Raft tolerates.
        """
        if not write_id:
            self.send(to, body)
            return
        promised = self._promised
        while promised and self.ledger.is_durable(promised[0]):
            promised.popleft()
        if len(promised) >= PROMISES_MAX:
            self.counters["promises_dropped"] += 1
            return
        promised.append(write_id)
        self.messages_after.append((write_id, self.envelope(to, body)))

    def promise(self, to: NodeId, body: Body) -> None:
        """Queue a message to be sent once all current state is durable."""
        self.send_after(self.ledger.barrier(), to, body)

    def acknowledge(self, to: NodeId, session: int, match: LogIndex) -> None:
        """Queue an acknowledgement that this log matches the leader's up to `match`.

        Acknowledgements in the same batch are merged into the highest.
        """
        write_id = self.ledger.barrier()
        if write_id and self.messages_after:
            waits_for, last = self.messages_after[-1]
            body = last.body
            if (
                isinstance(body, AppendAck)
                and (waits_for, last.to, last.term) == (write_id, to, self.term)
                and body.session == session
            ):
                self.messages_after.pop()
                self._promised.pop()
                match = max(match, body.match)
        self.send_after(write_id, to, AppendAck(session, match))

    def reveal_term(self, to: NodeId, body: Body) -> None:
        """Queue a message that needs only its term to be durable."""
        self.send_after(self.ledger.term_barrier(), to, body)

    def draw_election_timeout(self) -> int:
        """Return a random election deadline, including the priority delay."""
        return self.election_deadline() + self.options.priority_delay_ms

    def election_deadline(self) -> int:
        """Return a random deadline within the election timeout range."""
        options = self.options
        return self.now_ms + self.random.randint(
            options.election_timeout_min_ms, options.election_timeout_max_ms
        )

    def timestamp_ms(self, wall_ms: int = 0) -> int:
        """Return a timestamp for a new entry, never before the last one. See `LogTime`."""
        last = self.log.last_timestamp_ms
        if last is None:
            last = self.snapshot.timestamp_ms if self.snapshot is not None else 0
        return self.log_time.stamp(last, self.now_ms, wall_ms)

    def envelope(self, to: NodeId, body: Body) -> Message:
        """Wrap a body in an envelope of this term. A `TermNotice` is for any incarnation."""
        life = Incarnation(b"") if isinstance(body, TermNotice) else self._life_of(to)
        return Message(*self.identity, to, self.term, body, life)

    def _life_of(self, node_id: NodeId) -> Incarnation:
        """Return the incarnation to address for a node, or empty for any."""
        if node_id == self.sticky_leader and self.now_ms < self.sticky_until_ms:
            return self.sticky_leader_life
        membership = self.configurations.active
        member = (membership and membership.get(node_id)) or self.departing.get(node_id)
        return Incarnation(b"") if member is None else member.incarnation

    def _activate(self, frame: Frame) -> None:
        if frame.kind is EntryKind.CONFIG:
            for entry in frame.entries():
                self._put_into_force(entry.index, Membership.decode(entry.payload))

    def _put_into_force(self, index: LogIndex, membership: Membership) -> None:
        self.configurations.append(index, membership)
        self.has_belonged |= membership.names(self.identity)
