"""Cluster membership as one node sees it.

Gossip, or any other discovery mechanism, publishes a `Watch` of `NodeInfo`, which leadership,
barriers, placement and scans read. Membership is a local view, not a consensus. It can suggest
which node should attempt something, but never authorises it.

This module performs no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import StrEnum
from types import MappingProxyType
from typing import NamedTuple, NewType

NodeId = NewType("NodeId", int)
"""A node's ID, from 1 to 2**64 - 1. A process that restarts with the same ID is the same node."""

UNASSIGNED = NodeId(0)
"""The placeholder ID for "no node", such as the owner of an unassigned vnode."""

NODE_ID_MAX = 2**64 - 1


class NodeState(StrEnum):
    """A node's lifecycle state, as it reports itself or as other nodes suspect."""

    JOINING = "joining"
    ACTIVE = "active"
    SUSPECTED = "suspected"
    DRAINING = "draining"
    LEFT = "left"


class NodeInfo(NamedTuple):
    """The membership information of one node."""

    node_id: NodeId
    name: str = ""
    address: str = ""
    """The `host:port` on which the node serves other nodes."""
    state: NodeState = NodeState.ACTIVE
    failure_domain: str = ""
    """The group of nodes that can fail together, such as a zone or rack."""
    metadata: Mapping[str, str] = MappingProxyType({})


def assignable_node_ids(members: Iterable[NodeInfo]) -> list[NodeId]:
    """Return the distinct IDs of the active members, sorted."""
    active = {member.node_id for member in members if member.state is NodeState.ACTIVE}
    return sorted(active - {UNASSIGNED})
