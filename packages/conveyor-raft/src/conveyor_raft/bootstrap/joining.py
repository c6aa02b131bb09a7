"""Joining a cluster that exists: a new node asks its members until one of them lists it.

What for: `formation` brings nodes together that all begin; here the others have begun long ago. The
joiner says hello to its seeds, and to every member that their answers name, as one who wants to be
added; whichever of them leads adds it (`RaftConfig.admit_learners`), or an operator does.

Rules kept: a joiner never forms a cluster, whoever answers; it belongs to one as soon as a member
lists it with its incarnation, and to no other than its seeds' one; whom it waits for, and for what,
can always be told.

The machine holds no connection and no clock, as `formation`.
"""

from __future__ import annotations

from collections.abc import Iterable

from conveyor_raft.bootstrap.formation import Answer, FormationDecision
from conveyor_raft.core.types import ClusterId, Member
from conveyor_raft.errors import FormationError, WrongIdentity


class Joining:
    """One empty node looking for a cluster that takes it in."""

    version = 0
    """Answers do not outdate each other, as those of a `Formation` do."""

    def __init__(self, own: Member, boot: bytes, seeds: Iterable[str]) -> None:
        self.own = own
        self._boot = boot
        self._addresses = [seed for seed in seeds if seed != own.raft_address]
        self._said: dict[str, str] = {}
        self._cluster: tuple[ClusterId, str] | None = None
        self._roster: tuple[Member, ...] = ()

    @property
    def addresses(self) -> list[str]:
        """Whom to ask: the seeds, and whoever they have named."""
        return list(self._addresses)

    def answer(self) -> Answer:
        """What this node says to others while it waits."""
        return Answer(self.own, self._boot, None, ())

    def on_silence(self, address: str, reason: str) -> None:
        """The address did not answer."""
        self._said[address] = reason

    def on_answer(self, address: str, answer: Answer, version: int = 0) -> None:
        """The address answered.

        Raises:
            FormationError: the seeds belong to different clusters, or somebody has this node's id.
            WrongIdentity: the cluster knows this node's id with another data directory.
        """
        if answer.boot == self._boot:
            self._addresses.remove(address)
            self._said.pop(address, None)
            return
        if answer.cluster_id is None:
            self._said[address] = f"node {answer.member.node_id} has no cluster yet"
            return
        name = answer.cluster_id.hex()[:12]
        if self._cluster is None:
            self._cluster = answer.cluster_id, address
        elif self._cluster[0] != answer.cluster_id:
            other, where = self._cluster
            raise FormationError(
                f"the seeds belong to different clusters ({where} is in {other.hex()[:12]},"
                f" {address} is in {name}); correct the seeds"
            )
        for member in answer.roster:
            if member.node_id == self.own.node_id:
                self._check_own(member, name)
                self._roster = answer.roster
            elif member.raft_address not in self._addresses:
                self._addresses.append(member.raft_address)
        self._said[address] = (
            f"the cluster {name} does not list node {self.own.node_id} yet; if that lasts, its"
            " members do not admit nodes by themselves (RaftConfig.admit_learners): call"
            " add_learner on the leader"
        )

    def verdict(self) -> FormationDecision | None:
        """Return the cluster once it lists this node, else None."""
        if self._cluster is None or not self._roster:
            return None
        return FormationDecision(self._cluster[0], self._roster, formed=True)

    def waiting_for(self) -> list[str]:
        """Say, one line for each, whom this node waits for and why."""
        return [
            f"{address} ({self._said.get(address, 'not asked yet')})" for address in self._addresses
        ]

    def _check_own(self, member: Member, name: str) -> None:
        if member.incarnation == self.own.incarnation:
            return
        same_place = member.raft_address == self.own.raft_address
        if not member.incarnation and same_place:  # added by hand, and not seen yet
            return
        if same_place:
            raise WrongIdentity(
                f"the cluster {name} knows node {self.own.node_id} with another data directory;"
                " start it with its old one, or remove the node and join again"
            )
        raise FormationError(
            f"the cluster {name} has a node {self.own.node_id} already, at {member.raft_address};"
            " give this one an id of its own"
        )
