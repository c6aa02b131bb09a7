"""`RaftNetwork`: a node's address book, and cluster discovery at startup.

The address book starts with the configured peers. Once the node has a stored membership, that takes
precedence and the configured peers are only hints. The pure state machines in `bootstrap` decide
which cluster the node belongs to; this module sends their requests. It logs the peers that it is
waiting for whenever they change, as a warning if the wait lasts longer than a moment.

Address changes: a node that restarts with data sends `Hello` to its configured peers, so both sides
learn each other's current address (`hear`). The transport uses those addresses, which lets the
cluster elect a leader even though the log has the old ones. The leader then verifies the new
addresses (`moved`) and writes them to the log. A learned address is valid until the log changes
that member.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Iterator, Mapping, Sequence

from conveyor_raft.bootstrap.formation import Answer, Formation, FormationDecision, check_hints
from conveyor_raft.bootstrap.joining import Joining
from conveyor_raft.core.types import ClusterId, Identity, Member, NodeId
from conveyor_raft.errors import FormationError
from conveyor_raft.transport.base import RaftTransport

_logger = logging.getLogger(__name__)

_ROUND_SECONDS = 0.02
_ROUND_SECONDS_MAX = 1.0
_HINT_SECONDS_MAX = 30.0
_TIMEOUT_SECONDS = 2.0

Peers = Sequence[str] | Mapping[int, str] | Sequence[tuple[int, str]] | None
"""The Raft addresses of the members, with or without their node IDs.

The node's own entry is not treated as a peer. None is equivalent to an empty list.
"""


class RaftNetwork:
    """The members of the cluster and their addresses, as known to one node."""

    def __init__(self, node_id: int, peers: Peers = ()) -> None:
        self.node_id = node_id
        self.own_address: str | None = None
        """This node's own address, if the peer list includes it."""
        self.waiting_for: tuple[str, ...] = ()
        self.boot = secrets.token_bytes(8)
        self._listed: dict[str, int | None] = {}
        self._members: dict[NodeId, Member] = {}
        self._heard: dict[NodeId, Member] = {}
        self._formation: Formation | Joining | None = None
        self.joining = False
        """Whether the configured peers are an existing cluster that this node joins."""
        self.expect(peers)

    def expect(self, peers: Peers) -> None:
        """Add configured peer addresses.

        Raises:
            FormationError: The peer list is not valid.
        """
        if isinstance(peers, str):
            raise FormationError(f"peers must be a list, not a string; use [{peers!r}]")
        peers = peers or ()
        pairs = peers.items() if isinstance(peers, Mapping) else [_pair(peer) for peer in peers]
        owners: dict[str, int] = {}
        for peer_id, address in pairs:
            if peer_id is not None:
                _check_entry(peer_id, address, owners)
            if peer_id == self.node_id:
                self.own_address = address
            elif peer_id is not None and peer_id in self._listed.values():
                raise FormationError(
                    f"the node ID {peer_id} is listed twice among the peers; give every node a "
                    "unique ID"
                )
            else:
                self._listed[address] = peer_id

    @property
    def listed(self) -> list[str]:
        """The configured addresses of the other nodes."""
        return list(self._listed)

    def forget_own(self, address: str) -> None:
        """Remove this node's own address from the configured peers."""
        self._listed.pop(address, None)

    def meet(self, members: Sequence[Member]) -> None:
        """Replace the known members with the membership from the log."""
        before, self._members = self._members, {member.node_id: member for member in members}
        self._heard = {
            node_id: now
            for node_id, now in self._heard.items()
            if before.get(node_id) == self._members.get(node_id)
        }

    def hear(self, node: Member) -> None:
        """Record the addresses that a member reports, if they differ from the log."""
        known = self._members.get(node.node_id)
        if known is None or known.incarnation not in {b"", node.incarnation}:
            return
        now = known._replace(
            raft_address=node.raft_address,
            client_address=node.client_address or known.client_address,
        )
        self._heard.pop(node.node_id, None)
        if now != known:
            self._heard[node.node_id] = now

    async def moved(
        self, transport: RaftTransport, own: Member, cluster_id: ClusterId
    ) -> tuple[Member, ...]:
        """Return the members whose addresses in the log are outdated, with the new ones.

        An address that still reaches its member is kept, because it may be a DNS name.
        """
        pairs = [(self._members[node_id], now) for node_id, now in self._heard.items()]
        addresses = {member.raft_address for pair in pairs for member in pair}
        answers = await _ask(transport, own, list(addresses))

        def is_there(member: Member) -> bool:
            answer = answers[member.raft_address]
            return (
                isinstance(answer, Answer)
                and answer.cluster_id == cluster_id
                and answer.member.node_id == member.node_id
                and member.incarnation in {b"", answer.member.incarnation}
            )

        moved = []
        for known, heard in pairs:
            stays = is_there(known)
            now = heard._replace(raft_address=known.raft_address) if stays else heard
            if now == known:
                self._heard.pop(known.node_id, None)
            elif stays or is_there(heard):
                moved.append(now)
        return tuple(moved)

    def add_peer(self, member: Member) -> None:
        """Add or replace a member in the address book."""
        self._members[member.node_id] = member

    def remove_peer(self, node_id: NodeId) -> None:
        """Remove a member from the address book."""
        self._members.pop(node_id, None)
        self._heard.pop(node_id, None)

    def get_peer(self, node_id: NodeId) -> Member | None:
        """Return the member with the given ID, or None."""
        return self._members.get(node_id)

    def list_peers(self) -> list[Member]:
        """Return all members, ordered by ID."""
        return [self._members[node_id] for node_id in sorted(self._members)]

    def answer(self, own: Member, identity: Identity | None) -> Answer | None:
        """Return this node's response to `Hello`, or None before discovery has started."""
        if identity is not None:
            return Answer(own, self.boot, identity.cluster_id, tuple(self.list_peers()))
        return None if self._formation is None else self._formation.answer()

    def check_asker(self, asker: Member) -> None:
        """Check that a node that sent `Hello` during formation does not have this node's ID.

        Raises:
            FormationError: The sender has the same ID.
        """
        formation = self._formation
        same_id = asker.node_id == self.node_id
        if formation is not None and same_id and asker.incarnation != formation.own.incarnation:
            raise FormationError(
                f"the node at {asker.raft_address} also has the node ID {asker.node_id}; give "
                "every node a unique ID"
            )

    async def form(self, transport: RaftTransport, own: Member) -> FormationDecision:
        """Poll the configured peers until this node's cluster is determined.

        Raises:
            FormationError: These peers can never form a cluster.
            WrongIdentity: The cluster knows this node ID with another data directory.
        """
        formation = self._formation = (
            Joining(own, self.boot, self._listed)
            if self.joining
            else Formation(own, self.boot, self._listed)
        )
        pauses = _pauses(1.5, _ROUND_SECONDS_MAX)
        loop = asyncio.get_running_loop()
        warn_at, told = loop.time() + _TIMEOUT_SECONDS, logging.NOTSET
        while (verdict := formation.verdict()) is None:
            version = formation.version
            answers = await _ask(transport, own, formation.addresses, joining=self.joining)
            for address, answer in answers.items():
                if isinstance(answer, Answer):
                    formation.on_answer(address, answer, version)
                else:
                    formation.on_silence(address, answer)
            verdict = formation.verdict()
            if verdict is not None:
                break
            waiting = tuple(formation.waiting_for())
            level = logging.INFO if loop.time() < warn_at else logging.WARNING
            if waiting != self.waiting_for:
                pauses = _pauses(1.5, _ROUND_SECONDS_MAX)
            if waiting != self.waiting_for or level != told:
                _logger.log(level, "node %s is waiting for %s", own.node_id, "; ".join(waiting))
            self.waiting_for, told = waiting, level
            await asyncio.sleep(next(pauses))
        self.waiting_for = ()
        self._formation = None
        return verdict

    async def check_hints(
        self, transport: RaftTransport, own: Member, cluster_id: ClusterId
    ) -> None:
        """Poll each configured peer until it responds, and compare cluster IDs.

        The requests also announce this node's address. If the log has a different one, polling
        continues until the log is updated.

        Raises:
            WrongIdentity: Most of the peers belong to another cluster.
        """
        known: dict[str, Answer] = {}
        pauses = _pauses(2, _HINT_SECONDS_MAX)
        while len(known) < len(self._listed) or own.node_id in self._heard:
            unknown = [address for address in self._listed if address not in known]
            answers = await _ask(transport, own, unknown or self.listed)
            found = {a: answer for a, answer in answers.items() if isinstance(answer, Answer)}
            known = found | known  # Only an address's first response counts.
            check_hints(cluster_id, self.listed, known)
            for answer in found.values():
                if answer.cluster_id == cluster_id:
                    self.hear(answer.member)
            await asyncio.sleep(next(pauses))

    def check_single(self, members: Sequence[Member]) -> None:
        """Reject configured peers if the stored cluster has only one member."""
        if len(members) == 1 and self._listed:
            raise FormationError(
                "the data directory belongs to a single-node cluster, but peers are configured "
                f"({', '.join(self._listed)}); start the node without peers, or with an empty "
                "data directory to form a new cluster with them"
            )


def _pair(peer: str | tuple[int, str]) -> tuple[int | None, str]:
    return (None, peer) if isinstance(peer, str) else peer


def _check_entry(peer_id: object, address: str, owners: dict[str, int]) -> None:
    """Reject an ID that is not an integer, or an address that another ID already has."""
    if not isinstance(peer_id, int):
        raise FormationError(
            f"the peer ID {peer_id!r} is not an integer; use the node's RaftConfig.node_id, as in "
            f"{{1: {address!r}}}"
        )
    owner = owners.setdefault(address, peer_id)
    if owner != peer_id:
        raise FormationError(
            f"the peer list has {address} for both node {owner} and node {peer_id}; give each "
            "node its own address"
        )


def is_host_and_port(address: str) -> bool:
    """Return whether an address has the form HOST:PORT. Port 0 is valid for listening."""
    host, _, port = address.rpartition(":")
    known = bool(host) and not host.startswith(("http:", "https:"))
    return known and port.isdecimal() and int(port) < 65_536


def _pauses(growth: float, longest: float) -> Iterator[float]:
    """Yield the growing pauses between rounds of polling."""
    pause = _ROUND_SECONDS
    while True:
        yield pause
        pause = min(pause * growth, longest)


async def _ask(
    transport: RaftTransport, own: Member, addresses: Sequence[str], *, joining: bool = False
) -> dict[str, Answer | str]:
    """Send `Hello` to all addresses concurrently, and return each response or error."""

    async def ask(address: str) -> Answer | str:
        try:
            return await transport.hello(address, own, joining=joining)
        except OSError as error:
            return str(error)

    async with asyncio.TaskGroup() as group:
        tasks = {address: group.create_task(ask(address)) for address in addresses}
    return {address: task.result() for address, task in tasks.items()}
