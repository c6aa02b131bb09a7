"""Which members may be assigned work."""

from __future__ import annotations

from conveyor_control.members import UNASSIGNED, NodeId, NodeInfo, NodeState, assignable_node_ids


def test_only_the_active_are_given_work_each_once_and_in_order() -> None:
    others = [NodeInfo(NodeId(n), state=state) for n, state in enumerate(NodeState, 10)]
    active = [NodeInfo(NodeId(n)) for n in (7, 3, 7, UNASSIGNED)]
    assert assignable_node_ids([*others, *active]) == [3, 7, 11]
