"""Encode a node's membership information in one key, so that it changes atomically.

This module performs no I/O.
"""

from __future__ import annotations

import json
from functools import lru_cache
from types import MappingProxyType

from conveyor_control.members import NodeId, NodeInfo, NodeState

INFO_KEY = "node:info"
_STATES = {str(state): state for state in NodeState}


def to_text(info: NodeInfo, gossip_address: str) -> str:
    """Return the value of `INFO_KEY`, omitting empty fields."""
    fields = {
        "gossip": gossip_address,
        "state": str(info.state),
        "name": info.name,
        "address": info.address,
        "domain": info.failure_domain,
        "metadata": dict(info.metadata),
    }
    present = {name: value for name, value in fields.items() if value}
    return json.dumps(present, separators=(",", ":"), ensure_ascii=False)


@lru_cache(4_096)  # Nodes in the same process parse the same values.
def from_text(node_id: int, text: str) -> tuple[NodeInfo, str] | None:
    """Parse a node's information and gossip address, or return None if they are invalid.

    An unknown state from a newer release is read as `JOINING`, so the node is assigned no work.
    """
    try:
        fields = json.loads(text)
        state, metadata = str(fields.get("state")), fields.get("metadata", {})
        info = NodeInfo(
            NodeId(node_id),
            name=str(fields.get("name", "")),
            address=str(fields.get("address", "")),
            state=_STATES.get(state, NodeState.JOINING),
            failure_domain=str(fields.get("domain", "")),
            metadata=MappingProxyType({str(key): str(value) for key, value in metadata.items()}),
        )
        return info, str(fields.get("gossip", ""))
    except (ValueError, AttributeError, RecursionError):
        return None
