"""The leader's side of membership changes, which run one at a time (Raft §6).

Invariants:

* No change starts until an entry of the leader's term and the active configuration are committed.
  Otherwise two leaders could use configurations with disjoint majorities (the single-server change
  bug, raft-dev, 2015).
* A learner is promoted after it has caught up in rounds, the last of which is shorter than an
  election timeout. After too many rounds or a long stall, the change is withdrawn, so that commits
  never depend on a dead or slow voter (Ongaro 2014, §4.2.1).
* A new voter is recorded with the incarnation that caught up, even if that was unknown when it was
  added. If it loses its disk later, it is not mistaken for that voter.
* Whichever node leads leaves a joint configuration as soon as it is committed.
* Replication to a removed member continues until it has its removal, or until a timeout.
"""

from __future__ import annotations

from collections.abc import Mapping

from conveyor_raft.core.change import MembershipChange
from conveyor_raft.core.membership import Membership
from conveyor_raft.core.progress import Progress
from conveyor_raft.core.replica import Replica
from conveyor_raft.core.types import (
    LogId,
    LogIndex,
    NodeId,
    Outcome,
    Proposed,
    RefusedReason,
    Term,
    Unknown,
    Withdrawn,
)
from conveyor_raft.errors import InvariantViolation


class CatchUp:
    """One learner's catch-up rounds. Each targets the end of the log at its start."""

    __slots__ = ("_answers", "_match", "_moved_ms", "_round", "_started_ms", "_target")

    def __init__(self, replica: Replica, progress: Progress) -> None:
        """Start the first round."""
        self._round = 0
        self._match = progress.match
        self._moved_ms = replica.now_ms
        self._begin(replica, progress)

    def check(self, replica: Replica, progress: Progress) -> bool | None:
        """Return True if the learner has caught up, False if it failed, or None if undecided."""
        now, options = replica.now_ms, replica.options
        if progress.match > self._match:
            self._match, self._moved_ms = progress.match, now
        if progress.match >= self._target and progress.answers > self._answers:
            if now - self._started_ms < options.election_timeout_min_ms:
                return True
            if self._round >= options.catch_up_rounds_max:
                return False
            self._begin(replica, progress)
        return False if now - self._moved_ms >= options.catch_up_silence_ms else None

    def _begin(self, replica: Replica, progress: Progress) -> None:
        self._round += 1
        self._target = replica.log.last_index
        self._answers = progress.answers
        self._started_ms = replica.now_ms


class Reconfiguration:
    """One leader's membership change. The core drains `proposed` and `withdrawn`."""

    __slots__ = ("_change", "_final", "_rounds", "_token", "proposed", "withdrawn")

    def __init__(self) -> None:
        """Start with no change in progress."""
        self._change: MembershipChange | None = None
        self._token = 0
        self._rounds: dict[NodeId, CatchUp] | None = None
        self._final = False  # Whether the change itself, not only its staging, is in the log.
        self.proposed: list[tuple[int, Proposed]] = []
        self.withdrawn: list[tuple[int, Outcome]] = []

    @property
    def is_idle(self) -> bool:
        """Whether no requested change is still waiting to be appended."""
        return self._change is None

    def refusal(
        self, replica: Replica, change: MembershipChange, first: LogIndex
    ) -> RefusedReason | None:
        """Return why a change cannot start now, or None. `first` is the term's first index.

        Raises:
            InvalidChange: The change is not valid for the current membership.
        """
        membership = active_membership(replica)
        if replica.commit_index < first:
            return RefusedReason.NOT_READY
        if (
            self._change is not None
            or membership.joint
            or replica.configurations.active_since > replica.commit_index
        ):
            return RefusedReason.CHANGE_IN_PROGRESS
        if change.expected is not None and change.expected != membership.version:
            return RefusedReason.CONFIGURATION_MOVED
        change.check(membership)
        return None

    def begin(self, change: MembershipChange, token: int) -> None:
        """Start a change that `refusal` has accepted."""
        self._change, self._token = change, token
        self._rounds, self._final = None, False

    def next(
        self, replica: Replica, progress: Mapping[NodeId, Progress], first: LogIndex
    ) -> Membership | None:
        """Return the configuration to append now, if any."""
        change = self._change
        membership = active_membership(replica)
        if change is None and not membership.joint:
            return None
        commit = replica.commit_index
        if commit < first or replica.configurations.active_since > commit:
            return None
        version = LogId(LogIndex(replica.log.last_index + 1), replica.term)
        if membership.joint:
            if self._final:
                self._end(version.index, version.term)
            return membership.settled(version)
        assert change is not None
        staged = change.staged(membership, version)
        if staged is not None:
            return staged
        if not self._caught_up(replica, change, progress):
            return None
        lives = {node_id: progress[node_id].incarnation for node_id in change.promote}
        final = change.final(membership, version, lives)
        self._final = True
        if not final.joint:
            self._end(version.index, version.term)
        return final

    def give_up(self, replica: Replica, reason: str) -> None:
        """Complete the change as unknown or withdrawn, because leadership was lost."""
        if self._change is None:
            return
        self._change = None
        if self._final:
            at = replica.configurations.active_since
            self.withdrawn.append((self._token, Unknown(at, at, replica.term, reason)))
        else:
            self.withdrawn.append((self._token, Withdrawn(reason)))

    def _caught_up(
        self, replica: Replica, change: MembershipChange, progress: Mapping[NodeId, Progress]
    ) -> bool:
        if self._rounds is None:
            self._rounds = {
                node_id: CatchUp(replica, progress[node_id]) for node_id in change.promote
            }
        for node_id, rounds in list(self._rounds.items()):
            verdict = rounds.check(replica, progress[node_id])
            if verdict is False:
                replica.counters["catch_ups_failed"] += 1
                self._change = None
                reason = f"node {node_id} did not catch up and remains a learner"
                self.withdrawn.append((self._token, Withdrawn(reason)))
                return False
            if verdict is None:
                return False
        return True

    def _end(self, index: LogIndex, term: Term) -> None:
        """Tie the change's token to its last entry, which is being appended."""
        self.proposed.append((self._token, Proposed(index, index, term)))
        self._change = None
        self._final = False


def active_membership(replica: Replica) -> Membership:
    """Return the active configuration of a node that must have one."""
    membership = replica.membership
    if membership is None:
        raise InvariantViolation("the leader has no configuration")
    return membership
