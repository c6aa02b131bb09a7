"""Invalid peers are rejected when a node is created, with the way to fix them."""

from __future__ import annotations

from typing import Any

import pytest

from conveyor_raft import FormationError, KeyValueStateMachine, RaftConfig, RaftNode


@pytest.mark.parametrize(
    ("peers", "remedy"),
    [
        ("a:1", r"must be a list, not a string; use \['a:1'\]"),
        ({"1": "a:1", "2": "b:1"}, "the peer ID '1' is not an integer; .* as in {1: 'a:1'}"),
        ({1: "a:1", 2: "a:1"}, "a:1 for both node 1 and node 2"),
        ({1: "a:1", 2: "b:1", 3: "b:1"}, "b:1 for both node 2 and node 3"),
        ({1: "a", 2: "b:1"}, "'a' is not a valid node address; use host:port"),
        ({1: "a:1", 2: "b"}, "'b' is not a valid node address"),
        ({1: "a:1", 2: "http://b:1"}, "'http://b:1' is not a valid node address"),
        ({1: "a:1", 2: "b:70000"}, "'b:70000' is not a valid node address"),
    ],
)
def test_peers_that_cannot_be_meant_are_refused(peers: Any, remedy: str) -> None:
    """Invalid peers are rejected, since they would form a one-node cluster or wait forever."""
    with pytest.raises(FormationError, match=remedy):
        RaftNode(RaftConfig(node_id=1), KeyValueStateMachine(), peers)


@pytest.mark.asyncio
async def test_one_string_is_no_list_of_seeds() -> None:
    """A string is rejected as a list of seeds, instead of being iterated by character."""
    node = RaftNode(RaftConfig(node_id=4, listen_address="127.0.0.1:0"), KeyValueStateMachine())
    with pytest.raises(FormationError, match="must be a list"):
        await node.join("127.0.0.1:9", timeout=5)


def test_addresses_of_the_sixth_version_are_addresses() -> None:
    """IPv6 addresses in brackets are valid."""
    node = RaftNode(RaftConfig(node_id=1), KeyValueStateMachine(), {1: "[::1]:7001", 2: "[::1]:2"})
    assert node.network.listed == ["[::1]:2"]
