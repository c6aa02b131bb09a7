"""`RaftNetwork`: whom this node knows, and how it finds its cluster at start.

What for: an address book that begins with what the operator wrote and ends with what the log says.

Rules kept: the stored membership wins over the listed peers, which are hints from then on; the
decision is the pure machine's (`formation`), this module only asks and waits; whoever is waited for
is named in the log, once for each change, as a warning when it takes longer than a moment.

Members that have moved: a node that starts with data says hello to the listed peers, and so each
hears where the other is (`hear`). The transport reaches whoever has answered, so that there can be
a leader although the log names old addresses; the leader makes sure (`moved`), and writes the new
ones into the log. What was heard of a member counts until the log says something new about it.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Mapping, Sequence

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
"""Raft addresses of the other nodes: plain, or with their ids. One's own entry is ignored.

None is as good as an empty list: there are no others.
"""


class RaftNetwork:
    """The members as far as this node knows them."""

    def __init__(self, node_id: int, peers: Peers = ()) -> None:
        self.node_id = node_id
        self.own_address: str | None = None
        """The address that the peers give for this node itself, if they do."""
        self.waiting_for: tuple[str, ...] = ()
        self.boot = secrets.token_bytes(8)
        self._listed: dict[str, int | None] = {}
        self._members: dict[NodeId, Member] = {}
        self._heard: dict[NodeId, Member] = {}
        self._formation: Formation | Joining | None = None
        self.joining = False
        """Whether the listed ones are a cluster that is to take this node in."""
        self.expect(peers)

    def expect(self, peers: Peers) -> None:
        """Add addresses that the operator wrote.

        Raises:
            FormationError: they cannot be meant so.
        """
        if isinstance(peers, str):
            raise FormationError(f"the peers are a string; make them a list: [{peers!r}]")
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
                    f"the node id {peer_id} is listed twice among the peers; every node needs an"
                    " id of its own"
                )
            else:
                self._listed[address] = peer_id

    @property
    def listed(self) -> list[str]:
        """The addresses of the others, as the operator wrote them."""
        return list(self._listed)

    def forget_own(self, address: str) -> None:
        """Take this node's own address out of the list of the others."""
        self._listed.pop(address, None)

    def meet(self, members: Sequence[Member]) -> None:
        """Let the log's members replace whatever the book had."""
        before, self._members = self._members, {member.node_id: member for member in members}
        self._heard = {
            node_id: now
            for node_id, now in self._heard.items()
            if before.get(node_id) == self._members.get(node_id)
        }

    def hear(self, node: Member) -> None:
        """Note the addresses that a member says it has, if the log has others."""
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
        """Return the members whose addresses in the log are wrong, with the right ones.

        An address in the log that still leads to its member stays: it may be a name.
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
        """Put a member into the book, or replace it."""
        self._members[member.node_id] = member

    def remove_peer(self, node_id: NodeId) -> None:
        """Take a member out of the book."""
        self._members.pop(node_id, None)
        self._heard.pop(node_id, None)

    def get_peer(self, node_id: NodeId) -> Member | None:
        """Return a member."""
        return self._members.get(node_id)

    def list_peers(self) -> list[Member]:
        """Return all members, ordered by id."""
        return [self._members[node_id] for node_id in sorted(self._members)]

    def answer(self, own: Member, identity: Identity | None) -> Answer | None:
        """Say who this node is, to whoever asks; None until it knows."""
        if identity is not None:
            return Answer(own, self.boot, identity.cluster_id, tuple(self.list_peers()))
        return None if self._formation is None else self._formation.answer()

    def check_asker(self, asker: Member) -> None:
        """Refuse to form a cluster while another node with this node's id tries the same.

        Raises:
            FormationError: the asker has this node's id.
        """
        formation = self._formation
        same_id = asker.node_id == self.node_id
        if formation is not None and same_id and asker.incarnation != formation.own.incarnation:
            raise FormationError(
                f"a node at {asker.raft_address} has the node id {asker.node_id} as well;"
                " give every node an id of its own"
            )

    async def form(self, transport: RaftTransport, own: Member) -> FormationDecision:
        """Ask the listed peers until it is certain which cluster this node belongs to.

        Raises:
            FormationError: it can never become certain with these peers.
            WrongIdentity: the cluster knows this node with another data directory.
        """
        formation = self._formation = (
            Joining(own, self.boot, self._listed)
            if self.joining
            else Formation(own, self.boot, self._listed)
        )
        pause = _ROUND_SECONDS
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
                pause = _ROUND_SECONDS
            if waiting != self.waiting_for or level != told:
                _logger.log(level, "node %s waits for %s", own.node_id, "; ".join(waiting))
            self.waiting_for, told = waiting, level
            await asyncio.sleep(pause)
            pause = min(pause * 1.5, _ROUND_SECONDS_MAX)
        self.waiting_for = ()
        self._formation = None
        return verdict

    async def check_hints(
        self, transport: RaftTransport, own: Member, cluster_id: ClusterId
    ) -> None:
        """Ask the listed peers, each until it answers, whether they share this node's cluster.

        They hear where this node is; if the log has it elsewhere, they are told until it has not.

        Raises:
            WrongIdentity: most of them are in another cluster.
        """
        known: dict[str, Answer] = {}
        pause = _ROUND_SECONDS
        while len(known) < len(self._listed) or own.node_id in self._heard:
            unknown = [address for address in self._listed if address not in known]
            answers = await _ask(transport, own, unknown or self.listed)
            found = {a: answer for a, answer in answers.items() if isinstance(answer, Answer)}
            known = found | known  # what an address has said first is what it is judged by
            check_hints(cluster_id, self.listed, known)
            for answer in found.values():
                if answer.cluster_id == cluster_id:
                    self.hear(answer.member)
            await asyncio.sleep(pause)
            pause = min(pause * 2, _HINT_SECONDS_MAX)

    def check_single(self, members: Sequence[Member]) -> None:
        """Refuse to turn a cluster of one into a member of something else by its peers alone."""
        if len(members) == 1 and self._listed:
            raise FormationError(
                "the data directory belongs to a cluster of one node, and peers are listed"
                f" ({', '.join(self._listed)}); start it without peers, or with an empty data"
                " directory to form a new cluster with them"
            )


def _pair(peer: str | tuple[int, str]) -> tuple[int | None, str]:
    return (None, peer) if isinstance(peer, str) else peer


def _check_entry(peer_id: object, address: str, owners: dict[str, int]) -> None:
    """Refuse an id that is no number, and an address that another id has already."""
    if not isinstance(peer_id, int):
        raise FormationError(
            f"the peers have the id {peer_id!r}, which is no number; write {{1: {address!r}}}, with"
            " the number that is the node's RaftConfig.node_id"
        )
    owner = owners.setdefault(address, peer_id)
    if owner != peer_id:
        raise FormationError(
            f"the peers name {address} for node {owner} and for node {peer_id}; give each node its"
            " own address"
        )


def is_host_and_port(address: str) -> bool:
    """Whether gRPC can take this for an address of a node; port 0 is one to listen at."""
    host, _, port = address.rpartition(":")
    known = bool(host) and not host.startswith(("http:", "https:"))
    return known and port.isdecimal() and int(port) < 65_536


async def _ask(
    transport: RaftTransport, own: Member, addresses: Sequence[str], *, joining: bool = False
) -> dict[str, Answer | str]:
    """Say hello to all addresses at once; a string says why one did not answer."""

    async def ask(address: str) -> Answer | str:
        try:
            return await transport.hello(address, own, joining=joining)
        except OSError as error:
            return str(error)

    async with asyncio.TaskGroup() as group:
        tasks = {address: group.create_task(ask(address)) for address in addresses}
    return {address: task.result() for address, task in tasks.items()}
