"""`RaftCore`: the consensus algorithm as one object without I/O.

It implements Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (2014).
The core has no clock, randomness, storage, network or tasks; these are all inputs or outputs. One
seed therefore replays a whole cluster, and the simulator runs the same code as production.

Invariants, in addition to those of the roles:

* Only this module changes the role. A newer term always makes the node a follower.
* Timers fire in `take`, after all inputs of the batch, so a queued heartbeat is processed before
  the election timeout.
* After a failed write the node stops participating, because its storage is in an unknown state.
* A message for another node or incarnation changes nothing (`envelope`).
* Only entries in a durable snapshot are compacted, and not those that a follower still needs within
  the limits.
* An option that other nodes rely on cannot change at run time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from conveyor_raft.core import ballot, envelope
from conveyor_raft.core import membership_status as standing
from conveyor_raft.core.applying import Applying
from conveyor_raft.core.candidate import Candidate
from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.follower import Follower
from conveyor_raft.core.frames import Frame
from conveyor_raft.core.leader import Leader
from conveyor_raft.core.loading import LoadedState
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.membership_status import standing_of
from conveyor_raft.core.messages import (
    AppendAck,
    AppendConflict,
    AppendEntries,
    FollowerAnswer,
    Forward,
    ForwardReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
    NotMember,
    PreVote,
    PreVoteReply,
    ReadReply,
    ReadRequest,
    RequestVote,
    SnapshotMeta,
    TermNotice,
    TimeoutNow,
    VoteReply,
)
from conveyor_raft.core.options import CoreOptions
from conveyor_raft.core.output import Output, SoftState
from conveyor_raft.core.pre_candidate import PreCandidate
from conveyor_raft.core.progress import Progress
from conveyor_raft.core.quorum import VoteResult
from conveyor_raft.core.replica import Need, Replica
from conveyor_raft.core.requests import Requests
from conveyor_raft.core.role import Role
from conveyor_raft.core.suspicion import Suspicion
from conveyor_raft.core.types import (
    Identity,
    LogId,
    LogIndex,
    Member,
    MembershipStatus,
    NodeId,
    Outcome,
    ProposeResult,
    RaftRole,
    RandomSource,
    Refused,
    Term,
)
from conveyor_raft.errors import InvariantViolation

_FORWARDING_INBOX_MAX = 256


class RaftCore:
    """The Raft algorithm for one node, without I/O. Most users want `RaftNode` instead.

    To drive it, call `tick` with the current time, feed the inputs, call `take`, and perform the
    `Output` in the order that `core.output` describes. Repeat no later than `next_deadline`. All
    inputs between two `take` calls share one write and one message per follower, so batching needs
    no timer.

    No method blocks. The class is not thread-safe.
    """

    def __init__(
        self,
        identity: Identity,
        options: CoreOptions,
        random: RandomSource,
        loaded: LoadedState,
        now_ms: int,
    ) -> None:
        """Start as a follower with the stored state.

        Raises:
            Corrupt: The loaded state is inconsistent.
        """
        replica = Replica(identity, options, random, loaded, now_ms)
        self._replica = replica
        # A sole voter need only wait out the possible lease of a leader that removed itself.
        alone = replica.voters == (identity.node_id,)
        deadline_ms = replica.sticky_until_ms if alone else replica.draw_election_timeout()
        self._role: Role = Follower(None, deadline_ms)
        self._requests = Requests(replica)
        self._suspicion = Suspicion()
        self._applying = Applying(replica)
        self._compact: LogIndex | None = None
        self._soft = SoftState(RaftRole.FOLLOWER, None, replica.term)
        self._standing = standing.standing_of(replica)
        self._stands_by: tuple[tuple[LogIndex, Membership], LogId | None] | None = None
        self.forwarding_inbox: deque[Message] = deque(maxlen=_FORWARDING_INBOX_MAX)
        """The valid `Forward` and `ForwardReply` messages, which the driver removes and handles."""
        # Except for pre-votes, handlers see only messages of the current term.
        self._handlers: dict[type, Callable[[Message, Any], None]] = {
            RequestVote: self._on_request_vote,
            PreVote: self._on_pre_vote,
            PreVoteReply: self._on_pre_vote_reply,
            VoteReply: self._on_vote_reply,
            AppendEntries: self._on_leader_message,
            AppendAck: self._on_follower_message,
            AppendConflict: self._on_follower_message,
            Heartbeat: self._on_leader_message,
            HeartbeatReply: self._on_follower_message,
            InstallSnapshot: self._on_leader_message,
            TermNotice: lambda message, body: None,  # Only the envelope's term matters.
            TimeoutNow: self._on_timeout_now,
            ReadRequest: self._on_read_request,
            ReadReply: self._on_read_reply,
            Forward: self._on_forwarding,
            ForwardReply: self._on_forwarding,
        }

    # ------------------------------------------------------------------ inputs

    def tick(self, now_ms: int, *, strained: bool = False) -> None:
        """Set the time. Due timers fire in the next `take`. A `strained` node never campaigns."""
        replica = self._replica
        replica.now_ms = max(replica.now_ms, now_ms)
        replica.strained = strained

    def step(self, message: Message) -> None:
        """Process a message from another node, or drop it if it is not for this node."""
        replica = self._replica
        if replica.failed or not envelope.is_addressed(replica, message):
            return
        body = message.body
        if isinstance(body, NotMember):
            self._on_not_member(body)
        if isinstance(body, NotMember) or standing.turns_away(replica, message):
            return
        if not envelope.is_meant(replica, message):
            return
        if message.term > replica.term:
            leads = isinstance(self._role, Leader)
            if isinstance(body, RequestVote) and ballot.is_unwelcome(
                replica, message, body, leads=leads
            ):
                replica.counters["votes_withheld"] += 1
                return
            if not isinstance(body, PreVote):  # A pre-vote must not change the term.
                self._follow(message.term, None)
        elif message.term < replica.term and not isinstance(body, PreVote | PreVoteReply):
            if isinstance(body, RequestVote | AppendEntries | Heartbeat | InstallSnapshot):
                replica.reveal_term(message.sender, TermNotice())
            replica.counters["stale"] += 1
            return
        self._handlers[type(body)](message, body)

    def propose(self, payloads: Sequence[bytes], *, wall_ms: int, token: int) -> ProposeResult:
        """Append commands if this node is the leader, in one frame if they fit.

        Returns:
            `Proposed` if the entries were appended at consecutive indexes; `Output.finished` will
                then report the token exactly once. `Refused` if nothing happened.

        Raises:
            PayloadTooLarge: A payload exceeds `max_payload_bytes`. Nothing was appended.
        """
        return self._requests.propose(self._role, payloads, wall_ms=wall_ms, token=token)

    def change_membership(self, change: MembershipChange, *, token: int) -> ProposeResult:
        """Start a membership change, if this node is the leader and none is in progress.

        The token completes as `Applied` once the change's last configuration is committed.

        Raises:
            InvalidChange: The change is not valid for the current membership.
        """
        return self._requests.change_membership(self._role, change, token=token)

    def read(self, *, token: int, lease: bool = False) -> Refused | None:
        """Request a linearizable read. Unless refused, `Output.reads` reports the token once.

        The read then sees everything acknowledged before this call. With `lease`, only a leader can
        accept the read, and it decides immediately; call `tick` with the current time first.
        """
        return self._requests.read(self._role, token=token, lease=lease)

    def transfer(self, to: NodeId | None = None, *, token: int) -> NodeId | Refused:
        """Start a leadership transfer and return the target, by default the most up to date.

        `Output.transfers` then reports the token exactly once. Until it does, proposals and reads
        are refused with the target as a hint.
        """
        return self._requests.hand_over(self._role, to, token=token)

    def send_forwarding(self, to: NodeId, body: Forward | ForwardReply) -> None:
        """Send a message of proposal forwarding in the current term."""
        self._replica.send(to, body)

    def announce_commit(self) -> None:
        """If this node leads, send the commit index now instead of with the next heartbeat."""
        if isinstance(self._role, Leader):
            self._role.say_commit(self._replica)

    def on_written(self, write_id: int) -> None:
        """Report that all writes up to and including this one are durable."""
        replica, role = self._replica, self._role
        if replica.failed:
            return
        replica.ledger.written(write_id)
        if isinstance(role, Leader):
            role.count_copies(replica)
        elif isinstance(role, Candidate):
            self._decide(role.on_written(replica, write_id))

    def on_write_failed(self, write_id: int) -> None:
        """Report a failed write, which stops the core permanently.

        Pending tokens complete as `Unknown`, proposals are refused, and no more messages are sent.
        """
        self._replica.failed = True
        self._requests.end_all(self._role, write_id)
        self._role = Follower(None, None)

    def on_applied(self, index: LogIndex) -> None:
        """Report that the state machine has applied the log up to `index`."""
        if self._applying.applied(index):
            self._requests.proposals.applied(index)

    def take_finished(self) -> list[tuple[int, Outcome]]:
        """Return the next `Output.finished` without a full `take`. See `awaits_entries`."""
        return self._requests.take_finished()

    def on_snapshot_installed(self, meta: SnapshotMeta) -> None:
        """Report that the state machine was restored from the snapshot in `Output.install`."""
        replica = self._replica
        if meta.index <= replica.applied_index:
            return
        self._applying.restored(meta.index)
        self._requests.proposals.skipped(meta.index)
        replica.installed(meta)

    def on_snapshot_sent(self, peer: NodeId, session: int, *, delivered: bool) -> None:
        """Report the end of a snapshot transfer. `delivered` means the peer's core has it."""
        if isinstance(self._role, Leader):
            self._role.on_snapshot_sent(self._replica, peer, session, delivered=delivered)

    def on_peer(self, peer: NodeId, *, up: bool) -> None:
        """Report that the connection to a peer came up or went down. This is only a hint."""
        if isinstance(self._role, Leader):
            self._role.on_peer(peer, up=up)

    # ------------------------------------------------------------------ maintenance

    def describe_snapshot(self, index: LogIndex) -> SnapshotMeta:
        """Return the metadata for a snapshot taken at an applied index."""
        return self._applying.describe(index)

    def on_snapshot_created(self, meta: SnapshotMeta) -> None:
        """Report that a local snapshot is durable, which allows the log to be compacted."""
        replica = self._replica
        if replica.snapshot is not None and meta.index <= replica.snapshot.index:
            return
        if meta.index > replica.applied_index or not replica.log.contains(meta.last_id):
            raise InvariantViolation(f"the snapshot at {meta.last_id} is not of this node's state")
        self._forget(replica.adopt_snapshot(meta, self._needs()))

    def compact(self, keep: int) -> None:
        """Compact the log, keeping `keep` entries and those that followers still need.

        Entries after the snapshot are always kept.
        """
        self._forget(self._replica.trim_log(keep, self._needs()))

    def reconfigure(self, options: CoreOptions) -> None:
        """Apply new options. A running timer keeps its current deadline.

        Raises:
            ValueError: The change affects `pre_vote`, `check_quorum`, a lease option, or the
                election timeouts while leases are on.
        """
        now = self._replica.options
        fixed = ["pre_vote", "check_quorum", "lease_reads", "lease_drift_ppm"]
        if now.lease_reads:
            fixed += ["election_timeout_min_ms", "election_timeout_max_ms"]
        for name in fixed:
            if getattr(options, name) != getattr(now, name):
                raise ValueError(
                    f"{name} cannot change while the node is running; restart the node with the "
                    "new value"
                )
        self._replica.options = options

    def _needs(self) -> list[Need]:
        return self._role.needs(self._replica) if isinstance(self._role, Leader) else []

    def _forget(self, through: LogIndex | None) -> None:
        if through is not None:
            self._compact = through

    # ------------------------------------------------------------------ status

    @property
    def next_deadline(self) -> int | None:
        """The time at which `tick` and `take` are next due, or None if no timer is running."""
        deadline_ms = self._role.deadline_ms
        transfer = self._requests.transfer
        if transfer is None:
            return deadline_ms
        leads = isinstance(self._role, Leader)
        end_ms = transfer.deadline_ms if leads else transfer.end_ms
        return end_ms if deadline_ms is None else min(deadline_ms, end_ms)

    def awaits_others(self, *, write: bool = True) -> bool:
        """Return whether there is nothing to do until the next input or timer.

        Call this after `on_written` or an `AppendAck` to find out whether `take` can be skipped.
        `write` is the argument that `take` would get.
        """
        replica, role, soft = self._replica, self._role, self._soft
        if (
            role.deadline_ms is None
            or role.role is not soft.role
            or replica.term != soft.term
            or replica.messages
            or replica.messages_after
            or replica.is_suspect
            or (write and replica.ledger.is_dirty)
            or not self._applying.is_settled
            or self._requests.has_reads(role)
        ):
            return False
        if isinstance(role, Leader):
            return self._requests.transfer is None and role.has_nothing_to_send(replica)
        return isinstance(role, Follower)

    @property
    def awaits_entries(self) -> bool:
        """Whether all committed entries were issued and no read is waiting for them.

        If so, `take_finished` is enough after `on_applied`, and `take` can be skipped.
        """
        replica = self._replica
        return (
            self._applying.is_settled
            and not replica.is_suspect
            and not self._requests.has_reads(self._role)
        )

    @property
    def role(self) -> RaftRole:
        """The node's current role."""
        return self._role.role

    @property
    def leader_id(self) -> NodeId | None:
        """The ID of the leader, which may be this node, or None if it is unknown."""
        return self._role.leader_id

    @property
    def term(self) -> Term:
        """The latest term that the node has seen, which may not be durable yet."""
        return self._replica.term

    @property
    def voted_for(self) -> NodeId | None:
        """The node's vote in the current term, which may not be durable yet."""
        return self._replica.voted_for

    @property
    def contact_ms(self) -> int | None:
        """The time of the last contact with the leader or, as leader, a quorum. None if never."""
        if isinstance(self._role, Leader):
            return self._role.contact.reached_ms(self._replica)
        return self._replica.heard_ms

    @property
    def commit_index(self) -> LogIndex:
        """The highest index that this node knows to be committed."""
        return self._replica.commit_index

    @property
    def applied_index(self) -> LogIndex:
        """The highest applied index."""
        return self._replica.applied_index

    @property
    def durable_index(self) -> LogIndex:
        """The highest index that is durable on this node."""
        return self._replica.ledger.durable_index

    @property
    def first_index(self) -> LogIndex:
        """The index of the first retained entry."""
        return self._replica.log.first_index

    @property
    def last_id(self) -> LogId:
        """The ID of the last log entry."""
        return self._replica.log.last_id

    @property
    def membership(self) -> Membership | None:
        """The active configuration, or None on an empty node."""
        return self._replica.membership

    @property
    def configurations(self) -> Sequence[tuple[LogIndex, Membership]]:
        """The retained configurations, oldest first. The last one is active."""
        return self._replica.configurations.entries

    @property
    def standing(self) -> MembershipStatus:
        """This node's membership status, as far as it knows."""
        return standing_of(self._replica)

    @property
    def departing(self) -> tuple[Member, ...]:
        """Removed members that the leader still replicates to, so that they learn of it."""
        if not isinstance(self._role, Leader):
            return ()
        return tuple(self._replica.departing.values())

    @property
    def contacts(self) -> tuple[Member, ...]:
        """The nodes to stay connected to: all members, and removed ones that still matter.

        The latter are members of a configuration that may become active again, such as a leader
        that removed itself, and nodes that are being told of their removal.
        """
        history = self._replica.configurations.entries
        if not history:
            return ()
        members = history[-1][1].members
        notified_nonmembers = self._replica.notified_nonmembers
        if len(history) == 1 and not self._replica.departing and not notified_nonmembers:
            return members
        now_ms = self._replica.now_ms
        found = {
            member.node_id: member
            for member, until_ms in notified_nonmembers.values()
            if now_ms < until_ms
        }
        found |= {member.node_id: member for member in self.departing}
        for index, membership in reversed(history):
            found = {member.node_id: member for member in membership.members} | found
            if index <= self._replica.commit_index:
                break
        found |= {member.node_id: member for member in members}
        return tuple(found[node_id] for node_id in sorted(found))

    @property
    def snapshot(self) -> SnapshotMeta | None:
        """The latest snapshot. After an accepted `InstallSnapshot`, it is that one."""
        return self._replica.snapshot

    @property
    def snapshot_due(self) -> bool:
        """Whether enough has been applied since the last snapshot to take another."""
        return self._replica.snapshot_due

    @property
    def snapshot_overdue(self) -> bool:
        """Whether the bytes applied since the last snapshot require one without delay."""
        return self._replica.snapshot_overdue

    @property
    def failed(self) -> bool:
        """Whether a write has failed, after which the node must restart from its storage."""
        return self._replica.failed

    def has_lease(self, now_ms: int) -> bool:
        """Return whether this node may serve lease reads at `now_ms`."""
        return self._requests.has_lease(self._role, now_ms)

    @property
    def reach_until_ms(self) -> int | None:
        """When this leader steps down if it hears nothing more, or None if that cannot happen.

        The leader checks this on each heartbeat and at that time.
        """
        role, replica = self._role, self._replica
        if not isinstance(role, Leader) or not replica.options.check_quorum:
            return None
        return role.contact.reach_until_ms(replica)

    @property
    def is_suspect(self) -> bool:
        """Whether this node may have lost acknowledged data, and so neither votes nor leads."""
        return self._replica.is_suspect

    @property
    def transfer_target(self) -> NodeId | None:
        """The target of the leadership transfer in progress, if there is one."""
        transfer = self._requests.transfer
        return None if transfer is None else transfer.target

    @property
    def progress(self) -> Mapping[NodeId, Progress]:
        """The followers' progress on a leader, and empty otherwise. Do not modify it."""
        return self._role.progress if isinstance(self._role, Leader) else {}

    def frames(self, first: LogIndex, last: LogIndex) -> list[Frame]:
        """Return the frames for a range of retained entries, sliced at both ends."""
        return self._replica.log.frames(first, last)

    def term_at(self, index: LogIndex) -> Term | None:
        """Return the term of a retained entry or of the one before the log, or else None."""
        return self._replica.log.term_at(index)

    def statistics(self) -> Mapping[str, int]:
        """Return the counters and the sizes of the bounded queues."""
        replica = self._replica
        sizes = {
            "log_entries": replica.log.last_index - replica.log.base.index,
            "log_bytes": replica.log.bytes_after(replica.log.base.index),
            "open_proposals": len(self._requests.proposals),
            "open_reads": self._requests.open_reads(self._role),
        }
        return {**replica.counters, **sizes}

    # ------------------------------------------------------------------ output

    def take(self, *, write: bool = True) -> Output:
        """Fire the due timers and return all pending effects.

        With `write=False`, the pending write is kept and continues to grow. Use that while a flush
        is in flight, so that everything that arrives meanwhile becomes one group commit.
        `messages_after` may then refer to a write that has not been issued yet.
        """
        replica, requests = self._replica, self._requests
        out = Output()
        if not replica.failed:
            self._fire_timer()
            if requests.transfer is not None:
                requests.end_transfer(self._role)
            if isinstance(self._role, Leader):
                self._lead(self._role, out)
            if replica.is_suspect and isinstance(self._role, Follower):
                forwarded = requests.reads.forwarded
                out.recovered = self._suspicion.lift(replica, forwarded, self._role.leader_id)
            if requests.has_reads(self._role):
                requests.serve_reads(self._role)
            if write:
                out.write = replica.ledger.take_write(replica.log.last_index)
            out.messages, replica.messages = replica.messages, []
            out.messages_after, replica.messages_after = replica.messages_after, []
            if replica.installing is not None:
                out.install = replica.next_install()
            out.apply = self._applying.next_range()
            out.compact_through, self._compact = self._compact, None
        requests.report(out)
        soft = (self._role.role, self._role.leader_id, replica.term)
        if soft != self._soft:
            out.soft = self._soft = SoftState(*soft)
        if not self._stands_as_before():
            now = standing.standing_of(replica)
            if now is not self._standing:
                out.standing = self._standing = now
        return out

    def _stands_as_before(self) -> bool:
        """Return whether the membership status cannot have changed since the last call.

        With a single configuration, the status depends only on it and on any `NotMember` notice.
        """
        replica = self._replica
        entries = replica.configurations.entries
        before, self._stands_by = self._stands_by, None
        if len(entries) == 1:
            self._stands_by = (entries[0], replica.outside_through)
        return before is not None and before == self._stands_by

    # ------------------------------------------------------------------ messages

    def _on_request_vote(self, message: Message, request: RequestVote) -> None:
        granted = ballot.answer(self._replica, message, request)
        if granted and isinstance(self._role, Follower):
            self._role.heard(self._replica)

    def _on_pre_vote(self, message: Message, request: PreVote) -> None:
        leads = isinstance(self._role, Leader)
        ballot.answer_pre_vote(self._replica, message, request, leads=leads)

    def _on_pre_vote_reply(self, message: Message, reply: PreVoteReply) -> None:
        replica, role = self._replica, self._role
        if not isinstance(role, PreCandidate):
            return
        result = role.on_reply(replica, message, reply)
        if result is VoteResult.WON:
            self._role = Candidate(replica)
        elif result is VoteResult.LOST:
            self._follow(replica.term, None)

    def _on_vote_reply(self, message: Message, reply: VoteReply) -> None:
        if isinstance(self._role, Candidate):
            self._decide(self._role.on_vote_reply(self._replica, message, reply))

    def _on_leader_message(
        self, message: Message, body: AppendEntries | Heartbeat | InstallSnapshot
    ) -> None:
        replica = self._replica
        if isinstance(self._role, Leader) or self._role.leader_id not in {None, message.sender}:
            raise InvariantViolation(
                f"node {message.sender} claims to lead term {message.term}, but its leader is "
                f"{self._role.leader_id}"
            )
        role = self._role
        if not isinstance(role, Follower):
            role = self._follow(replica.term, message.sender)
        role.leader_id = message.sender
        replica.heard_leader(message.sender, message.incarnation)
        role.on_message(replica, message, body)

    def _on_follower_message(self, message: Message, body: FollowerAnswer) -> None:
        if isinstance(self._role, Leader):
            self._role.on_answer(self._replica, message, body)
        else:  # This node led the term before it was restarted.
            self._replica.counters["stale"] += 1

    def _on_not_member(self, notice: NotMember) -> None:
        """Stop following if this node was removed. A leader would have been deposed first."""
        if standing.is_dismissed_by(self._replica, notice) and not isinstance(self._role, Leader):
            self._follow(self._replica.term, None).stop_following()

    def _on_timeout_now(self, message: Message, request: TimeoutNow) -> None:
        """Start an election now if this node can lead. Otherwise the leader asks again."""
        replica, role = self._replica, self._role
        if (
            isinstance(role, Follower)
            and role.leader_id in {None, message.sender}
            and replica.is_voter
            and not replica.is_busy
        ):
            self._role = Candidate(replica, forced=True)

    def _on_forwarding(self, message: Message, body: Forward | ForwardReply) -> None:
        self.forwarding_inbox.append(message)

    def _on_read_request(self, message: Message, request: ReadRequest) -> None:
        self._requests.on_read_request(self._role, message, request)

    def _on_read_reply(self, message: Message, reply: ReadReply) -> None:
        if self._role.leader_id == message.sender:
            self._suspicion.on_reply(reply)
            self._requests.on_read_reply(self._role, reply)

    # ------------------------------------------------------------------ roles and timers

    def _follow(self, term: Term, leader_id: NodeId | None) -> Follower:
        replica, before = self._replica, self._role
        if term > replica.term:
            replica.adopt(term, None)
        if isinstance(before, Follower):
            deadline_ms = before.deadline_ms
        elif isinstance(before, Candidate | PreCandidate):
            deadline_ms = before.election_deadline_ms
        else:
            deadline_ms, replica.departing = replica.draw_election_timeout(), {}
            self._requests.lose_leadership(
                before, "the leader lost its leadership", replica.commit_index
            )
        self._role = Follower(leader_id, deadline_ms)
        return self._role

    def _fire_timer(self) -> None:
        replica, role = self._replica, self._role
        if role.deadline_ms is None or replica.now_ms < role.deadline_ms:
            return
        if isinstance(role, Leader):
            if not role.on_deadline(replica):
                self._follow(replica.term, None)
        elif role.on_deadline(replica):
            others = [voter for voter in replica.voters if voter != replica.identity.node_id]
            ask = replica.options.pre_vote and others
            self._role = PreCandidate(replica) if ask else Candidate(replica)

    def _lead(self, role: Leader, out: Output) -> None:
        """Advance the leader's replication, membership change and leadership transfer."""
        replica = self._replica
        stays = role.config_is_stable(replica)
        if not stays:
            self._requests.reconfigure(role)
        role.replicate(replica)
        out.send_snapshot, role.snapshots = role.snapshots, []
        if stays:
            self._requests.advance_transfer(role)
        elif role.is_done(replica) and self._requests.steps_down_when_removed(role):
            role.say_commit(replica)
            self._follow(replica.term, None)
        else:
            self._requests.advance_transfer(role)

    def _decide(self, result: VoteResult) -> None:
        if result is VoteResult.WON:
            self._role = Leader(self._replica)
        elif result is VoteResult.LOST:
            self._follow(self._replica.term, None)
