"""A `ClusterKv` that is replicated by gossip and needs no server or store.

A write reaches all other nodes within about a second. Scans include only nodes that are believed to
be alive.
"""

from __future__ import annotations

from collections.abc import Callable

from conveyor_control.core.gossip.gossip import Gossip
from conveyor_control.gossip.node import GossipNode
from conveyor_control.members import NodeId


class ChitchatKv:
    """A `ClusterKv` on top of gossip. Keys can have up to 128 bytes and values 1,024.

    Create it with `ChitchatKv.from_handle(node)`.
    """

    def __init__(
        self, gossip: Callable[[], Gossip], write: Callable[[str, str | None], None]
    ) -> None:
        """Read from the state that `gossip` returns, and write through `write`."""
        self._gossip = gossip
        self._write = write

    @classmethod
    def from_handle(cls, node: GossipNode) -> ChitchatKv:
        """Create the key-value view of a `GossipNode`."""
        return cls(lambda: node.gossip, node.write)

    @classmethod
    def from_chitchat(cls, state: Gossip) -> ChitchatKv:
        """Create the view of a `Gossip` state whose messages the caller transports."""
        return cls(lambda: state, state.write)

    async def write(self, key: str, value: str) -> None:
        """Set this node's value for a key.

        Raises:
            StoreUnavailable: The node is not running.
            ValueError: The key or value is too large, or the node has too many keys.
        """
        self._write(key, value)

    async def delete(self, key: str) -> None:
        """Delete this node's value for a key.

        Raises:
            StoreUnavailable: The node is not running. Other nodes still see the value.
        """
        self._write(key, None)

    async def read_from(self, who: NodeId, key: str) -> str | None:
        """Return a node's last known value, even if that node is down.

        A restarted node starts with no values.

        Raises:
            StoreUnavailable: This node is not running.
        """
        node = self._gossip().nodes.get(who)
        return None if node is None else node.values.get(key)

    async def scan(self, key: str) -> list[tuple[NodeId, str]]:
        """Return the value of each live node, including this one, sorted by node ID.

        Raises:
            StoreUnavailable: This node is not running.
        """
        values = ((node.node_id, node.values.get(key)) for node in self._gossip().living())
        return sorted((NodeId(who), value) for who, value in values if value is not None)

    async def scan_prefix(self, prefix: str) -> list[tuple[NodeId, str, str]]:
        """Return `(node, key, value)` for the keys of live nodes that start with `prefix`.

        Raises:
            StoreUnavailable: This node is not running.
        """
        return sorted(
            (NodeId(node.node_id), entry.key, entry.value)
            for node in self._gossip().living()
            for entry in node.values.entries.values()
            if entry.value is not None and entry.key.startswith(prefix)
        )

    def supports_subscription_routing(self) -> bool:
        """Return True: prefix scans are cheap, because they read local memory."""
        return True
