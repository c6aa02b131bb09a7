"""The gossip state machine: generations, failure detection and packet sizes."""

from __future__ import annotations

import pytest

from conveyor_control.core.gossip.gossip import (
    ANSWERS_MAX,
    KEYS_MAX,
    Gossip,
    GossipSettings,
    KnownNode,
    generation_at,
    next_generation,
)
from conveyor_control.core.gossip.messages import Digest, Message, decode, encode
from conveyor_control.core.gossip.node_values import Progress
from conveyor_control.members import NodeId, NodeInfo, NodeState

PACKET_BYTES = 1_350
SETTINGS = GossipSettings()


class Cluster:
    """Nodes that exchange messages on demand, and share the clock `now`."""

    def __init__(self, *ids: int) -> None:
        self.now = 1_000.0
        self.nodes = {who: self.make(who) for who in ids}

    def make(self, who: int, wall_ms: int = 10**12) -> Gossip:
        """Return a node that has just started."""
        generation = next_generation(generation_at(wall_ms), who)
        node = Gossip(NodeId(who), generation, self.now, packet_bytes=PACKET_BYTES)
        node.announce(NodeInfo(NodeId(who), address=f"host-{who}:1"), f"host-{who}:2")
        return node

    def rounds(self, count: int, *ids: int) -> None:
        """Advance the clock, and let every pair of these nodes gossip, `count` times."""
        for _ in range(count):
            self.now += SETTINGS.interval
            for who in ids:
                self.nodes[who].tick(self.now)
            for who in ids:
                for other in ids:
                    if who != other:
                        self.exchange(self.nodes[who], self.nodes[other])

    def exchange(self, one: Gossip, other: Gossip) -> int:
        """Exchange messages until neither node responds, and return their number."""
        waiting = [(other, one, message) for message in one.opening()]
        count = 0
        while waiting:
            count += 1
            receiver, sender, message = waiting.pop(0)
            data = encode(message)
            assert len(data) <= PACKET_BYTES
            answers = receiver.receive(decode(data), self.now)
            assert len(answers) <= ANSWERS_MAX
            waiting += [(sender, receiver, answer) for answer in answers]
        return count


def known(cluster: Cluster, observer: int, who: int) -> KnownNode:
    return cluster.nodes[observer].nodes[who]


def states(node: Gossip) -> dict[int, NodeState]:
    return {member.node_id: member.state for member in node.members()}


def test_a_newer_life_takes_the_place_of_the_older_with_all_its_keys() -> None:
    """A restarted node replaces its previous generation, including all its keys."""
    cluster = Cluster(1, 2)
    cluster.nodes[2].write("old", "value")
    cluster.rounds(3, 1, 2)
    assert known(cluster, 1, 2).values.get("old") == "value"
    cluster.nodes[2] = cluster.make(2, wall_ms=10**12 + 1)
    cluster.rounds(2, 1, 2)
    assert known(cluster, 1, 2).values.get("old") is None
    assert states(cluster.nodes[1]) == {2: NodeState.ACTIVE}


@pytest.mark.parametrize("wall_ms", [0, 10**12, 10**14], ids=["back", "the same", "years ahead"])
def test_a_node_with_a_wrong_clock_is_known_again_at_once(wall_ms: int) -> None:
    """A restarted node learns a higher generation from its peers, even if they suspect it.

    Otherwise a node whose clock went back would stay dead until its peers restarted.
    """
    cluster = Cluster(1, 2)
    cluster.nodes[2].write("old", "value")
    cluster.rounds(3, 1, 2)
    cluster.rounds(int(SETTINGS.forget_seconds * 0.7), 1)
    assert states(cluster.nodes[1]) == {2: NodeState.SUSPECTED}
    cluster.nodes[2] = cluster.make(2, wall_ms=wall_ms)
    cluster.nodes[2].write("new", "value")
    cluster.rounds(3, 1, 2)
    node = known(cluster, 1, 2)
    assert node.values.get("old") is None
    assert node.values.get("new") == "value"
    assert states(cluster.nodes[1]) == {2: NodeState.ACTIVE}


def test_two_lives_that_learned_of_the_same_last_one_differ() -> None:
    last = generation_at(10**12)
    assert next_generation(last, 1) != next_generation(last, 2)
    assert min(next_generation(last, 0), next_generation(last, 2**20 - 1)) > last


def test_a_node_that_was_stopped_does_not_take_the_others_for_dead() -> None:
    cluster = Cluster(1, 2, 3)
    cluster.rounds(5, 1, 2, 3)
    cluster.now += 120
    cluster.nodes[1].tick(cluster.now)
    assert set(states(cluster.nodes[1]).values()) == {NodeState.ACTIVE}
    cluster.rounds(20, 1, 2)
    assert states(cluster.nodes[1]) == {2: NodeState.ACTIVE, 3: NodeState.SUSPECTED}


def test_the_dead_do_not_seem_to_live_where_they_are_new() -> None:
    cluster = Cluster(1, 2)
    cluster.rounds(5, 1, 2)
    cluster.nodes[3] = cluster.make(3)
    cluster.rounds(5, 1, 3)
    assert known(cluster, 3, 2).values.version, "what it said is known"
    assert states(cluster.nodes[3]) == {1: NodeState.ACTIVE}


def test_the_dead_are_forgotten_although_somebody_joins_all_the_time() -> None:
    cluster = Cluster(1, 2)
    cluster.rounds(5, 1, 2)
    for who in range(3, 15):
        cluster.nodes[who] = cluster.make(who)
        cluster.rounds(100, who - 1 if who > 3 else 1, who)
    assert 2 not in cluster.nodes[14].nodes


def test_a_thousand_nodes_fit_into_small_packets_also_for_who_knows_none() -> None:
    cluster = Cluster(1)
    veteran = cluster.nodes[1]
    for who in range(2, 1_001):
        introduction, *_ = cluster.make(who).opening()
        veteran.receive(introduction, cluster.now)
    assert len(veteran.nodes) == 1_000
    newcomer = cluster.make(5_000)
    exchanges = 0
    while len(newcomer.nodes) <= 1_000:
        cluster.exchange(newcomer, veteran)
        exchanges += 1
    assert exchanges < 10
    newcomer.me.heartbeat += 10
    assert cluster.exchange(newcomer, veteran) <= 8, "who agrees says little"


def test_a_talkative_node_does_not_keep_the_others_from_being_known() -> None:
    cluster = Cluster(1, 2, 3)
    for number in range(KEYS_MAX - 1):
        cluster.nodes[1].write(f"key-{number}", "v" * 1_000)
    cluster.rounds(1, 2, 3)
    newcomer = cluster.make(4)
    for _ in range(3):
        cluster.now += 1
        cluster.nodes[1].tick(cluster.now)
        cluster.exchange(cluster.nodes[2], cluster.nodes[1])
        cluster.exchange(newcomer, cluster.nodes[2])
    assert {2, 3} <= newcomer.nodes.keys()


def test_a_key_too_many_or_too_large_is_refused_and_nothing_is_lost() -> None:
    node = Cluster(1).nodes[1]
    for number in range(KEYS_MAX - 1):
        node.write(f"key-{number}", "v")
    with pytest.raises(ValueError, match="at most 256 keys"):
        node.write("one-more", "v")
    node.write("key-0", None)
    node.write("one-more", "v")
    with pytest.raises(ValueError, match="ControlStore"):
        node.write("large", "ü" * 513)
    with pytest.raises(ValueError, match="1 to 128 bytes"):
        node.write("", "v")
    with pytest.raises(ValueError, match="announce"):
        node.write("node:info", "{}")
    assert sum(entry.value is not None for entry in node.me.values.entries.values()) == KEYS_MAX


def test_more_nodes_than_fit_are_refused_and_told(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conveyor_control.core.gossip.gossip.NODES_MAX", 2)
    told: list[str] = []
    cluster = Cluster(2, 3)
    node = Gossip(NodeId(1), 1, cluster.now, refuse=lambda kind, text: told.append(kind))
    cluster.exchange(node, cluster.nodes[2])
    cluster.exchange(node, cluster.nodes[3])
    assert node.nodes.keys() == {1, 2}
    assert set(told) == {"too many nodes"}


def test_a_claim_that_nobody_can_keep_ends_in_silence() -> None:
    """A digest that claims nonexistent versions causes one request, not a loop."""
    cluster = Cluster(1, 2)
    cluster.rounds(2, 1, 2)
    generation = known(cluster, 1, 2).generation
    huge: Message = Digest(2, 2, [Progress(2, generation, 1, 2**32 - 1)], answer=True)
    answers = cluster.nodes[1].receive(huge, cluster.now)
    assert len(answers) == 1
    assert len(cluster.nodes[2].receive(answers[0], cluster.now)) == 0
    assert states(cluster.nodes[1]) == {2: NodeState.ACTIVE}


def test_two_that_lack_the_same_node_do_not_go_on_asking_each_other() -> None:
    """A request for a node that the receiver has forgotten gets no response."""
    cluster = Cluster(1, 2)
    question = Digest(0, 9, [Progress(3)], answer=False)
    assert cluster.nodes[1].receive(question, cluster.now) == []
