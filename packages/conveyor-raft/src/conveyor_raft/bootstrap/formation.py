"""A pure state machine that forms a cluster from empty nodes.

The nodes of a new cluster start in any order, each with the addresses of the others, and the lists
may contain mistakes. In all cases, a subset of the listed nodes must never form a cluster alone,
and all nodes must write an identical first entry.

The protocol:

* A node identifies itself by ID, incarnation and addresses (`Member`). The incarnation is random
  per data directory, so a node that lost its disk is not mistaken for its former self.
* An empty node polls every listed address until all report that they are empty, and then *proposes*
  the roster of all of them. It forms the cluster only when every other node proposes the same
  roster, in response to a request sent after this node's proposal. Nodes with different peer lists
  therefore wait, and report the difference.
* If a peer already has a cluster, its roster decides. A node listed with its own incarnation joins.
  A node listed with another incarnation has a wiped disk and is rejected. An unlisted node is
  rejected once all peers have responded.
* The cluster ID is the SHA-256 digest of the sorted (ID, incarnation) pairs.
* An address that leads back to this process (same boot ID) is ignored. If no other address is left,
  formation fails, because a DNS name shared by all nodes would otherwise turn each into its own
  cluster.

There is no I/O and no clock here: call `on_answer` and `on_silence`, and read `verdict`.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from conveyor_raft.core.types import ClusterId, Member
from conveyor_raft.errors import FormationError, WrongIdentity


@dataclass(frozen=True, slots=True)
class Answer:
    """A node's response to `Hello`.

    If the node has a cluster (`cluster_id`), `roster` is its membership. Otherwise it is the
    proposed roster, or empty. `boot` is random for each start of the process.
    """

    member: Member
    boot: bytes
    cluster_id: ClusterId | None = None
    roster: tuple[Member, ...] = ()


@dataclass(frozen=True, slots=True)
class FormationDecision:
    """The cluster that this node belongs to.

    If the cluster was not already `formed`, the node writes the first entry. Otherwise it starts
    with an empty log and receives that entry from the leader, because the current roster may differ
    from the initial one.
    """

    cluster_id: ClusterId
    roster: tuple[Member, ...]
    formed: bool = field(default=False, compare=False)


def cluster_id_of(roster: Iterable[Member]) -> ClusterId:
    """Return the SHA-256 digest of the sorted (ID, incarnation) pairs."""
    pairs = sorted((member.node_id, member.incarnation) for member in roster)
    digest = hashlib.sha256()
    for node_id, incarnation in pairs:
        digest.update(struct.pack("<QH", node_id, len(incarnation)) + incarnation)
    return ClusterId(digest.digest())


class Formation:
    """The formation state of one empty node.

    `peers` maps each listed address to the node ID expected there, or None.
    """

    def __init__(self, own: Member, boot: bytes, peers: Mapping[str, int | None]) -> None:
        self.own = own
        self._boot = boot
        self._expected = {
            address: node_id for address, node_id in peers.items() if address != own.raft_address
        }
        self._answers: dict[str, Answer] = {}
        self._silent: dict[str, str] = {}
        self._agreed: set[str] = set()
        self._proposal: tuple[Member, ...] = ()
        self.version = 0
        """The number of the current proposal. Pass its value at request time to `on_answer`."""
        self._propose()

    @property
    def addresses(self) -> list[str]:
        """The addresses to poll, in the configured order."""
        return list(self._expected)

    def answer(self) -> Answer:
        """Return this node's response to `Hello` during formation."""
        return Answer(self.own, self._boot, None, self._proposal)

    def on_silence(self, address: str, reason: str) -> None:
        """Record that an address did not respond, and discard its previous response."""
        if address in self._expected:
            self._forget(address)
            self._silent[address] = reason
            self._propose()

    def on_answer(self, address: str, answer: Answer, version: int) -> None:
        """Record the response to a request that was sent when `self.version` was `version`.

        Raises:
            FormationError: The nodes' configurations cannot form a cluster.
            WrongIdentity: The cluster knows this node's ID with another data directory.
        """
        if address not in self._expected:
            return
        self._silent.pop(address, None)
        if answer.boot == self._boot:
            self._forget(address)
            del self._expected[address]
            if not self._expected:
                raise FormationError(
                    f"no listed peer is another node: {address} leads back to node "
                    f"{self.own.node_id} itself; list the address of each other node, not a name "
                    "that they share, or list no peers for a single-node cluster"
                )
            self._propose()
            return
        self._check_identity(address, answer)
        self._answers[address] = answer
        self._agreed.discard(address)
        self._propose()
        if version == self.version and self._proposal and answer.roster == self._proposal:
            self._agreed.add(address)

    def verdict(self) -> FormationDecision | None:
        """Return the cluster once it is determined, or else None."""
        formed = {
            answer.cluster_id: answer for answer in self._answers.values() if answer.cluster_id
        }
        if len(formed) > 1:
            names = ", ".join(
                f"{address} is in {answer.cluster_id.hex()[:12]}"
                for address, answer in self._answers.items()
                if answer.cluster_id
            )
            raise FormationError(
                f"the listed peers belong to different clusters ({names}); correct the peers"
            )
        own_id = self.own.node_id
        for answer in self._answers.values():
            if answer.cluster_id and any(member.node_id == own_id for member in answer.roster):
                return FormationDecision(answer.cluster_id, answer.roster, formed=True)
        if formed:
            # A peer that does not list this node may be lagging, so wait for all of them.
            if set(self._answers) == set(self._expected):
                raise FormationError(_stranger(self.own, self._answers))
            return None
        if self._proposal and self._agreed == set(self._answers):
            return FormationDecision(cluster_id_of(self._proposal), self._proposal)
        return None

    def waiting_for(self) -> list[str]:
        """Return one line for each peer that this node is waiting for, with the reason."""
        lines = [f"{address} ({reason})" for address, reason in self._silent.items()]
        for address in self._expected:
            if address not in self._answers and address not in self._silent:
                lines.append(f"{address} (not contacted yet)")
        if lines:
            return lines
        own_ids = [member.node_id for member in self._proposal]
        for address, answer in self._answers.items():
            if address in self._agreed:
                continue
            ids = [member.node_id for member in answer.roster]
            if ids and ids != own_ids:
                said = (
                    f"lists the nodes {ids}, but this node lists {own_ids}: use the same peers on "
                    "all nodes"
                )
            else:
                said = "is still waiting for others"
            lines.append(f"{address} (node {answer.member.node_id} {said})")
        return lines

    def _forget(self, address: str) -> None:
        self._answers.pop(address, None)
        self._agreed.discard(address)

    def _propose(self) -> None:
        """Propose a roster once all peers have responded. A new proposal resets agreement."""
        roster: tuple[Member, ...] = ()
        if set(self._answers) == set(self._expected):
            members = {
                member.node_id: member
                for member in (answer.member for answer in self._answers.values())
            }
            members[self.own.node_id] = self.own
            roster = tuple(sorted(members.values(), key=lambda member: member.node_id))
        if roster != self._proposal:
            self._proposal = roster
            self.version += 1
            self._agreed.clear()

    def _check_identity(self, address: str, answer: Answer) -> None:
        member = answer.member
        expected = self._expected[address]
        if expected is not None and expected != member.node_id:
            raise FormationError(
                f"node {expected} is expected at {address}, but node {member.node_id} responds "
                "there; correct the peers"
            )
        if member.node_id == self.own.node_id:
            raise FormationError(
                f"the peer at {address} also has the node ID {member.node_id}; give every node a "
                "unique ID"
            )
        for other, known in self._answers.items():
            same_id = known.member.node_id == member.node_id
            if other != address and same_id and known.boot != answer.boot:
                raise FormationError(
                    f"the peers at {other} and {address} both have the node ID {member.node_id}; "
                    "give every node a unique ID"
                )
        if answer.cluster_id is not None:
            _check_member(self.own, address, answer)


def check_hints(cluster_id: ClusterId, asked: Sequence[str], answers: Mapping[str, Answer]) -> None:
    """Reject a data directory whose cluster differs from that of most listed peers.

    A node with data trusts its stored membership and treats the listed peers as hints. If more than
    half of them are in another cluster, the node was given the wrong directory.

    Raises:
        WrongIdentity: The data directory and the peers belong to different clusters.
    """
    foreign = {
        address: answer.cluster_id
        for address, answer in answers.items()
        if answer.cluster_id is not None and answer.cluster_id != cluster_id
    }
    if asked and 2 * len(foreign) > len(asked):
        address, other = next(iter(foreign.items()))
        raise WrongIdentity(
            f"the data directory belongs to cluster {cluster_id.hex()[:12]}, but {address} "
            f"belongs to cluster {other.hex()[:12]}; give this node its own data directory, or an "
            "empty one if it is new"
        )


def _check_member(own: Member, address: str, answer: Answer) -> None:
    """Reject a cluster that knows this node's ID with another incarnation."""
    assert answer.cluster_id is not None
    name = answer.cluster_id.hex()[:12]
    for member in answer.roster:
        if member.node_id != own.node_id:
            continue
        if member.incarnation in {b"", own.incarnation}:
            return
        raise WrongIdentity(
            f"cluster {name} knows node {own.node_id} with another data directory, and this new "
            "one lacks its log and votes; start the node with its old data directory, or, if "
            "that is lost, remove the node from the cluster and add it under a new ID"
        )


def _stranger(own: Member, answers: Mapping[str, Answer]) -> str:
    """Return the message for a node that is not a member of its peers' cluster."""
    address, answer = next((a, one) for a, one in answers.items() if one.cluster_id is not None)
    assert answer.cluster_id is not None
    ids = [member.node_id for member in answer.roster]
    return (
        f"the peer at {address} belongs to cluster {answer.cluster_id.hex()[:12]} with the nodes "
        f"{ids}, and node {own.node_id} is not one of them; correct the peers, or join that "
        "cluster with RaftNode.join"
    )
