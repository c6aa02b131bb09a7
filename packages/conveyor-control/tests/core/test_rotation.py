"""The leader's next assignment change, with and without failures and leader changes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import pytest

from conveyor_control.core.assignment import AssignmentSnapshot
from conveyor_control.core.rotation import Rotation, RotationLimits, Step
from conveyor_control.members import NodeId, NodeInfo, NodeState

LIMITS = RotationLimits(gone_seconds=15, quiet_seconds=5, drain_seconds=30, retry_seconds=10)
ACTIVE, DRAINING, JOINING = NodeState.ACTIVE, NodeState.DRAINING, NodeState.JOINING


def moved(before: Mapping[int, NodeId], after: Mapping[int, NodeId]) -> dict[int, NodeId]:
    """Return the previous owner of each vnode that moves."""
    return {vnode: before[vnode] for vnode in after if after[vnode] != before[vnode]}


class World:
    """An assignment, its members, and a leader that polls once a second."""

    def __init__(self, nodes: int, vnodes: int = 24) -> None:
        self.now = 1_000.0
        self.members = {NodeId(n): ACTIVE for n in range(1, nodes + 1)}
        self.deaf: set[NodeId] = set()
        self.acknowledged: set[NodeId] = set()
        self.assignment = AssignmentSnapshot.empty()
        self.rotation = Rotation(vnodes, LIMITS)
        self.token = 1
        self.written: list[Step] = []
        self.run(20)

    def look(self) -> Step:
        self.now += 1
        members = [NodeInfo(node, state=state) for node, state in self.members.items()]
        self.acknowledged |= self.assignment.awaited & self.members.keys() - self.deaf
        known = frozenset(self.acknowledged)
        step = self.rotation.look(self.now, self.assignment, known, members, self.token)
        if step.write is not None:
            assert step.write.version == self.assignment.version + 1
            self.assignment = step.write
            self.acknowledged.clear()
            self.written.append(step)
        return step

    def run(self, seconds: int) -> list[AssignmentSnapshot]:
        """Run for some seconds, and return the snapshots that were written."""
        self.written = []
        for _ in range(seconds):
            self.look()
        return [step.write for step in self.written if step.write]

    def another_leads(self) -> None:
        self.rotation, self.token = Rotation(24, LIMITS), self.token + 1

    def shares(self) -> dict[NodeId, int]:
        assert not self.assignment.draining
        return dict(Counter(self.assignment.vnodes.values()))

    def until_draining(self) -> None:
        for _ in range(400):
            if self.assignment.draining:
                return
            self.look()
        raise AssertionError("no hand-over begins")


def test_the_first_assignment_waits_until_the_nodes_are_there() -> None:
    world = World(0)
    assert world.look().why == "no node is active"
    for number in (1, 2, 3):
        world.members[NodeId(number)] = ACTIVE
        assert not world.run(3)
    assert len(world.run(5)) == 1
    assert world.shares() == {1: 8, 2: 8, 3: 8}


def test_a_newcomer_gets_its_share_in_two_steps() -> None:
    world = World(3)
    before = world.assignment
    world.members[NodeId(4)] = ACTIVE
    drain, commit = world.run(60)
    assert (drain.draining, drain.owners) == (True, before.vnodes)
    assert (commit.draining, commit.vnodes) == (False, drain.vnodes)
    assert set(moved(before.vnodes, commit.vnodes)) == set(commit.previous)
    assert world.shares() == {1: 6, 2: 6, 3: 6, 4: 6}
    assert [step.checkpoint for step in world.written] == [False, True]


def test_a_newcomer_in_an_uneven_moment_still_gets_its_share() -> None:
    """If two nodes join in quick succession, both get their share."""
    for pause in range(12):
        world = World(1)
        world.members[NodeId(2)] = ACTIVE
        world.run(pause)
        world.members[NodeId(3)] = ACTIVE
        world.run(60)
        assert world.shares() == {1: 8, 2: 8, 3: 8}


def test_who_joins_all_the_time_does_not_put_it_off_for_ever() -> None:
    world = World(1, vnodes=200)
    for number in range(2, 40):
        world.members[NodeId(number)] = ACTIVE
        world.run(3)
    assert len(world.shares() if not world.assignment.draining else world.assignment.vnodes) > 10


def test_what_is_even_is_left_alone() -> None:
    world = World(7)
    assert not world.run(500)


def test_a_restart_moves_nothing() -> None:
    world = World(3)
    del world.members[NodeId(2)]
    assert not world.run(8)
    world.members[NodeId(2)] = JOINING
    assert not world.run(5)
    world.members[NodeId(2)] = ACTIVE
    assert not world.run(100)


@pytest.mark.parametrize("state", [NodeState.SUSPECTED, NodeState.LEFT, JOINING, None])
def test_what_a_lost_node_had_is_given_to_others_and_nothing_else_moves(
    state: NodeState | None,
) -> None:
    world = World(4)
    before = world.assignment.vnodes
    del world.members[NodeId(4)]
    if state:
        world.members[NodeId(4)] = state
    (after,) = world.run(40)
    assert set(moved(before, after.vnodes).values()) == {4}
    assert world.shares() == {1: 8, 2: 8, 3: 8}


def test_a_leaving_node_is_asked_like_any_other() -> None:
    world = World(4)
    world.members[NodeId(4)] = DRAINING
    drain, commit = world.run(40)
    assert drain.awaited == {4}
    assert 4 in drain.participants
    assert not drain.released(NodeId(4), set()), "nothing has moved yet"
    assert not commit.released(NodeId(4), {NodeId(1), NodeId(2)}), "3 has not brought it back"
    assert commit.released(NodeId(4), {NodeId(1), NodeId(2), NodeId(3)})


def test_a_node_that_does_not_pause_has_the_hand_over_cancelled() -> None:
    world = World(3)
    before = world.assignment.vnodes
    world.members[NodeId(4)] = ACTIVE
    world.deaf = {NodeId(2)}
    written = world.run(200)
    drains = [snapshot for snapshot in written if snapshot.draining]
    assert 3 <= len(drains) <= 5, "again, and less and less often"
    assert all(snapshot.owners == before for snapshot in written)
    assert "node 2 did not pause in time" in world.written[1].why
    world.deaf.clear()
    world.run(200)
    assert len(world.shares()) == 4


@pytest.mark.parametrize("lost", [1, 4])
def test_a_crash_ends_a_hand_over_when_it_is_noticed(lost: int) -> None:
    """The loss of a donor or a recipient cancels a handover at once, not after a timeout."""
    world = World(3)
    world.members[NodeId(4)] = ACTIVE
    world.deaf = {NodeId(2)}
    world.until_draining()
    world.members[NodeId(lost)] = NodeState.LEFT
    world.look()
    assert not world.assignment.draining
    assert lost not in world.assignment.participants
    world.deaf.clear()
    world.run(60)
    assert lost not in world.shares()
    assert len(world.shares()) == 3


def test_a_successor_finishes_what_a_dead_leader_began() -> None:
    """A new leader commits the handover that its predecessor published."""
    world = World(3)
    world.members[NodeId(4)] = ACTIVE
    world.until_draining()
    planned = world.assignment.vnodes
    world.another_leads()
    world.run(3)
    assert world.assignment.vnodes == planned
    assert not world.assignment.draining
    assert world.assignment.token == 2


def test_a_successor_cancels_what_nobody_finishes() -> None:
    world = World(3)
    world.members[NodeId(4)] = ACTIVE
    world.deaf = {NodeId(1)}
    for _ in range(5):
        world.until_draining()
        world.another_leads()
        world.run(LIMITS.drain_seconds.__ceil__() + 1)
        assert not world.assignment.draining


def test_whoever_leads_later_finds_what_is_to_be_done() -> None:
    """A new leader rebalances for a node that joined while there was no leader."""
    world = World(3)
    world.members[NodeId(4)] = ACTIVE
    world.now += 10_000
    world.another_leads()
    assert len(world.run(30)) == 2


def test_a_leader_that_slept_does_not_take_a_silence_for_long() -> None:
    world = World(3)
    del world.members[NodeId(2)]
    world.run(2)
    world.now += 3_600
    assert not world.run(10)


def test_new_owners_bring_back_their_state_before_more_is_moved() -> None:
    world = World(3)
    world.deaf = {NodeId(1)}
    world.members[NodeId(3)] = NodeState.LEFT
    world.run(1)
    world.members[NodeId(4)] = ACTIVE
    assert not world.run(60)
    assert world.look().why.startswith("waiting for node 1 to restore")
    world.deaf.clear()
    assert len(world.run(20)) == 2


def test_who_had_the_state_last_is_remembered_until_somebody_has_it() -> None:
    """A draining node is not released if its successor dies before restoring the state."""
    world = World(3)
    world.members[NodeId(3)] = DRAINING
    world.until_draining()
    world.look()
    world.deaf = {NodeId(1), NodeId(2)}
    world.members[NodeId(4)] = ACTIVE
    world.members[NodeId(1)] = NodeState.LEFT
    world.run(3)
    assert not world.assignment.released(NodeId(3), set())
    world.deaf.clear()
    world.run(60)
    assert world.assignment.released(NodeId(3), world.assignment.awaited)


def test_no_checkpoint_is_begun_while_an_owner_is_silent() -> None:
    world = World(3)
    world.members[NodeId(4)] = ACTIVE
    world.until_draining()
    world.members[NodeId(2)] = NodeState.SUSPECTED
    assert not world.run(5)
    assert "before a checkpoint" in world.look().why
    world.members[NodeId(2)] = ACTIVE
    assert len(world.run(5)) == 1


def test_terms_rise_with_each_owner_and_stay_with_the_others() -> None:
    world = World(3)
    before = world.assignment
    world.members[NodeId(4)] = ACTIVE
    world.run(40)
    after = world.assignment
    for vnode in before.vnodes:
        same = before.vnodes[vnode] == after.vnodes[vnode]
        assert after.term(vnode) == (before.term(vnode) if same else after.version)


def test_without_patience_a_lost_node_is_replaced_at_the_first_look() -> None:
    world = World(3)
    world.rotation = Rotation(24, RotationLimits(gone_seconds=0))
    del world.members[NodeId(2)]
    assert len(world.run(1)) == 1
    assert len(world.shares()) == 2
