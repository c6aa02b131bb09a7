"""The invariants that are checked after every event, under their usual names.

The checker does not trust the cores. It inspects the disks and keeps its own record of leaders,
entries, commits and votes. The cost of a check does not grow with the length of the run.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence

from conveyor_raft.core.frames import Frame
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.messages import (
    AppendAck,
    AppendEntries,
    Heartbeat,
    Message,
    PreVote,
    PreVoteReply,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from conveyor_raft.core.options import CoreOptions
from conveyor_raft.core.output import Write
from conveyor_raft.core.progress import Replicate
from conveyor_raft.core.raft_core import RaftCore
from conveyor_raft.core.replica import PROMISES_MAX
from conveyor_raft.core.types import EntryKind, LogIndex, RaftRole, Term
from conveyor_raft.testing.agreed import Agreed, States
from conveyor_raft.testing.configurations import ConfigurationRules, is_quorum
from conveyor_raft.testing.copies import Copies
from conveyor_raft.testing.elections import ElectionRules
from conveyor_raft.testing.outcomes import Outcomes
from conveyor_raft.testing.simulated_node import SimulatedNode
from conveyor_raft.testing.violated import Violated

_OF_ELECTIONS = frozenset((PreVote, PreVoteReply, RequestVote, VoteReply, TimeoutNow))
_OF_LEADERS = frozenset((AppendEntries, Heartbeat))
_WHOLE_LOGS_EVERY = 500
_LARGEST_ENTRY_BYTES = 4_096


class Seen:
    """A node's state after its last event, which must not regress between restarts."""

    __slots__ = (
        "applied",
        "commit",
        "leading_last",
        "leading_last_term",
        "life",
        "membership",
        "term",
        "vote",
    )

    def __init__(self) -> None:
        self.life = 0  # Not seen yet; `life` starts at 1.
        self.term = self.commit = self.applied = 0
        self.leading_last = self.leading_last_term = 0
        self.vote: int | None = None
        self.membership: Membership | None = None


class Invariants:
    """Checks the invariants of one run."""

    def __init__(self, nodes: Mapping[int, SimulatedNode], options: CoreOptions) -> None:
        """Start with a new cluster."""
        self._nodes = nodes
        self._copies = Copies(nodes)
        self._agreed = Agreed()
        self.outcomes = Outcomes(self._agreed, self._copies)
        self._configurations = ConfigurationRules(nodes)
        self._events = 0
        self._window_max = options.max_inflight_messages
        batch = max(options.max_batch_bytes, _LARGEST_ENTRY_BYTES)
        self._window_bytes_end = options.max_inflight_bytes + batch
        self._suspected: dict[int, int] = {}
        self._leaders: dict[int, int] = {}
        self._votes: dict[tuple[int, bytes, int], int] = {}
        self._states = States()
        self.elections = ElectionRules()
        self._seen = {node_id: Seen() for node_id in nodes}
        for node in nodes.values():
            for frame in node.disk.frames:
                self._agreed.register(frame, 0)
            self.after_event(node)

    # -------------------------------------------------------------- node actions

    def on_leader(self, node: SimulatedNode) -> None:
        """Election safety, leader completeness."""
        core = node.core
        term = core.term
        first = self._leaders.setdefault(term, node.node_id)
        if first != node.node_id:
            raise Violated("election safety", f"nodes {first} and {node.node_id} lead term {term}")
        self._configurations.on_leader(node)
        # A leader that is elected late is harmless and need not have the entries of later terms.
        last = bisect_left(self._agreed.committed_in, term) - 1
        if not _holds(core, last, self._agreed.committed[last]):
            raise Violated(
                "leader completeness",
                f"node {node.node_id} leads term {term} without the committed entry {last} of term"
                f" {self._agreed.committed[last]}; its log ends at {core.last_id}",
            )

    def on_write(self, node: SimulatedNode, write: Write) -> None:
        """Check log matching, and that no committed entry is deleted."""
        cut, commit = write.truncate_from, self._seen[node.node_id].commit
        if write.snapshot is not None:
            cut = LogIndex(write.snapshot.index + 1)
        if cut is not None and cut <= commit:
            left = {i: f.term for f in write.frames for i in range(f.first_index, f.last_index + 1)}
            for index in range(cut, commit + 1):
                if left.get(LogIndex(index)) != self._agreed.committed[index]:
                    raise Violated(
                        "committed entries stay",
                        f"node {node.node_id} deletes its log from {cut} on, committed up to"
                        f" {commit}, and has no entry {index} instead",
                    )
        for frame in write.frames:
            previous = node.core.term_at(frame.first_index - 1)  # type: ignore[arg-type]
            self._agreed.register(frame, previous)
            if frame.kind is EntryKind.CONFIG:
                self._configurations.register(frame)
                self._configurations.on_append(node, frame)

    def on_release(self, node: SimulatedNode, message: Message) -> None:
        """Vote durability and acknowledged-is-durable, when a message leaves its node."""
        body = message.body
        kind = body.__class__
        if message.term > node.disk.hard_state.term and kind is not PreVote:
            raise Violated(
                "no message is ahead of the disk",
                f"node {node.node_id} says {body} in term {message.term}; its disk has"
                f" {node.disk.hard_state}",
            )
        if kind in _OF_LEADERS:
            leader = self._leaders.get(message.term)
            if leader != node.node_id:
                raise Violated(
                    "election safety",
                    f"node {node.node_id} speaks as leader of term {message.term}, which is"
                    f" {leader}'s",
                )
            return
        if kind in _OF_ELECTIONS:
            self.elections.on_release(node, message)
        if isinstance(body, AppendAck):
            self._check_ack(node, message, body)
        elif isinstance(body, RequestVote):
            if node.core.role is RaftRole.CANDIDATE and node.core.term == message.term:
                self._configurations.on_campaign(node)  # Otherwise a slow disk delayed it.
            self._check_vote(node, message.term, node.node_id)
        elif isinstance(body, VoteReply) and body.granted:
            self._check_vote(node, message.term, message.to)

    def on_applied(self, node: SimulatedNode, frames: Sequence[Frame]) -> None:
        """State machine safety: equal entries in, equal states out."""
        for frame in frames:
            if frame.last_index >= len(self._agreed.committed):
                raise Violated(
                    "state machine safety", f"node {node.node_id} applied {frame!r}, not committed"
                )
            for index in range(frame.first_index, frame.last_index + 1):
                if self._agreed.committed[index] != frame.term:
                    raise Violated(
                        "state machine safety",
                        f"node {node.node_id} applied entry {index} of term {frame.term}; the"
                        f" committed one has term {self._agreed.committed[index]}",
                    )
        self._states.check(node)

    def on_wipe(self, node: SimulatedNode) -> None:
        """Record that a node lost its disk and the copies on it."""
        self._seen[node.node_id] = Seen()

    def on_recovered(self, node: SimulatedNode) -> None:
        """A node that had lost a part of its log is trusted again."""
        last = self._suspected[node.node_id]
        if last and not node.disk.has(last, Term(self._agreed.committed[last])):
            raise Violated(
                "trusted when it has caught up",
                f"node {node.node_id} is trusted with a disk that ends at {node.disk.last_index};"
                f" {last} was committed before it asked",
            )

    # -------------------------------------------------------------- after every event

    def after_event(self, node: SimulatedNode) -> None:
        """Check all invariants of one node."""
        core = node.core
        term, commit, applied = core.term, core.commit_index, core.applied_index
        last, last_term = core.last_id
        leads = core.role is RaftRole.LEADER
        seen = self._seen[node.node_id]
        known = 0
        vote, stored = core.voted_for, node.disk.hard_state
        if term < stored.term or (
            term == stored.term and vote != stored.voted_for and stored.voted_for is not None
        ):
            raise Violated(
                "nothing goes back",
                f"node {node.node_id} has term {term} and vote {vote}, its disk {stored}",
            )
        if seen.life == node.life:
            known = seen.commit
            if (
                term < seen.term
                or commit < known
                or applied < seen.applied
                or (term == seen.term and vote != seen.vote and seen.vote is not None)
            ):
                raise Violated("nothing goes back", _went_back(node, seen))
            if leads and seen.term == term and seen.leading_last:
                _check_append_only(node, seen)
        elif node.disk.suspect:
            self._suspected[node.node_id] = len(self._agreed.committed) - 1
        snapshot = core.snapshot
        behind = 0 if snapshot is None else snapshot.index
        if (
            not core.first_index - 1 <= behind <= commit <= last
            or applied > commit
            or (behind > applied and not node.staged)
        ):
            raise Violated(
                "indexes are ordered",
                f"node {node.node_id}: first {core.first_index}, snapshot {behind}, applied"
                f" {applied}, commit {commit}, last {last}",
            )
        if commit > known:
            self._check_commit(node, commit, leads=self._leaders.get(term) == node.node_id)
        if leads:
            self._check_progress(node, last)
        history = core.configurations
        if history:
            self._configurations.after_event(node, history)
        if len(node.held) > PROMISES_MAX:
            raise Violated("bounded memory", f"{len(node.held)} messages wait for a disk")
        seen.life, seen.term, seen.commit, seen.applied = node.life, term, commit, applied
        seen.leading_last, seen.leading_last_term = (last if leads else 0), last_term
        seen.membership, seen.vote = (history[-1][1] if history else None), vote
        self._events += 1
        if self._events % _WHOLE_LOGS_EVERY == 0:
            self.compare_logs()

    def compare_logs(self) -> None:
        """Compare all logs, in memory and on disk, with the global record."""
        for node in self._nodes.values():
            core, disk = node.core, node.disk
            self._agreed.compare(disk.frames, None)
            if node.down:
                continue
            first = core.first_index
            previous = core.term_at(LogIndex(first - 1))
            self._agreed.compare(core.frames(first, core.last_id.index), previous)
            reads = core.statistics()["open_reads"]
            if reads > node.options.max_pending_reads:
                raise Violated("bounded memory", f"{reads} reads wait on node {node.node_id}")

    # -------------------------------------------------------------- the checks

    def _check_vote(self, node: SimulatedNode, term: Term, candidate: int) -> None:
        stored = node.disk.hard_state
        if stored.term < term or (stored.term == term and stored.voted_for != candidate):
            raise Violated(
                "vote durability",
                f"node {node.node_id} votes for {candidate} in term {term}; its disk has {stored}",
            )
        voter = (node.node_id, node.identity.incarnation, term)
        first = self._votes.setdefault(voter, candidate)
        if first != candidate:
            raise Violated(
                "one vote for each term",
                f"node {node.node_id} voted for {first} and {candidate} in term {term}",
            )

    def _check_ack(self, node: SimulatedNode, message: Message, ack: AppendAck) -> None:
        disk = node.disk
        leader = self._nodes[message.to]
        if (
            disk.hard_state.term > message.term
            or leader.down
            or leader.core.role is not RaftRole.LEADER
            or leader.core.term != message.term
        ):
            return  # The acknowledgement will not be counted.
        expected = leader.core.term_at(ack.match)
        if expected is not None and not disk.has(ack.match, expected):
            raise Violated(
                "acknowledged is durable",
                f"node {node.node_id} acknowledges entry {ack.match} of term {expected}; its disk"
                f" ends at {disk.last_index}",
            )

    def _check_commit(self, node: SimulatedNode, commit: int, *, leads: bool) -> None:
        core, committed = node.core, self._agreed.committed
        if commit >= len(committed):
            if not leads:
                raise Violated(
                    "commit only by a leader",
                    f"node {node.node_id} commits {commit}, the leaders only {len(committed) - 1}",
                )
            term = core.term_at(core.commit_index)
            if term != core.term:
                raise Violated(
                    "commit only entries of the own term",
                    f"node {node.node_id} commits entry {commit} of term {term} in {core.term}",
                )
            membership = self._decider(node, commit, term)
            self._copies.check(commit, term, membership, f"node {node.node_id} committed it")
            frames = core.frames(len(committed), commit)  # type: ignore[arg-type]
            self._agreed.commit(frames, core.term, membership)
        if not _holds(core, commit, committed[commit]):
            raise Violated(
                "state machine safety",
                f"node {node.node_id} holds entry {commit} of term"
                f" {core.term_at(core.commit_index)} for committed; it has term"
                f" {committed[commit]}",
            )

    def _decider(self, node: SimulatedNode, commit: int, term: Term) -> Membership | None:
        """Return the configuration that decided: one may have been appended in the same event."""
        membership, seen = node.core.membership, self._seen[node.node_id]
        before = seen.membership if seen.life == node.life else None
        if before is None or before == membership:
            return membership
        decided = is_quorum(before.halves, self._copies.of(commit, term, before))
        return before if decided else membership

    def _check_progress(self, node: SimulatedNode, last: int) -> None:
        messages_max, bytes_end = self._window_max, self._window_bytes_end
        for peer, progress in node.core.progress.items():
            state = progress.state
            if state.__class__ is Replicate and (
                len(state.window) > messages_max or state.inflight_bytes >= bytes_end
            ):
                raise Violated(
                    "bounded memory",
                    f"node {node.node_id} has {len(state.window)} messages of"
                    f" {state.inflight_bytes} bytes on their way to {peer}",
                )
            if not progress.match < progress.next <= last + 1:
                raise Violated(
                    "match before next", f"node {node.node_id} to {peer}: {progress.match}"
                )


def _holds(core: RaftCore, index: int, term: int) -> bool:
    """Whether the log holds the entry, or a snapshot covers it."""
    own = core.term_at(index)  # type: ignore[arg-type]
    return own == term if own is not None else index < core.first_index


def _went_back(node: SimulatedNode, seen: Seen) -> str:
    core = node.core
    return (
        f"node {node.node_id}: term {seen.term} to {core.term}, vote {seen.vote} to"
        f" {core.voted_for}, commit {seen.commit} to {core.commit_index}, applied {seen.applied} to"
        f" {core.applied_index}"
    )


def _check_append_only(node: SimulatedNode, seen: Seen) -> None:
    if not _holds(node.core, seen.leading_last, seen.leading_last_term):
        raise Violated(
            "leader append-only",
            f"node {node.node_id} lost entry {seen.leading_last} of term"
            f" {seen.leading_last_term} while it led term {seen.term}",
        )
