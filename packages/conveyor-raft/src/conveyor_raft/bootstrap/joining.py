"""A pure state machine that joins a new node to an existing cluster.

The node sends `Hello` with a join request to its seeds and to every member that they report. The
leader adds it (`RaftConfig.admit_learners`), or an operator does.

A joining node never forms a cluster. It belongs to its seeds' cluster as soon as a member lists it
with its incarnation. Like `formation`, this module has no I/O and no clock.
"""

from __future__ import annotations

from collections.abc import Iterable

from conveyor_raft.bootstrap.formation import Answer, FormationDecision
from conveyor_raft.core.types import ClusterId, Member
from conveyor_raft.errors import FormationError, WrongIdentity


class Joining:
    """The state of one empty node that is waiting to be admitted to a cluster."""

    version = 0
    """Constant, because responses do not become outdated as they do in `Formation`."""

    def __init__(self, own: Member, boot: bytes, seeds: Iterable[str]) -> None:
        self.own = own
        self._boot = boot
        self._addresses = [seed for seed in seeds if seed != own.raft_address]
        self._said: dict[str, str] = {}
        self._cluster: tuple[ClusterId, str] | None = None
        self._roster: tuple[Member, ...] = ()

    @property
    def addresses(self) -> list[str]:
        """The addresses to poll: the seeds and the members that they reported."""
        return list(self._addresses)

    def answer(self) -> Answer:
        """Return this node's response to `Hello` while it is joining."""
        return Answer(self.own, self._boot, None, ())

    def on_silence(self, address: str, reason: str) -> None:
        """Record that an address did not respond."""
        self._said[address] = reason

    def on_answer(self, address: str, answer: Answer, version: int = 0) -> None:
        """Record a response.

        Raises:
            FormationError: The seeds belong to different clusters, or another node has this ID.
            WrongIdentity: The cluster knows this node's ID with another data directory.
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
            f"cluster {name} does not list node {self.own.node_id} yet; if this persists, it does "
            "not admit nodes automatically (RaftConfig.admit_learners): call add_learner on the "
            "leader"
        )

    def verdict(self) -> FormationDecision | None:
        """Return the cluster once it lists this node, or else None."""
        if self._cluster is None or not self._roster:
            return None
        return FormationDecision(self._cluster[0], self._roster, formed=True)

    def waiting_for(self) -> list[str]:
        """Return one line for each peer that this node is waiting for, with the reason."""
        return [
            f"{address} ({self._said.get(address, 'not contacted yet')})"
            for address in self._addresses
        ]

    def _check_own(self, member: Member, name: str) -> None:
        if member.incarnation == self.own.incarnation:
            return
        same_place = member.raft_address == self.own.raft_address
        if not member.incarnation and same_place:  # Added manually, and not contacted yet.
            return
        if same_place:
            raise WrongIdentity(
                f"cluster {name} knows node {self.own.node_id} with another data directory; start "
                "the node with its old directory, or remove it from the cluster and join again"
            )
        raise FormationError(
            f"cluster {name} already has a node {self.own.node_id}, at {member.raft_address}; "
            "give this node a unique ID"
        )
