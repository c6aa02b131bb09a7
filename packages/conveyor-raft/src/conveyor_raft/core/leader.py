"""The leader role (Raft §5.3, §5.4.2).

Invariants:

* The leader starts its term with a no-op entry, because only entries of the current term are
  committed by counting replicas. Older entries are committed with them (Figure 8 of the paper).
* Its own copy of an entry counts only once it is durable.
* A heartbeat's commit index never exceeds the recipient's match index.
* The leader never deletes entries from its log.
* It steps down if it cannot reach a majority, which may have elected another leader.
* A configuration takes effect when it is appended. A leader that is not in it keeps leading,
  without counting itself, until it is committed, and announces the commit before it steps down.
* Entries are sent to followers in parallel with the local write. Frames are forwarded unchanged.
"""

from __future__ import annotations

from collections.abc import Sequence

from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.contact import Contact
from conveyor_raft.core.frames import FRAME_OVERHEAD_BYTES, LENGTH_BYTES, Frame
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import (
    AppendAck,
    AppendConflict,
    AppendEntries,
    FollowerAnswer,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
)
from conveyor_raft.core.output import SnapshotSend
from conveyor_raft.core.progress import Probe, Progress, Replicate, Snapshot
from conveyor_raft.core.quorum import quorum_index
from conveyor_raft.core.reads import ReadRounds, Reads
from conveyor_raft.core.reconfiguration import Reconfiguration, active_membership
from conveyor_raft.core.replica import Need, Replica
from conveyor_raft.core.types import EntryKind, LogId, LogIndex, NodeId, RaftRole, RefusedReason
from conveyor_raft.errors import InvariantViolation

_FAREWELL_ELECTIONS = 2
"""The number of election timeouts for which a removed member is still replicated to."""


class Leader:
    """The progress of each follower and the next heartbeat deadline.

    `departing` has the removed members that do not know of their removal yet, each with the time at
    which to stop trying.
    """

    __slots__ = (
        "_first_index",
        "_restarted",
        "_sessions",
        "_settled",
        "contact",
        "deadline_ms",
        "departing",
        "is_stepping_down",
        "leader_id",
        "progress",
        "reads",
        "reconfiguration",
        "snapshots",
    )

    role = RaftRole.LEADER

    def __init__(self, replica: Replica) -> None:
        """Append the term's no-op entry and start probing the followers."""
        self.leader_id = replica.identity.node_id
        self._first_index = LogIndex(replica.log.last_index + 1)
        self.progress: dict[NodeId, Progress] = {}
        self.departing: dict[NodeId, int | None] = {}
        self.is_stepping_down = False
        replica.departing = {}
        self._sessions = 0
        self._settled: Membership | None = None
        self._restarted: dict[NodeId, int] = {}
        self._meet(replica)
        self.reconfiguration = Reconfiguration()
        self.contact = Contact(replica)
        self.reads = ReadRounds()
        self.snapshots: list[SnapshotSend] = []
        self.deadline_ms = replica.now_ms + replica.options.heartbeat_interval_ms
        self._append(replica, EntryKind.NOOP, [b""], replica.timestamp_ms())
        replica.counters["elections_won"] += 1

    def has_room(self, replica: Replica, entries: int, size: int) -> bool:
        """Return whether a proposal fits the in-flight limits. With none in flight, any does."""
        log, applied, options = replica.log, replica.applied_index, replica.options
        waiting = log.last_index - applied
        return waiting == 0 or (
            waiting + entries <= options.max_uncommitted_entries
            and log.bytes_after(applied) + size <= options.max_uncommitted_bytes
        )

    def propose(self, replica: Replica, payloads: Sequence[bytes], wall_ms: int) -> None:
        """Append commands with one timestamp, in as few frames as the batch limit allows."""
        timestamp_ms = replica.timestamp_ms(wall_ms)
        limit = replica.options.max_batch_bytes
        whole = FRAME_OVERHEAD_BYTES + len(payloads) * LENGTH_BYTES + sum(map(len, payloads))
        if whole <= limit:
            self._append(replica, EntryKind.COMMAND, payloads, timestamp_ms)
            return
        batch: list[bytes] = []
        size = FRAME_OVERHEAD_BYTES
        for payload in payloads:
            added = len(payload) + LENGTH_BYTES
            if batch and size + added > limit:
                self._append(replica, EntryKind.COMMAND, batch, timestamp_ms)
                batch, size = [], FRAME_OVERHEAD_BYTES
            batch.append(payload)
            size += added
        self._append(replica, EntryKind.COMMAND, batch, timestamp_ms)

    def change_membership(
        self, replica: Replica, change: MembershipChange, token: int
    ) -> RefusedReason | None:
        """Start a membership change, or return why it cannot start now.

        Raises:
            InvalidChange: The change is not valid for the current membership.
        """
        refusal = self.reconfiguration.refusal(replica, change, self._first_index)
        if refusal is None:
            self.reconfiguration.begin(change, token)
            self.reconfigure(replica)
        return refusal

    def reconfigure(self, replica: Replica) -> None:
        """Append the next configuration of the current change, if one is due."""
        membership = self.reconfiguration.next(replica, self.progress, self._first_index)
        if membership is None:
            return
        before = active_membership(replica)
        self.contact.void_lease()
        self._append(replica, EntryKind.CONFIG, [membership.encode()], replica.timestamp_ms())
        replica.counters["configurations"] += 1
        for member in before.members:
            after = membership.get(member.node_id)
            if member.node_id != self.leader_id and after is None:
                self.departing[member.node_id] = None
                replica.departing[member.node_id] = member
        self._meet(replica)
        self.count_copies(replica)

    def config_is_stable(self, replica: Replica) -> bool:
        """Return whether `reconfigure` has nothing to do and this node is a voter.

        The membership rarely changes, so the result of checking it is cached.
        """
        membership = active_membership(replica)
        if not self.reconfiguration.is_idle:
            return False
        if membership is not self._settled:
            if membership.joint or not replica.is_voter:
                return False
            self._settled = membership
        return True

    def is_done(self, replica: Replica) -> bool:
        """Return whether a configuration in which this node has no vote is committed."""
        since = replica.configurations.active_since
        return not replica.is_voter and since <= replica.commit_index

    def on_deadline(self, replica: Replica) -> bool:
        """Send heartbeats, or return False if the leader must step down."""
        if replica.options.check_quorum and not self.contact.in_reach(replica):
            replica.counters["quorums_lost"] += 1
            return False
        self.deadline_ms = replica.now_ms + replica.options.heartbeat_interval_ms
        if replica.options.check_quorum:
            self.deadline_ms = min(self.deadline_ms, self.contact.reach_until_ms(replica) + 1)
        self.say_commit(replica)
        self._part(replica)
        return True

    def say_commit(self, replica: Replica) -> None:
        """Send a heartbeat to every follower."""
        beat = self.contact.next_beat(replica)
        for peer, progress in self.progress.items():
            commit = min(progress.match, replica.commit_index)
            replica.send(peer, Heartbeat(progress.session, commit, beat))

    def restart_stream(self, replica: Replica, peer: NodeId, batch: int) -> None:
        """Reset a peer's progress, once for each of its requests to do so."""
        if self._restarted.get(peer) == batch:
            return
        self._restarted[peer] = batch
        self._restart(replica, peer)

    def has_nothing_to_send(self, replica: Replica) -> bool:
        """Return whether `replicate` would send nothing and no membership change is active."""
        if not self.reconfiguration.is_idle or self.departing:
            return False
        last = replica.log.last_index
        for progress in self.progress.values():
            state = progress.state
            if isinstance(state, Replicate):
                if progress.next <= last and not state.full(replica.options):
                    return False
            elif isinstance(state, Probe) and not state.waiting:
                return False
        return True

    def is_settled(self, replica: Replica) -> bool:
        """Return whether an entry of this term is committed, so the commit index is current."""
        return replica.commit_index >= self._first_index

    def confirm_reads(self, replica: Replica, reads: Reads) -> None:
        """Release the reads that a heartbeat round has confirmed, and start the next round.

        A sole voter is its own quorum, so its round completes as soon as it starts.
        """
        if self.reads.idle:
            return
        for _ in range(2):
            confirmed = self.reads.end(replica, self.contact)
            if confirmed is not None:
                reads.let_pass(*confirmed)
            if self.reads.is_due() and self.is_settled(replica):
                self.say_commit(replica)
                self.reads.begin(self.contact.beat, replica.commit_index)

    def on_answer(self, replica: Replica, message: Message, body: FollowerAnswer) -> None:
        """Handle a follower's reply."""
        if isinstance(body, AppendAck):
            self.on_ack(replica, message, body)
        elif isinstance(body, AppendConflict):
            self.on_conflict(replica, message, body)
        else:
            self.on_heartbeat_reply(replica, message, body)

    def on_ack(self, replica: Replica, message: Message, ack: AppendAck) -> None:
        """Update a follower's match index, and commit what a quorum now has."""
        progress = self._progress_of(replica, message, ack.session)
        if progress is None:
            return
        if ack.match > replica.log.last_index:
            replica.counters["malformed"] += 1
            return
        news = progress.acknowledge(ack.match)
        progress.check(replica.log.last_index)
        if news:
            self.count_copies(replica)

    def on_conflict(self, replica: Replica, message: Message, conflict: AppendConflict) -> None:
        """Move a follower's next index back after a failed consistency check."""
        progress = self._progress_of(replica, message, conflict.session)
        if progress is None:
            return
        if not progress.backtrack(conflict, replica.log.last_of_term(conflict.conflict_term)):
            replica.counters["stale"] += 1
        progress.check(replica.log.last_index)

    def on_heartbeat_reply(self, replica: Replica, message: Message, reply: HeartbeatReply) -> None:
        """Resume replication to a follower that has replied to a heartbeat.

        If entries are unacknowledged and nothing was sent for a whole heartbeat interval, the
        leader sends an empty `AppendEntries`. A lost message then shows up as a conflict. The
        interval keeps the many heartbeats for reads from causing such messages.
        """
        progress = self._progress_of(replica, message, reply.session)
        if progress is None:
            return
        self.contact.answered(replica, message.sender, reply.beat)
        state = progress.state
        if isinstance(state, Probe):
            state.waiting = False
        elif (
            progress.match < progress.next - 1
            and isinstance(state, Replicate)
            and replica.now_ms - state.sent_ms >= replica.options.heartbeat_interval_ms
        ):
            state.sent_ms = replica.now_ms
            self._send(replica, message.sender, progress, [])

    def on_snapshot_sent(
        self, replica: Replica, peer: NodeId, session: int, *, delivered: bool
    ) -> None:
        """Resume probing after a snapshot: from its end, or from the match index on failure."""
        progress = self.progress.get(peer)
        if progress is None or progress.session != session:
            return
        state = progress.state
        progress.held_until_ms = (
            replica.now_ms + replica.options.snapshot_hold_ms if delivered else replica.now_ms
        )
        if isinstance(state, Snapshot):
            behind = LogIndex(state.index + 1) if delivered else LogIndex(progress.match + 1)
            progress.search(behind, waiting=True)

    def on_peer(self, peer: NodeId, *, up: bool) -> None:
        """Probe again after a lost connection, and do so at once on a new connection."""
        progress = self.progress.get(peer)
        if progress is None:
            return
        if isinstance(progress.state, Replicate) and not up:
            progress.search(LogIndex(progress.match + 1), waiting=True)
        elif isinstance(progress.state, Probe) and up:
            progress.state.waiting = False

    def needs(self, replica: Replica) -> list[Need]:
        """Return the log positions needed by live followers and by snapshot recipients.

        A follower may be silent while it restores a snapshot. If the entries after the snapshot
        were compacted meanwhile, it would need another snapshot, and might never catch up.
        """
        needs = []
        for peer, progress in self.progress.items():
            if replica.now_ms < progress.held_until_ms:
                needs.append(Need(max(progress.match, progress.held_index), restores=True))
            elif self.contact.is_alive(replica, peer) and not isinstance(progress.state, Snapshot):
                needs.append(Need(progress.match, restores=False))
        return needs

    def count_copies(self, replica: Replica) -> None:
        """Commit what a majority has stored, if that includes an entry of this term."""
        own, progress, durable = self.leader_id, self.progress, replica.ledger.durable_index
        stored = min(
            [
                quorum_index([durable if voter == own else progress[voter].match for voter in half])
                for half in replica.halves
            ]
        )
        if stored >= self._first_index and stored > replica.commit_index:
            replica.commit_to(stored)

    def replicate(self, replica: Replica) -> None:
        """Send each follower as much as its replication state allows."""
        last = replica.log.last_index
        for peer, progress in self.progress.items():
            state = progress.state
            if isinstance(state, Probe):
                if not state.waiting:
                    state.waiting = True
                    self._send_next(replica, peer, progress)
            elif isinstance(state, Replicate):
                while progress.next <= last and not state.full(replica.options):
                    if not self._send_next(replica, peer, progress):
                        break

    def _send_next(self, replica: Replica, peer: NodeId, progress: Progress) -> bool:
        """Send the next entries and return True, or send a snapshot if they were compacted."""
        log = replica.log
        frames: list[Frame] = []
        if progress.next > log.base.index:
            frames = log.frames(progress.next, log.last_index, replica.options.max_batch_bytes)
        if not self._send(replica, peer, progress, frames):
            return False
        if frames and isinstance(progress.state, Replicate):
            progress.next = LogIndex(frames[-1].last_index + 1)
            size = sum([frame.size for frame in frames])
            progress.state.add(frames[-1].last_index, size, replica.now_ms)
        return True

    def _send(
        self, replica: Replica, peer: NodeId, progress: Progress, frames: Sequence[Frame]
    ) -> bool:
        prev_index = LogIndex(progress.next - 1)
        prev_term = replica.log.term_at(prev_index)
        if prev_term is None:
            self._send_snapshot(replica, peer, progress)
            return False
        append = AppendEntries(
            progress.session, LogId(prev_index, prev_term), replica.commit_index, tuple(frames)
        )
        replica.send(peer, append)
        return True

    def _send_snapshot(self, replica: Replica, peer: NodeId, progress: Progress) -> None:
        meta = replica.snapshot
        if meta is None:
            raise InvariantViolation(
                f"the log begins at {replica.log.first_index}, but there is no snapshot"
            )
        progress.state = Snapshot(meta.index)
        progress.held_index = meta.index
        progress.held_until_ms = replica.now_ms + replica.options.snapshot_hold_ms
        message = replica.envelope(peer, InstallSnapshot(progress.session, meta))
        self.snapshots.append(SnapshotSend(peer, meta, progress.session, message))
        replica.counters["snapshots_sent"] += 1

    def _progress_of(self, replica: Replica, message: Message, session: int) -> Progress | None:
        progress = self.progress.get(message.sender)
        if progress is None or progress.session != session:
            replica.counters["stale"] += 1
            return None
        if progress.incarnation not in {b"", message.incarnation}:  # The peer lost its disk.
            self._restart(replica, message.sender)
            return None
        progress.incarnation = message.incarnation
        progress.answers += 1
        self.contact.heard(message.sender, replica.now_ms)
        return progress

    def _restart(self, replica: Replica, peer: NodeId) -> None:
        self._sessions += 1
        self.progress[peer] = Progress(self._sessions, LogIndex(replica.log.last_index + 1))
        replica.counters["streams_restarted"] += 1

    def _meet(self, replica: Replica) -> None:
        """Start replicating to new members, each in a new session."""
        for peer in replica.peers:
            if peer in self.progress and peer not in self.departing:
                continue
            self.departing.pop(peer, None)
            replica.departing.pop(peer, None)
            self._sessions += 1
            self.progress[peer] = Progress(self._sessions, self._first_index)

    def _part(self, replica: Replica) -> None:
        """Stop replicating to removed members that have their removal or have timed out."""
        commit = replica.commit_index
        since = replica.configurations.active_since
        for peer, give_up_ms in list(self.departing.items()):
            if since > commit:
                continue
            if give_up_ms is None:
                timeout_ms = replica.options.election_timeout_max_ms * _FAREWELL_ELECTIONS
                self.departing[peer] = replica.now_ms + timeout_ms
            elif self.progress[peer].match >= since or replica.now_ms >= give_up_ms:
                del self.departing[peer], self.progress[peer], replica.departing[peer]

    @staticmethod
    def _append(
        replica: Replica, kind: EntryKind, payloads: Sequence[bytes], timestamp_ms: int
    ) -> None:
        first = LogIndex(replica.log.last_index + 1)
        replica.append(Frame.build(first, replica.term, timestamp_ms, kind, payloads))
