"""How a node's description is encoded and parsed."""

from __future__ import annotations

import pytest

from conveyor_control.core.gossip.node_info import from_text, to_text
from conveyor_control.members import NodeId, NodeInfo, NodeState


@pytest.mark.parametrize("state", NodeState)
def test_a_node_is_known_as_it_presents_itself(state: NodeState) -> None:
    info = NodeInfo(NodeId(2**64 - 1), "näme", "h:1", state, "zone-a", {"cores": "8"})
    assert from_text(info.node_id, to_text(info, "h:2")) == (info, "h:2")


def test_a_node_in_a_state_of_a_newer_release_is_given_no_work() -> None:
    read = from_text(7, '{"state":"hibernating","more":[1]}')
    assert read is not None
    assert read[0].state is NodeState.JOINING


@pytest.mark.parametrize("text", ["", "[]", "7", '{"metadata":3}', "{" * 1_000])
def test_what_cannot_be_read_is_nobody(text: str) -> None:
    assert from_text(7, text) is None
