"""Cluster formation needs all nodes, and gives them all the same first entry."""

from __future__ import annotations

import itertools
import random

import pytest

from conveyor_raft.bootstrap.formation import (
    Answer,
    Formation,
    FormationDecision,
    check_hints,
    cluster_id_of,
)
from conveyor_raft.core.types import Incarnation, Member, NodeId
from conveyor_raft.errors import FormationError, WrongIdentity


def card(node_id: int, incarnation: bytes = b"", address: str = "") -> Member:
    own = Incarnation(incarnation or bytes([node_id]) * 16)
    return Member(NodeId(node_id), address or f"n{node_id}:1", "", own)


class Node:
    """A simulated node with a disk, which forms, restarts and responds to peers."""

    def __init__(self, own: Member, peers: list[str]) -> None:
        self.own = own
        self.peers = peers
        self.boots = 0
        self.formed: FormationDecision | None = None
        self.up = True
        self.decides = True
        self.start()

    def start(self) -> None:
        self.boots += 1
        self.boot = f"{self.own.node_id}/{self.own.incarnation!r}/{self.boots}".encode()
        self.formation = Formation(self.own, self.boot, dict.fromkeys(self.peers))

    def answer(self) -> Answer:
        if self.formed is not None:
            return Answer(self.own, self.boot, self.formed.cluster_id, self.formed.roster)
        return self.formation.answer()

    def decide(self) -> None:
        if self.formed is None and self.decides:
            self.formed = self.formation.verdict()


def ask(asker: Node, nodes: dict[str, Node], address: str) -> None:
    version = asker.formation.version
    target = nodes.get(address)
    if target is None or not target.up:
        asker.formation.on_silence(address, "connection refused")
    else:
        asker.formation.on_answer(address, target.answer(), version)
    asker.decide()


def cluster(count: int) -> dict[str, Node]:
    addresses = [f"n{n}:1" for n in range(1, count + 1)]
    return {address: Node(card(n), addresses) for n, address in enumerate(addresses, 1)}


def run_round(nodes: dict[str, Node]) -> None:
    for node in nodes.values():
        if node.up and node.formed is None:
            for address in node.formation.addresses:
                ask(node, nodes, address)


def test_three_empty_nodes_form_one_cluster_with_one_roster() -> None:
    """All nodes decide on the same cluster ID and members."""
    nodes = cluster(3)
    for _ in range(4):
        run_round(nodes)
    verdicts = {node.formed for node in nodes.values()}
    assert len(verdicts) == 1
    verdict = verdicts.pop()
    assert verdict is not None
    assert [c.node_id for c in verdict.roster] == [1, 2, 3]
    assert verdict.cluster_id == cluster_id_of(reversed(verdict.roster))


def test_a_node_without_peers_is_a_cluster_of_one() -> None:
    """A node without peers forms a cluster immediately."""
    verdict = Formation(card(7), b"boot", {}).verdict()
    assert verdict is not None
    assert verdict.roster == (card(7),)


def test_a_part_of_the_nodes_never_forms() -> None:
    """If one of three nodes never responds, no node decides, and the status names that peer."""
    nodes = cluster(3)
    nodes["n3:1"].up = False
    for _ in range(20):
        run_round(nodes)
    assert nodes["n1:1"].formed is None
    assert nodes["n2:1"].formed is None
    assert nodes["n1:1"].formation.waiting_for() == ["n3:1 (connection refused)"]


def test_nodes_that_list_different_peers_wait_and_say_so() -> None:
    """Nodes with different peer lists form no cluster, and report the difference."""
    nodes = {
        "n1:1": Node(card(1), ["n2:1", "n3:1"]),
        "n2:1": Node(card(2), ["n1:1"]),
        "n3:1": Node(card(3), ["n1:1", "n2:1"]),
    }
    for _ in range(10):
        run_round(nodes)
    assert all(node.formed is None for node in nodes.values())
    assert "lists the nodes [1, 2], but this node lists [1, 2, 3]" in " ".join(
        nodes["n1:1"].formation.waiting_for()
    )


def test_a_late_node_joins_what_the_others_formed_with_it() -> None:
    """A node that crashed before deciding joins, even if only one of the others is up."""
    nodes = cluster(3)
    first, third = nodes["n1:1"], nodes["n3:1"]
    third.decides = False
    for _ in range(4):
        run_round(nodes)
    assert first.formed is not None
    assert third.formed is None
    third.decides = True
    third.start()
    nodes["n2:1"].up = False
    run_round(nodes)
    assert third.formed == first.formed


def test_a_wiped_disk_is_refused_with_the_remedy() -> None:
    """A wiped node has lost its vote, so it must not return under the same ID."""
    nodes = cluster(3)
    for _ in range(4):
        run_round(nodes)
    wiped = Node(card(2, b"another" * 2), ["n1:1", "n3:1"])
    with pytest.raises(WrongIdentity, match=r"another data directory.*under a new ID"):
        ask(wiped, nodes, "n1:1")


def test_a_stranger_is_refused() -> None:
    """An unknown node is rejected with the list of members."""
    nodes = cluster(3)
    for _ in range(4):
        run_round(nodes)
    stranger = Node(card(9), ["n1:1"])
    with pytest.raises(FormationError, match=r"nodes \[1, 2, 3\], and node 9 is not one"):
        ask(stranger, nodes, "n1:1")


def test_a_member_that_is_behind_does_not_refuse_who_was_just_added() -> None:
    """A stale member list does not reject a new node, which waits for a current member."""
    nodes = cluster(3)
    for _ in range(4):
        run_round(nodes)
    added, formed = Node(card(9), ["n1:1", "n2:1"]), nodes["n2:1"].formed
    assert formed is not None
    nodes["n2:1"].up = False
    run_round({**nodes, "n9:1": added})
    assert added.formed is None
    nodes["n2:1"].up = True
    nodes["n2:1"].formed = FormationDecision(
        formed.cluster_id, (*formed.roster, card(9)), formed=True
    )
    for address in ("n1:1", "n2:1"):
        added.formation.on_answer(address, nodes[address].answer(), added.formation.version)
    verdict = added.formation.verdict()
    assert verdict is not None
    assert [member.node_id for member in verdict.roster] == [1, 2, 3, 9]


def test_the_same_id_at_a_peer_is_refused() -> None:
    """Two nodes with one ID are rejected, because they would count as one voter."""
    nodes = {"n1:1": Node(card(1), ["x:1"]), "x:1": Node(card(1, b"other", "x:1"), ["n1:1"])}
    with pytest.raises(FormationError, match="also has the node ID 1"):
        ask(nodes["n1:1"], nodes, "x:1")


def test_the_same_id_at_two_peers_is_refused() -> None:
    """A third node detects two peers with the same ID."""
    nodes = {
        "n1:1": Node(card(1), ["x:1", "y:1"]),
        "x:1": Node(card(2, b"a", "x:1"), []),
        "y:1": Node(card(2, b"b", "y:1"), []),
    }
    nodes["x:1"].formed = nodes["y:1"].formed = None
    ask(nodes["n1:1"], nodes, "x:1")
    with pytest.raises(FormationError, match="both have the node ID 2"):
        ask(nodes["n1:1"], nodes, "y:1")


def test_an_expected_id_is_checked() -> None:
    """A peer that is configured with an ID must have that ID."""
    formation = Formation(card(1), b"boot", {"n2:1": 3})
    with pytest.raises(FormationError, match="node 3 is expected at n2:1, but node 2"):
        formation.on_answer("n2:1", Answer(card(2), b"other"), formation.version)


def test_another_name_of_this_process_is_ignored() -> None:
    """A node recognizes its own address, such as `localhost`, by its boot ID."""
    formation = Formation(card(1), b"boot", {"localhost:1": None, "n2:1": None})
    formation.on_answer("localhost:1", Answer(card(1), b"boot"), formation.version)
    assert formation.addresses == ["n2:1"]
    assert formation.verdict() is None


def test_a_name_that_all_nodes_share_makes_no_cluster_of_each() -> None:
    """A name shared by all nodes, such as a headless Service, does not form one-node clusters."""
    formation = Formation(card(1), b"boot", {"routers:1": None})
    with pytest.raises(FormationError, match="routers:1 leads back to node 1 itself"):
        formation.on_answer("routers:1", Answer(card(1), b"boot"), formation.version)


def test_peers_of_two_clusters_are_refused() -> None:
    roster = (card(1), card(2))
    formation = Formation(card(1), b"boot", {"a:1": None, "b:1": None})
    formation.on_answer("a:1", Answer(card(2), b"2", b"A" * 32, roster), formation.version)
    formation.on_answer("b:1", Answer(card(3), b"3", b"B" * 32, roster), formation.version)
    with pytest.raises(FormationError, match="different clusters"):
        formation.verdict()


@pytest.mark.parametrize("foreign", [0, 1, 2])
def test_a_directory_of_another_cluster_is_refused_by_majority(foreign: int) -> None:
    """A node rejects its own directory only if most of its peers are in another cluster."""
    answers = {
        f"p{n}": Answer(card(n + 2), b"", (b"B" if n < foreign else b"A") * 32) for n in range(2)
    }
    if foreign == 2:
        with pytest.raises(WrongIdentity, match="give this node its own data directory"):
            check_hints(b"A" * 32, list(answers), answers)
    else:
        check_hints(b"A" * 32, list(answers), answers)


@pytest.mark.parametrize("count", [2, 3])
def test_every_order_of_questions_ends_in_one_cluster(count: int) -> None:
    """Every order of the first round's requests leads to the same roster."""
    pairs = list(itertools.permutations(range(1, count + 1), 2))
    for order in itertools.permutations(pairs):
        nodes = cluster(count)
        for asker, asked in order:
            node = nodes[f"n{asker}:1"]
            if node.formed is None:
                ask(node, nodes, f"n{asked}:1")
        for _ in range(5):
            run_round(nodes)
        assert len({node.formed for node in nodes.values()}) == 1
        assert nodes["n1:1"].formed is not None


@pytest.mark.long
@pytest.mark.parametrize("seed", range(300))
def test_restarts_moves_and_lost_answers_never_split_the_roster(seed: int) -> None:
    """All nodes that decide agree on the members and addresses.

    Responses are delayed and lost, and nodes restart, some with a new advertised address.
    """
    rng = random.Random(seed)
    nodes = cluster(3)
    in_flight: list[tuple[Node, bytes, str, Answer, int]] = []
    for _ in range(rng.randrange(20, 150)):
        asker = rng.choice(list(nodes.values()))
        action = rng.random()
        if action < 0.05 and asker.formed is None:
            asker.own = card(asker.own.node_id, address=f"moved{rng.randrange(2)}:1")
            asker.start()
        elif action < 0.1 and asker.formed is None:
            asker.start()
        elif action < 0.5 and asker.formed is None and asker.formation.addresses:
            address = rng.choice(asker.formation.addresses)
            version = asker.formation.version
            in_flight.append((asker, asker.boot, address, nodes[address].answer(), version))
        elif in_flight:
            node, boot, address, answer, version = in_flight.pop(rng.randrange(len(in_flight)))
            if boot == node.boot and node.formed is None and rng.random() > 0.1:
                node.formation.on_answer(address, answer, version)
                node.decide()
    assert len({node.formed for node in nodes.values() if node.formed}) <= 1
    for _ in range(6):
        run_round(nodes)
    assert len({node.formed for node in nodes.values()}) == 1
