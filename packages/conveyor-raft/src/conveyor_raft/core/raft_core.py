"""`RaftCore`: the consensus algorithm as one object without I/O.

What for: Raft (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", 2014),
in a form that can be tested completely and driven by anything. The core has no clock, no chance, no
disk, no network and no tasks; all of these are arguments or outputs. One seed therefore replays a
whole cluster, and the same code runs in the simulator and in production.

How to drive it: call `tick` with the time, feed inputs, call `take`, do what the `Output` says
(`output` describes the order), and come back at `next_deadline` at the latest. What was fed between
two `take` calls shares one write and, for each follower, one message: batching needs no timer.

Rules kept here, beyond those of the roles:

* Only this module changes the role. A newer term always makes a follower.
* A timer fires in `take`, after all inputs of the batch, so a heartbeat that lies in the inbox is
  heard before its absence is acted upon.
* A write that failed ends the node's part in the cluster: it cannot know any more what is on disk.
* A message that is not meant for this node in this life of it (`envelope`) changes nothing.
* Only what a durable snapshot holds leaves the log; nobody is cut off who can still be served
  within the bounds; an option that others rely on does not change while it matters.
"""

from __future__ import annotations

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


class RaftCore:
    """One node. Not thread-safe; all inputs return at once and do no I/O."""

    def __init__(
        self,
        identity: Identity,
        options: CoreOptions,
        random: RandomSource,
        loaded: LoadedState,
        now_ms: int,
    ) -> None:
        """Start as a follower with what the disk remembers.

        Raises:
            Corrupt: the loaded state contradicts itself.
        """
        replica = Replica(identity, options, random, loaded, now_ms)
        self._replica = replica
        # A sole voter has nobody to wait for, save a leader that removed itself: its lease may run.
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
        # One handler for each body; but for pre-votes it sees messages of the current term only.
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
            TermNotice: lambda message, body: None,  # the envelope has said everything
            TimeoutNow: self._on_timeout_now,
            ReadRequest: self._on_read_request,
            ReadReply: self._on_read_reply,
        }

    # ------------------------------------------------------------------ inputs

    def tick(self, now_ms: int, *, strained: bool = False) -> None:
        """Set the clock; due timers fire in the next `take`. While `strained`, never campaign."""
        replica = self._replica
        replica.now_ms = max(replica.now_ms, now_ms)
        replica.strained = strained

    def step(self, message: Message) -> None:
        """Take a message of another node; one that is not meant for this node is dropped."""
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
            if not isinstance(body, PreVote):  # asking changes nothing
                self._follow(message.term, None)
        elif message.term < replica.term and not isinstance(body, PreVote | PreVoteReply):
            if isinstance(body, RequestVote | AppendEntries | Heartbeat | InstallSnapshot):
                replica.reveal_term(message.sender, TermNotice())
            replica.counters["stale"] += 1
            return
        self._handlers[type(body)](message, body)

    def propose(self, payloads: Sequence[bytes], *, wall_ms: int, token: int) -> ProposeResult:
        """Append commands if this node leads, all of them in one frame where they fit.

        `Proposed`: the entries have consecutive indexes, and `Output.finished` will name the token
        exactly once. `Refused`: nothing happened, and the token will not be named.

        Raises:
            PayloadTooLarge: a payload exceeds `max_payload_bytes`; nothing was appended.
        """
        return self._requests.propose(self._role, payloads, wall_ms=wall_ms, token=token)

    def change_membership(self, change: MembershipChange, *, token: int) -> ProposeResult:
        """Begin to change who belongs to the cluster, if this node leads and nothing else changes.

        The token ends as `Applied` when the last configuration of the change is in force for good.

        Raises:
            InvalidChange: the change makes no sense for the membership as it is.
        """
        return self._requests.change_membership(self._role, change, token=token)

    def read(self, *, token: int, lease: bool = False) -> Refused | None:
        """Ask when a read may run here; None: `Output.reads` will name the token exactly once.

        It then sees everything that was acknowledged before this call. With `lease` only a leader
        can say so, and says it at once or not at all; call `tick` with the present time before.
        """
        return self._requests.read(self._role, token=token, lease=lease)

    def transfer(self, to: NodeId | None = None, *, token: int) -> NodeId | Refused:
        """Begin to hand leadership over, to the best follower if none is named; return to whom.

        Then `Output.transfers` will name the token exactly once. Until it does, proposals and reads
        are refused with the target as hint.
        """
        return self._requests.hand_over(self._role, to, token=token)

    def on_written(self, write_id: int) -> None:
        """Everything up to and including this write is durable."""
        replica, role = self._replica, self._role
        if replica.failed:
            return
        replica.ledger.written(write_id)
        if isinstance(role, Leader):
            role.count_copies(replica)
        elif isinstance(role, Candidate):
            self._decide(role.on_written(replica, write_id))

    def on_write_failed(self, write_id: int) -> None:
        """The write is not durable, and what is on disk is not known any more: stop for good.

        Open tokens end as `Unknown`, proposals are refused, and no message leaves any more.
        """
        self._replica.failed = True
        self._requests.end_all(self._role, write_id)
        self._role = Follower(None, None)

    def on_applied(self, index: LogIndex) -> None:
        """The state machine has applied everything up to the index."""
        if self._applying.applied(index):
            self._requests.proposals.applied(index)

    def take_finished(self) -> list[tuple[int, Outcome]]:
        """Return what would stand in the next `Output.finished`; see `awaits_entries`."""
        return self._requests.take_finished()

    def on_snapshot_installed(self, meta: SnapshotMeta) -> None:
        """The state machine has been restored from the snapshot named by `Output.install`."""
        replica = self._replica
        if meta.index <= replica.applied_index:
            return
        self._applying.restored(meta.index)
        self._requests.proposals.skipped(meta.index)
        replica.installed(meta)

    def on_snapshot_sent(self, peer: NodeId, session: int, *, delivered: bool) -> None:
        """A stream of `Output.send_snapshot` has ended; `delivered`: the peer's core has it."""
        if isinstance(self._role, Leader):
            self._role.on_snapshot_sent(self._replica, peer, session, delivered=delivered)

    def on_peer(self, peer: NodeId, *, up: bool) -> None:
        """The connection to a peer came up or went down; a hint, never a fact."""
        if isinstance(self._role, Leader):
            self._role.on_peer(peer, up=up)

    # ------------------------------------------------------------------ upkeep

    def describe_snapshot(self, index: LogIndex) -> SnapshotMeta:
        """Return the meta of a snapshot of the state machine as it is after the applied index."""
        return self._applying.describe(index)

    def on_snapshot_created(self, meta: SnapshotMeta) -> None:
        """A snapshot of this node's own state is durable; all but a trail of the log may go."""
        replica = self._replica
        if replica.snapshot is not None and meta.index <= replica.snapshot.index:
            return
        if meta.index > replica.applied_index or not replica.log.contains(meta.last_id):
            raise InvariantViolation(f"the snapshot at {meta.last_id} is not of this node's state")
        self._forget(replica.adopt_snapshot(meta, self._needs()))

    def compact(self, keep: int) -> None:
        """Forget the log behind the snapshot, but for so many entries and what others still need.

        Entries from the snapshot on stay in any case.
        """
        self._forget(self._replica.trim_log(keep, self._needs()))

    def reconfigure(self, options: CoreOptions) -> None:
        """Go on with other options; a timer that runs already ends as it was set.

        Raises:
            ValueError: `pre_vote`, `check_quorum` or anything about leases would change, or the
                timeouts that leases are counted by.
        """
        now = self._replica.options
        fixed = ["pre_vote", "check_quorum", "lease_reads", "lease_drift_ppm"]
        if now.lease_reads:
            fixed += ["election_timeout_min_ms", "election_timeout_max_ms"]
        for name in fixed:
            if getattr(options, name) != getattr(now, name):
                raise ValueError(f"{name} cannot change while the node runs; restart it with it")
        self._replica.options = options

    def _needs(self) -> list[Need]:
        return self._role.needs(self._replica) if isinstance(self._role, Leader) else []

    def _forget(self, through: LogIndex | None) -> None:
        if through is not None:
            self._compact = through

    # ------------------------------------------------------------------ what can be seen

    @property
    def next_deadline(self) -> int | None:
        """When `tick` and `take` are due if nothing else happens; None: never."""
        deadline_ms = self._role.deadline_ms
        transfer = self._requests.transfer
        if transfer is None:
            return deadline_ms
        leads = isinstance(self._role, Leader)
        end_ms = transfer.deadline_ms if leads else transfer.end_ms
        return end_ms if deadline_ms is None else min(deadline_ms, end_ms)

    def awaits_others(self, *, write: bool = True) -> bool:
        """Whether there is nothing to do before somebody asks for it, or a timer fires.

        Ask after `on_written` or an `AppendAck`: if so, no `take` is needed for it. `write` is what
        that `take` would be given.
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
        """Whether nothing but more entries can be applied here, and nobody waits for what is.

        Then no `take` is needed after `on_applied`, only `take_finished`.
        """
        replica = self._replica
        return (
            self._applying.is_settled
            and not replica.is_suspect
            and not self._requests.has_reads(self._role)
        )

    @property
    def role(self) -> RaftRole:
        """What the node is."""
        return self._role.role

    @property
    def leader_id(self) -> NodeId | None:
        """Whom the node follows; itself if it leads."""
        return self._role.leader_id

    @property
    def term(self) -> Term:
        """The newest term that the node has seen; it may not be durable yet."""
        return self._replica.term

    @property
    def voted_for(self) -> NodeId | None:
        """The node's vote in its term; it may not be durable yet."""
        return self._replica.voted_for

    @property
    def contact_ms(self) -> int | None:
        """When this node has last heard its leader, or as a leader a quorum; None: not yet."""
        if isinstance(self._role, Leader):
            return self._role.contact.reached_ms(self._replica)
        return self._replica.heard_ms

    @property
    def commit_index(self) -> LogIndex:
        """Everything up to here is committed, as far as this node knows."""
        return self._replica.commit_index

    @property
    def applied_index(self) -> LogIndex:
        """Everything up to here is in the state machine."""
        return self._replica.applied_index

    @property
    def durable_index(self) -> LogIndex:
        """Up to here the log is durable on this node."""
        return self._replica.ledger.durable_index

    @property
    def first_index(self) -> LogIndex:
        """The first entry that is still in the log."""
        return self._replica.log.first_index

    @property
    def last_id(self) -> LogId:
        """The last entry of the log."""
        return self._replica.log.last_id

    @property
    def membership(self) -> Membership | None:
        """The configuration in force; None on an empty node."""
        return self._replica.membership

    @property
    def configurations(self) -> Sequence[tuple[LogIndex, Membership]]:
        """What is remembered of the configurations, oldest first, the one in force last."""
        return self._replica.configurations.entries

    @property
    def standing(self) -> MembershipStatus:
        """What this node is to its cluster, as far as it knows."""
        return standing_of(self._replica)

    @property
    def departing(self) -> tuple[Member, ...]:
        """Removed members to whom a leader still talks, so that they learn of it."""
        if not isinstance(self._role, Leader):
            return ()
        return tuple(self._replica.departing.values())

    @property
    def contacts(self) -> tuple[Member, ...]:
        """Whom to be connected with: all members, and those who are removed and still needed.

        The latter are members of a configuration that may come into force again, the leader that
        has removed itself among them, and those who are being told of their removal.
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
        """The newest snapshot; right after stepping an `InstallSnapshot`, its own if accepted."""
        return self._replica.snapshot

    @property
    def snapshot_due(self) -> bool:
        """Whether enough was applied since the last snapshot for a new one."""
        return self._replica.snapshot_due

    @property
    def snapshot_overdue(self) -> bool:
        """Whether so many bytes were applied since the last snapshot that none may wait."""
        return self._replica.snapshot_overdue

    @property
    def failed(self) -> bool:
        """Whether a write has failed; only a restart from the disk helps."""
        return self._replica.failed

    def has_lease(self, now_ms: int) -> bool:
        """Whether this node may answer reads by itself at this time."""
        return self._requests.has_lease(self._role, now_ms)

    @property
    def reach_until_ms(self) -> int | None:
        """Until when a leader leads if it hears nobody any more; None: it is none, or for ever.

        It looks at each heartbeat, and when this time is over.
        """
        role, replica = self._role, self._replica
        if not isinstance(role, Leader) or not replica.options.check_quorum:
            return None
        return role.contact.reach_until_ms(replica)

    @property
    def is_suspect(self) -> bool:
        """Whether this node may have lost what it has promised, and so neither votes nor leads."""
        return self._replica.is_suspect

    @property
    def transfer_target(self) -> NodeId | None:
        """To whom this leader is handing its leadership over, while it is."""
        transfer = self._requests.transfer
        return None if transfer is None else transfer.target

    @property
    def progress(self) -> Mapping[NodeId, Progress]:
        """What a leader knows about its followers; empty on others. Not to be changed."""
        return self._role.progress if isinstance(self._role, Leader) else {}

    def frames(self, first: LogIndex, last: LogIndex) -> list[Frame]:
        """Return the retained entries of the range, frame by frame; the ends are cut to fit."""
        return self._replica.log.frames(first, last)

    def term_at(self, index: LogIndex) -> Term | None:
        """Return the term of a retained entry, of the one before it, or None."""
        return self._replica.log.term_at(index)

    def statistics(self) -> Mapping[str, int]:
        """Return counters since the start, and the sizes of what is bounded."""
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
        """Fire due timers and return everything that is to be done.

        With `write=False` a pending write stays here and grows: call it so while a flush is in
        flight, and everything that arrives meanwhile becomes one group commit. `messages_after`
        may then name a write that has not been handed out yet.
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
        """Whether nothing can have changed what this node is to its cluster; else note what has.

        While there is one configuration, that alone says it, and what this node was told of it.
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
                f"node {message.sender} leads term {message.term}, which has the leader"
                f" {self._role.leader_id}"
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
        else:  # it led this term before it was restarted
            self._replica.counters["stale"] += 1

    def _on_not_member(self, notice: NotMember) -> None:
        """Wait for nobody any more, and let nobody wait; a leader would have been deposed."""
        if standing.is_dismissed_by(self._replica, notice) and not isinstance(self._role, Leader):
            self._follow(self._replica.term, None).stop_following()

    def _on_timeout_now(self, message: Message, request: TimeoutNow) -> None:
        """Campaign at once, if this node can lead; if not yet, the leader will ask again."""
        replica, role = self._replica, self._role
        if (
            isinstance(role, Follower)
            and role.leader_id in {None, message.sender}
            and replica.is_voter
            and not replica.is_busy
        ):
            self._role = Candidate(replica, forced=True)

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
        """Go on with what a leader does by itself."""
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
